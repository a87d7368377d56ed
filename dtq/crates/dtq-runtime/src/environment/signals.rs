//! Signals that end the program: SIGINT and SIGTERM, and the console events of Windows.

/// Waits for a request to shut down: SIGINT (Ctrl-C) or SIGTERM. On Windows, these are Ctrl-C, Ctrl-Break, the closing
/// of the console, a logoff and a system shutdown.
///
/// Use it in a program that starts its own [`Worker`](crate::Worker), to stop a web server and then the worker.
/// `#[dtq::main]` handles these signals itself. Once this future has been polled, the signals no longer terminate the
/// process. If the handlers cannot be installed, it logs an error and never completes.
///
/// ```no_run
/// # async fn example(worker: dtq::RunningWorker) {
/// dtq::shutdown_signal().await;
/// worker.stop().await; // running tasks may finish
/// # }
/// ```
///
/// # Cancel safety
/// A signal that arrives while no such future exists is missed. In a `select!` loop, create and pin the future once,
/// outside the loop.
pub async fn shutdown_signal() {
    match Signals::listen() {
        Ok(mut signals) => signals.next().await,
        Err(error) => {
            tracing::error!(%error, "cannot listen for signals");
            std::future::pending::<()>().await;
        }
    }
}

/// The signals that request a shutdown.
#[cfg(unix)]
pub struct Signals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

#[cfg(unix)]
impl Signals {
    /// Starts to listen for signals. Earlier signals are ignored.
    pub fn listen() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// After the last three events, Windows ends the process within a few seconds, even if it handles them.
#[cfg(windows)]
pub struct Signals {
    ctrl_c: tokio::signal::windows::CtrlC,
    ctrl_break: tokio::signal::windows::CtrlBreak,
    close: tokio::signal::windows::CtrlClose,
    logoff: tokio::signal::windows::CtrlLogoff,
    shutdown: tokio::signal::windows::CtrlShutdown,
}

#[cfg(windows)]
impl Signals {
    /// Starts to listen for signals. Earlier signals are ignored.
    pub fn listen() -> std::io::Result<Self> {
        use tokio::signal::windows;
        Ok(Self {
            ctrl_c: windows::ctrl_c()?,
            ctrl_break: windows::ctrl_break()?,
            close: windows::ctrl_close()?,
            logoff: windows::ctrl_logoff()?,
            shutdown: windows::ctrl_shutdown()?,
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.ctrl_c.recv() => {}
            _ = self.ctrl_break.recv() => {}
            _ = self.close.recv() => {}
            _ = self.logoff.recv() => {}
            _ = self.shutdown.recv() => {}
        }
    }
}
