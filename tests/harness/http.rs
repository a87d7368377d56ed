//! A client of the HTTP API.

use dtq::web::{Access, Role};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::eventually;

/// A response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body: JSON, or a JSON string with other text.
    pub body: Value,
    /// The body as it was sent.
    pub text: String,
}

/// Sends `GET` to an address such as `127.0.0.1:8420`. `headers` are lines.
///
/// # Panics
/// Panics if there is no response.
pub async fn get(address: &str, path: &str, headers: &[&str]) -> Response {
    send(address, &format!("GET {path}"), headers, "").await
}

/// Sends a request such as `POST /tasks`. Returns the connection without reading from it.
///
/// # Panics
/// Panics if there is no server.
pub async fn begin(address: &str, request: &str, headers: &[&str], body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("a server");
    let host = if headers.iter().any(|line| line.starts_with("Host:")) { "" } else { "Host: localhost\r\n" };
    let lines: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
    let length = body.len();
    let request =
        format!("{request} HTTP/1.1\r\n{host}{lines}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

/// Reads a response up to some words, and returns what it has read.
///
/// # Panics
/// Panics if the words do not come.
pub async fn read_until(stream: &mut TcpStream, words: &str) -> String {
    let mut bytes = Vec::new();
    let read = async {
        while !bytes.ends_with(words.as_bytes()) {
            bytes.push(stream.read_u8().await.ok()?);
        }
        Some(())
    };
    let found = tokio::time::timeout(std::time::Duration::from_secs(30), read).await;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    assert_eq!(found, Ok(Some(())), "{words:?} is not in {text:?}");
    text
}

/// Sends a request such as `POST /tasks`.
///
/// # Panics
/// Panics if there is no response.
pub async fn send(address: &str, request: &str, headers: &[&str], body: &str) -> Response {
    let mut stream = begin(address, request, headers, body).await;
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("a response");
    let (head, body) = text.split_once("\r\n\r\n").expect("headers");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    let text = body.to_owned();
    let body = serde_json::from_str(body).unwrap_or_else(|_| body.into());
    Response { status, head: head.to_lowercase(), body, text }
}

/// Repeats `GET` until it returns this status.
pub async fn await_status(address: &str, path: &str, status: u16) {
    let asked = || async { (get(address, path, &[]).await.status == status).then_some(()) };
    eventually(&format!("{path} returns {status}"), asked).await;
}

/// Returns a router on which every visitor has the `read` role.
pub fn public_router<S>(client: dtq::Client) -> axum::Router<S> {
    dtq::web::router(client, |_| Some(Access::new("", Role::Read)))
}

/// Serves the HTTP API in this process, on the store's clock. Returns its address.
pub async fn serve(client: dtq::Client) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, public_router(client)).await });
    address
}

/// Returns the text of an HTML page.
pub fn without_tags(html: &str) -> String {
    html.split('<').map(|part| part.rsplit('>').next().unwrap()).collect()
}
