//! A redis-server for one test.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::{ServerClock, TempDir, certificate, eventually};

/// A kind of server. A test fails when its server is missing. `tests/fetch-servers.sh` installs those that the system
/// does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    /// The system's redis-server, such as 7.0.
    System,
    /// Valkey 9.1.
    Valkey9,
    /// Redis 8.6.
    Redis8,
}

impl ServerKind {
    fn program(self) -> PathBuf {
        let name = match self {
            Self::System => return "redis-server".into(),
            Self::Valkey9 => "valkey-9.1",
            Self::Redis8 => "redis-8.6",
        };
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/servers").join(name);
        assert!(file.exists(), "{} is missing: run tests/fetch-servers.sh", file.display());
        file
    }
}

/// The configuration of a sentinel.
pub(crate) const SENTINEL_FILE: &str = "sentinel.conf";

/// What a server and a sentinel log when they listen.
const READY: [&str; 2] = ["Ready to accept connections", "Sentinel ID is"];

/// The page with the rights of a worker's user.
const PAGE: &str = include_str!("../../docs/redis.md");

/// A server on a free loopback port, without persistence, with a movable clock; stopped when dropped. It has two users
/// with the password `pw`: `dtq`, as in docs/redis.md, and `messages`, with the commands for subscribers and all keys.
#[derive(Debug)]
pub struct RedisServer {
    child: Child,
    port: u16,
    /// The port for TLS; 0 if there is none.
    tls_port: u16,
    clock: ServerClock,
    dir: TempDir,
    kind: ServerKind,
    arguments: Vec<String>,
    /// The length of its log at the latest start.
    began: usize,
}

impl RedisServer {
    /// Starts a server.
    ///
    /// # Panics
    /// When no server comes up.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a server with further arguments, for example `["--requirepass", "secret"]`.
    ///
    /// # Panics
    /// When no server comes up.
    pub async fn start_with(arguments: &[&str]) -> Self {
        Self::start_kind(ServerKind::System, arguments).await
    }

    /// Starts a server that also has a port for TLS, with a certificate of `certificates.sh` and further arguments.
    ///
    /// # Panics
    /// When no server comes up.
    pub async fn start_tls(name: &str, arguments: &[&str]) -> Self {
        let tls = with_tls(name);
        Self::start_with(&tls.iter().map(String::as_str).chain(arguments.iter().copied()).collect::<Vec<_>>()).await
    }

    /// Starts a server of a kind, with further arguments.
    ///
    /// # Panics
    /// When no server comes up.
    pub async fn start_kind(kind: ServerKind, arguments: &[&str]) -> Self {
        Self::start_all(|| vec![Self::spawn(kind, TempDir::new(), free_port(), with_users(arguments))]).await.remove(0)
    }

    /// Waits for the servers that `spawn` starts. Starts them again if another process took one of their ports first.
    pub(crate) async fn start_all(spawn: impl Fn() -> Vec<Self>) -> Vec<Self> {
        'tries: for _ in 0..10 {
            let mut servers = spawn();
            for server in &mut servers {
                if !server.comes_up().await {
                    assert!(server.log().contains("in use"), "redis-server did not start:\n{}", server.log());
                    continue 'tries;
                }
            }
            return servers;
        }
        panic!("no free port for redis-server after ten tries");
    }

    /// Starts a process in `dir`. It is a sentinel if the folder has the file [`SENTINEL_FILE`].
    pub(crate) fn spawn(kind: ServerKind, dir: TempDir, port: u16, arguments: Vec<String>) -> Self {
        let clock = ServerClock::new(dir.path());
        let tls_port = if arguments.iter().any(|word| word == "--tls-cert-file") { free_port() } else { 0 };
        let child = Self::child(kind, [port, tls_port], &clock, &dir, &arguments);
        Self { child, port, tls_port, clock, dir, kind, arguments, began: 0 }
    }

    fn child(
        kind: ServerKind,
        [port, tls_port]: [u16; 2],
        clock: &ServerClock,
        dir: &TempDir,
        arguments: &[String],
    ) -> Child {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(dir.path().join("log"));
        let log = log.expect("make the server's log");
        let mut command = Command::new(kind.program());
        clock.preload_into(&mut command);
        let sentinel = dir.path().join(SENTINEL_FILE);
        if sentinel.exists() {
            command.arg(sentinel).arg("--sentinel");
        }
        command
            .args(["--port", &port.to_string(), "--tls-port", &tls_port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no"])
            .arg("--dir")
            .arg(dir.path())
            .args(arguments)
            .stdin(Stdio::null())
            .stderr(log.try_clone().expect("share the server's log"))
            .stdout(log);
        command.spawn().expect("start redis-server: is it installed?")
    }

    /// Kills it with SIGKILL.
    ///
    /// # Panics
    /// When that is not possible.
    pub fn kill(&mut self) {
        self.child.kill().expect("kill redis-server");
        self.child.wait().expect("wait for redis-server");
    }

    /// Starts it again with the same port and folder. With `--appendonly yes` it has its data again.
    ///
    /// # Panics
    /// When it does not come up.
    pub async fn start_again(&mut self) {
        self.begin_again();
        assert!(self.comes_up().await, "redis-server did not come back:\n{}", self.log());
    }

    /// The same without waiting. At first the server may refuse connections, or report that it is loading.
    ///
    /// # Panics
    /// When there is no such program.
    pub fn begin_again(&mut self) {
        self.began = self.log().len();
        self.child = Self::child(self.kind, [self.port, self.tls_port], &self.clock, &self.dir, &self.arguments);
    }

    /// True when it responds, false when it has exited.
    async fn comes_up(&mut self) -> bool {
        let (port, began, log) = (self.port, self.began, self.dir.path().join("log"));
        let child = &mut self.child;
        eventually("redis-server answers", move || {
            let ended = child.try_wait().expect("look after redis-server").is_some();
            // Check its own log first, because another server may have taken the port.
            let ready = || log_of(&log).get(began..).is_some_and(|new| READY.iter().any(|line| new.contains(line)));
            let answer = if ended { Some(false) } else { (ready() && answers(port)).then_some(true) };
            std::future::ready(answer)
        })
        .await
    }

    /// The address to connect to.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port)
    }

    /// The address to connect to with `user:password`, or `:password`.
    pub fn url_as(&self, who: &str) -> String {
        format!("redis://{who}@127.0.0.1:{}/", self.port)
    }

    /// The address for a worker, with the user `dtq`. It is encrypted if the server has a port for TLS.
    pub fn worker_url(&self) -> String {
        self.url_of("dtq")
    }

    /// The same for subscribers, with the user `messages`.
    pub fn messages_url(&self) -> String {
        self.url_of("messages")
    }

    fn url_of(&self, user: &str) -> String {
        match self.tls_port {
            0 => self.url_as(&format!("{user}:pw")),
            _ => self.tls_url(&format!("{user}:pw@127.0.0.1"), &format!("ca={}", certificate("ca.pem"))),
        }
    }

    /// The address over TLS, with this host and these options.
    pub fn tls_url(&self, host: &str, options: &str) -> String {
        format!("rediss://{host}:{}/?{options}", self.tls_port)
    }

    /// Its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Its port for TLS.
    pub(crate) fn tls_port(&self) -> u16 {
        self.tls_port
    }

    /// The folder of its files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Pauses the process: connections stay open, and the server does not reply.
    pub fn pause(&self) {
        self.signal("-STOP");
    }

    /// Continues it after [`RedisServer::pause`].
    pub fn resume(&self) {
        self.signal("-CONT");
    }

    fn signal(&self, signal: &str) {
        let status = Command::new("kill").args([signal, &self.child.id().to_string()]).status();
        assert!(status.expect("run kill").success(), "kill {signal} failed");
    }

    /// Moves its clock forward.
    pub fn advance(&self, by: Duration) {
        if self.kind != ServerKind::Valkey9 {
            return self.clock.advance(by);
        }
        // Valkey reads the clock once every millisecond.
        const TIME: &str = "local time = redis.call('TIME'); return time[1] * 1000 + math.floor(time[2] / 1000)";
        let now = || self.command::<u128>(&["EVAL", TIME, "0"]);
        let before = now();
        self.clock.advance(by);
        while now() < before + by.as_millis() {}
    }

    /// Stops its clock at this time.
    pub fn stop_clock(&self, at: dtq::types::Timestamp) {
        self.clock.stop(at.as_millis());
    }

    /// What the server wrote to its log.
    pub fn log(&self) -> String {
        log_of(&self.dir.path().join("log"))
    }

    /// Sends one command over a connection of its own.
    ///
    /// # Panics
    /// When the server answers with an error, or with something else than `T`.
    pub fn command<T: redis::FromRedisValue>(&self, words: &[&str]) -> T {
        self.try_command(words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// Sends one command over a connection of its own.
    ///
    /// # Errors
    /// What the server answers.
    pub fn try_command<T: redis::FromRedisValue>(&self, words: &[&str]) -> redis::RedisResult<T> {
        let mut connection = redis::Client::open(self.url())?.get_connection()?;
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]);
        command.query(&mut connection)
    }

    /// All keys, sorted.
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.command(&["KEYS", "*"]);
        keys.sort();
        keys
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("log of redis-server on port {}:\n{}", self.port, self.log());
        }
    }
}

/// Adds the users `dtq` and `messages` to the arguments of a server.
pub(crate) fn with_users(arguments: &[&str]) -> Vec<String> {
    let mut arguments: Vec<_> = arguments.iter().map(ToString::to_string).collect();
    let renamed = arguments.iter().any(|word| word == "FUNCTION");
    let is_known = |right: &String| !(renamed && (right.contains("function") || right.contains("fcall")));
    let is_command = |right: &String| right.starts_with(['+', '-']);
    let commands = worker_rights().into_iter().chain(rights(1)).filter(is_command);
    arguments.extend(["--user", "dtq"].map(str::to_owned));
    arguments.extend(worker_rights().into_iter().filter(is_known));
    arguments.extend(["--user", "messages", "on", ">pw", "~*", "&*"].map(str::to_owned));
    arguments.extend(commands.filter(is_known));
    arguments
}

/// The arguments for a port with TLS and this certificate.
pub(crate) fn with_tls(name: &str) -> Vec<String> {
    let [ca, own, key] = ["ca.pem", &format!("{name}.pem"), &format!("{name}.key")].map(certificate);
    let words =
        ["--tls-ca-cert-file", &ca, "--tls-cert-file", &own, "--tls-key-file", &key, "--tls-auth-clients", "no"];
    words.map(str::to_owned).into()
}

fn log_of(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// The rights of a worker's user in docs/redis.md.
pub fn worker_rights() -> Vec<String> {
    rights(0)
}

/// The words of an example in docs/redis.md that follow `ACL SETUSER dtq`.
fn rights(example: usize) -> Vec<String> {
    let rights = PAGE.split("ACL SETUSER dtq ").nth(example + 1).expect("the examples in docs/redis.md");
    let (rights, _) = rights.split_once("\n```").expect("the end of the example");
    let words = rights.split_whitespace().filter(|word| *word != "\\");
    words.map(|word| word.trim_matches('\'').replace("PASSWORD", "pw")).collect()
}

pub(crate) fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("find a free port");
    listener.local_addr().expect("its address").port()
}

/// True when a server on this port replies to PING, even with an error, and is not loading its data.
fn answers(port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else { return false };
    let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));
    let mut first = [0_u8; 4];
    let answered = stream.write_all(b"PING\r\n").is_ok() && stream.read_exact(&mut first).is_ok();
    answered && matches!(first[0], b'+' | b'-') && &first != b"-LOA"
}
