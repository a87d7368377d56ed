//! Notifications for systemd, which a unit with `Type=notify` expects. Without `NOTIFY_SOCKET`, nothing is sent.

use std::time::Duration;
use std::{env, io};

use dtq_runtime::worker::{Liveness, Readiness};

/// Reports when the worker is first ready. Then reports that the process is alive, if the unit has a watchdog.
///
/// A stall stops these reports. An outage of the store does not, because a restart would not end it.
pub(super) async fn follow(mut readiness: Readiness, liveness: Liveness) {
    if readiness.changed().await != Some(true) {
        return;
    }
    notify("READY=1");
    let micros = env::var("WATCHDOG_USEC").ok().and_then(|text| text.parse().ok());
    let Some(timeout) = micros.filter(|micros| *micros > 0).map(Duration::from_micros) else { return };
    loop {
        tokio::time::sleep(timeout / 3).await;
        if liveness.is_alive() {
            notify("WATCHDOG=1");
        }
    }
}

/// Reports that the shutdown has begun.
pub(super) fn stopping() {
    notify("STOPPING=1");
}

fn notify(state: &str) {
    let socket = env::var("NOTIFY_SOCKET").unwrap_or_default();
    if !socket.is_empty()
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!(socket, state, %error, "systemd could not be notified: check NOTIFY_SOCKET");
    }
}

#[cfg(target_os = "linux")]
fn send(socket: &str, state: &str) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // This thread also handles signals, so it must not wait long for a full socket.
    sender.set_write_timeout(Some(Duration::from_secs(1)))?;
    sender.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(not(target_os = "linux"))]
fn send(_socket: &str, _state: &str) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
