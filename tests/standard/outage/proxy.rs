//! The proxy that the other tests use to inject network faults.

use std::net::Ipv4Addr;
use std::time::Duration;

use dtq_tests::{Fault, Forgotten, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// An echo server with a proxy.
async fn echo() -> Proxy {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                let _ = tokio::io::copy(&mut from, &mut to).await;
            });
        }
    });
    Proxy::to(port).await.unwrap()
}

async fn connection(proxy: &Proxy) -> TcpStream {
    TcpStream::connect((Ipv4Addr::LOCALHOST, proxy.port())).await.unwrap()
}

/// The replies, up to a reset or the end.
async fn answer(stream: &mut TcpStream, question: &[u8]) -> Vec<u8> {
    let mut answer = vec![0; question.len()];
    let mut got = 0;
    if stream.write_all(question).await.is_ok() {
        while got < answer.len() {
            let Ok(count @ 1..) = stream.read(&mut answer[got..]).await else { break };
            got += count;
        }
    }
    answer.truncate(got);
    answer
}

#[tokio::test]
async fn bytes_pass_and_a_delay_delays_both_ways() {
    let proxy = echo().await;
    let mut stream = connection(&proxy).await;
    assert_eq!(answer(&mut stream, b"plain").await, b"plain");
    proxy.set(Fault::Delay(Duration::from_millis(20)));
    let began = Instant::now();
    assert_eq!(answer(&mut stream, b"late").await, b"late");
    assert!(began.elapsed() >= Duration::from_millis(40));
}

#[tokio::test]
async fn a_black_hole_keeps_what_was_sent() {
    let proxy = echo().await;
    let mut stream = connection(&proxy).await;
    proxy.set(Fault::BlackHole);
    stream.write_all(b"held").await.unwrap();
    let mut first = [0; 1];
    assert!(tokio::time::timeout(Duration::from_millis(20), stream.read(&mut first)).await.is_err());
    proxy.set(Fault::None);
    stream.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"h");
}

#[tokio::test]
async fn a_cut_and_a_refusal_reset_connections() {
    let proxy = echo().await;
    let mut stream = connection(&proxy).await;
    assert_eq!(answer(&mut stream, b"x").await, b"x");
    proxy.cut();
    assert_eq!(answer(&mut stream, b"x").await, b"");
    proxy.set(Fault::Refuse);
    assert_eq!(answer(&mut connection(&proxy).await, b"x").await, b"");
    proxy.set(Fault::None);
    assert_eq!(answer(&mut connection(&proxy).await, b"x").await, b"x");
    assert_eq!(proxy.accepted(), 3);
}

#[tokio::test]
async fn a_dropped_connection_gets_no_reply_or_a_reset_and_new_ones_work() {
    let proxy = echo().await;
    let mut stream = connection(&proxy).await;
    assert_eq!(answer(&mut stream, b"x").await, b"x");
    proxy.forget(Forgotten::Silent);
    assert!(tokio::time::timeout(Duration::from_millis(50), answer(&mut stream, b"x")).await.is_err());
    let mut stream = connection(&proxy).await;
    assert_eq!(answer(&mut stream, b"x").await, b"x");
    proxy.forget(Forgotten::Reset);
    assert_eq!(answer(&mut stream, b"x").await, b"");
    assert_eq!(answer(&mut connection(&proxy).await, b"x").await, b"x");
}

#[tokio::test]
async fn one_reply_is_torn_or_lost() {
    let proxy = echo().await;
    proxy.tear_next_reply();
    assert_eq!(answer(&mut connection(&proxy).await, b"torn").await, b"to");
    proxy.lose_reply_to(*b"needle");
    assert_eq!(answer(&mut connection(&proxy).await, b"other").await, b"other");
    assert!(proxy.is_trap_set());
    assert_eq!(answer(&mut connection(&proxy).await, b"a needle").await, b"");
    assert!(!proxy.is_trap_set());
    assert_eq!(answer(&mut connection(&proxy).await, b"a needle").await, b"a needle");
}
