//! A local TCP proxy that simulates network faults.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The effect on all connections until another one is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// No effect.
    #[default]
    None,
    /// Each byte arrives this much later in both directions. A round trip takes twice as long.
    Delay(Duration),
    /// No data arrives. Connections stay open, and new ones are accepted. The data arrives when this ends, as after a
    /// short partition.
    BlackHole,
    /// All connections are reset, also new ones.
    Refuse,
    /// A connection is reset instead of delivering more than this many bytes of a reply at once.
    CutRepliesAbove(usize),
}

/// How a load balancer treats a connection that it has dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forgotten {
    /// It ignores the data. The client gets no reply.
    Silent,
    /// It replies with a reset.
    Reset,
}

/// A proxy for one port. It closes its connections when dropped.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: Arc<State>,
    accept: JoinHandle<()>,
}

#[derive(Debug)]
struct State {
    server: u16,
    fault: watch::Sender<Fault>,
    /// Changes when all connections must be reset.
    cuts: watch::Sender<u64>,
    /// Changes when all open connections must be dropped silently.
    forgotten: watch::Sender<Option<Forgotten>>,
    accepted: AtomicUsize,
    trap: Mutex<Option<Trap>>,
}

/// A fault that happens with the next matching replies.
#[derive(Debug)]
enum Trap {
    /// The connection ends after half of the next reply.
    TearReply(usize),
    /// The reply to a request with this text is lost after the server has executed it.
    LoseReplyTo(Vec<u8>, usize),
}

impl Proxy {
    /// Listens on a free port of 127.0.0.1 and forwards everything to `server`, a port of 127.0.0.1.
    ///
    /// # Errors
    /// When it cannot listen on a port.
    pub async fn to(server: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let (fault, cuts, forgotten) = Default::default();
        let (accepted, trap) = Default::default();
        let state = Arc::new(State { server, fault, cuts, forgotten, accepted, trap });
        let accept = tokio::spawn(accept(listener, state.clone()));
        Ok(Self { port, state, accept })
    }

    /// The port it listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The address of the Redis server behind it.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// The number of connections so far.
    pub fn accepted(&self) -> usize {
        self.state.accepted.load(Ordering::Relaxed)
    }

    /// Sets the effect from now on.
    pub fn set(&self, fault: Fault) {
        self.state.fault.send_replace(fault);
        if fault == Fault::Refuse {
            self.cut();
        }
    }

    /// Resets all open connections.
    pub fn cut(&self) {
        self.state.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Drops all open connections silently, as a load balancer does after an idle time. New ones work.
    pub fn forget(&self, how: Forgotten) {
        self.state.forgotten.send_replace(Some(how));
    }

    /// Forwards half of the next reply, then closes its connection.
    pub fn tear_next_reply(&self) {
        self.tear_next_replies(1);
    }

    /// Does the same to this number of connections, one after the other.
    pub fn tear_next_replies(&self, count: usize) {
        self.set_trap(Trap::TearReply(count));
    }

    /// Loses the reply to the next request that contains `needle`: the connection ends after the server has replied.
    pub fn lose_reply_to(&self, needle: impl Into<Vec<u8>>) {
        self.lose_replies_to(needle, 1);
    }

    /// Loses the replies to this number of requests that contain `needle`.
    pub fn lose_replies_to(&self, needle: impl Into<Vec<u8>>, count: usize) {
        self.set_trap(Trap::LoseReplyTo(needle.into(), count));
    }

    /// True when torn or lost replies are still to come.
    pub fn is_trap_set(&self) -> bool {
        let trap = self.state.trap.lock().unwrap_or_else(PoisonError::into_inner);
        matches!(*trap, Some(Trap::TearReply(1..) | Trap::LoseReplyTo(_, 1..)))
    }

    fn set_trap(&self, trap: Trap) {
        *self.state.trap.lock().unwrap_or_else(PoisonError::into_inner) = Some(trap);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accept.abort();
        self.cut();
    }
}

async fn accept(listener: TcpListener, state: Arc<State>) {
    while let Ok((client, _)) = listener.accept().await {
        state.accepted.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(serve(client, state.clone()));
    }
}

/// Forwards one connection until either side closes it, or a fault ends it.
async fn serve(mut client: TcpStream, state: Arc<State>) {
    let mut cuts = state.cuts.subscribe();
    let mut forgotten = state.forgotten.subscribe();
    let _ = client.set_nodelay(true);
    if *state.fault.borrow() == Fault::Refuse {
        return reset(&client);
    }
    let Ok(mut server) = TcpStream::connect((Ipv4Addr::LOCALHOST, state.server)).await else { return };
    let _ = server.set_nodelay(true);
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let lose = AtomicBool::new(false);
    let requests = pump(&state, from_client, to_server, |bytes| state.request(bytes, &lose));
    let replies = pump(&state, from_server, to_client, |bytes| state.reply(bytes, &lose));
    let cut = tokio::select! {
        _ = cuts.changed() => true,
        _ = forgotten.changed() => {
            let how = *forgotten.borrow();
            tokio::select! {
                _ = cuts.changed() => {}
                // Earlier data is answered with a reset, too, a moment later.
                _ = tokio::time::timeout(Duration::from_secs(1), client.readable()),
                    if how == Some(Forgotten::Reset) => {}
            }
            true
        }
        () = requests => false,
        () = replies => false,
    };
    if cut {
        reset(&client);
    }
}

/// Ends the connection with a reset when it is dropped.
fn reset(client: &TcpStream) {
    let _ = client.set_zero_linger();
}

/// How much of the data is forwarded.
enum Passage {
    /// All of it.
    Whole,
    /// This many bytes, and then the connection ends.
    Torn(usize),
}

impl State {
    fn request(&self, bytes: &[u8], lose: &AtomicBool) -> Passage {
        let mut trap = self.trap.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Trap::LoseReplyTo(needle, left @ 1..)) = &mut *trap
            && bytes.windows(needle.len()).any(|window| window == needle)
        {
            *left -= 1;
            lose.store(true, Ordering::Release);
        }
        Passage::Whole
    }

    fn reply(&self, bytes: &[u8], lose: &AtomicBool) -> Passage {
        if lose.load(Ordering::Acquire) {
            return Passage::Torn(0);
        }
        if matches!(*self.fault.borrow(), Fault::CutRepliesAbove(limit) if bytes.len() > limit) {
            return Passage::Torn(0);
        }
        let mut trap = self.trap.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *trap {
            Some(Trap::TearReply(left @ 1..)) => {
                *left -= 1;
                Passage::Torn(bytes.len() / 2)
            }
            _ => Passage::Whole,
        }
    }
}

/// Forwards data after the delay, so that only the latency changes, not the throughput.
async fn pump(
    state: &State,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut judge: impl FnMut(&[u8]) -> Passage,
) {
    let (queue, mut queued) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let delay = match *state.fault.borrow() {
                Fault::Delay(delay) => delay,
                _ => Duration::ZERO,
            };
            let (bytes, last) = match judge(&buffer[..count]) {
                Passage::Whole => (&buffer[..count], false),
                Passage::Torn(length) => (&buffer[..length], true),
            };
            if queue.send((Instant::now() + delay, bytes.to_vec())).is_err() || last {
                return;
            }
        }
    };
    let write = async move {
        let mut fault = state.fault.subscribe();
        while let Some((due, bytes)) = queued.recv().await {
            tokio::time::sleep_until(due).await;
            // The sender outlives every connection.
            let _ = fault.wait_for(|fault| *fault != Fault::BlackHole).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
