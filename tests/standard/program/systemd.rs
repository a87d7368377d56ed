//! What a worker reports to systemd.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use dtq_tests::{Program, ProgramFixture, RedisServer, eventually, temp_dir};

fn received(socket: &UnixDatagram) -> Option<String> {
    let mut bytes = [0; 64];
    socket.set_nonblocking(true).unwrap();
    socket.recv(&mut bytes).ok().map(|length| String::from_utf8_lossy(&bytes[..length]).into_owned())
}

async fn next(socket: &UnixDatagram) -> String {
    eventually("a notification", || async { received(socket) }).await
}

#[tokio::test]
async fn a_worker_reports_that_it_is_alive_also_while_it_drains() {
    let dir = temp_dir();
    let path = dir.path().join("notify");
    let fixture = ProgramFixture::at(format!("sqlite:{}/dtq.db", dir.path().display()));
    let socket = UnixDatagram::bind(&path).unwrap();
    fixture.enqueue::<()>("slow").await;
    let mut command = Program::command(&["--url", &fixture.url]);
    let program = Program::start(command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000"));
    assert_eq!([next(&socket).await, next(&socket).await], ["READY=1", "WATCHDOG=1"]);
    // The test keeps reading, because a full socket would lose notifications.
    eventually("the task runs", || async { received(&socket).and(fixture.reports().pop()) }).await;
    program.signal("TERM");
    eventually("it stops", || async { received(&socket).filter(|state| state == "STOPPING=1") }).await;
    assert_eq!(next(&socket).await, "WATCHDOG=1");
    // A socket that is gone does not end the worker.
    drop(socket);
    program.logs("systemd could not be notified", 1).await;
    fixture.release();
    assert_eq!(program.exits().await.0, Some(0));
}

#[tokio::test]
async fn a_worker_is_ready_only_when_its_store_replies() {
    let name = uuid::Uuid::new_v4().to_string();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    let server = RedisServer::start();
    server.pause();
    let program = Program::start(Program::command(&["--url", &server.url()]).env("NOTIFY_SOCKET", format!("@{name}")));
    program.logs("WARN", 1).await;
    assert_eq!(received(&socket), None);
    server.resume();
    assert_eq!(next(&socket).await, "READY=1");
    program.signal("TERM");
    assert_eq!(next(&socket).await, "STOPPING=1");
}
