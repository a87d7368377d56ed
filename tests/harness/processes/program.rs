//! A process with its own folder and log.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::{send_signal, test_program};
use crate::{eventually, temp_dir};

/// A running program. It is killed with SIGKILL when dropped.
pub struct Program {
    child: RefCell<Child>,
    dir: TempDir,
}

impl Program {
    /// The worker program of these tests, without the environment of the test.
    pub fn command(arguments: &[&str]) -> Command {
        Self::command_of(test_program("e2e_worker"), arguments)
    }

    /// Any program, without the environment of the test. As under `cargo run`, it may create `dtq.db` in its folder.
    pub fn command_of(path: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
        let mut command = Command::new(path);
        command.args(arguments).env_clear().env("CARGO_MANIFEST_DIR", ".").stdin(Stdio::null());
        command
    }

    /// Starts a program in a folder of its own, which also has its log.
    pub fn start(command: &mut Command) -> Self {
        Self::start_in(temp_dir(), command)
    }

    /// Starts a program in this folder.
    pub fn start_in(dir: TempDir, command: &mut Command) -> Self {
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        command.current_dir(dir.path()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { child: RefCell::new(command.spawn().unwrap()), dir }
    }

    /// Its output.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Writes an empty file into its folder.
    pub fn touch(&self, name: &str) {
        std::fs::write(self.dir.path().join(name), "").unwrap();
    }

    /// The content of a file in its folder; empty if there is none.
    pub fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Its log lines that contain this.
    pub fn lines(&self, words: &str) -> Vec<String> {
        self.log().lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
    }

    /// Waits for this number of log lines with this text.
    pub async fn logs(&self, words: &str, times: usize) {
        let seen = || async { (self.lines(words).len() >= times).then_some(()) };
        eventually(&format!("the log says {words:?} {times} times"), seen).await;
    }

    /// Waits until it serves HTTP, and returns its address.
    pub async fn http_address(&self) -> String {
        self.logs("HTTP API on http://", 1).await;
        let line = self.lines("HTTP API on http://").remove(0);
        line.split("http://").nth(1).unwrap().split('/').next().unwrap().to_owned()
    }

    /// Waits until it serves HTTP, and returns the header with the key that it has generated.
    pub async fn http_key(&self) -> String {
        let link = eventually("the log has a link with a key", async || {
            let log = self.log();
            Some(log.split_once("/login?key=")?.1.get(.."dtq_".len() + 64)?.to_owned())
        });
        format!("Authorization: Bearer {}", link.await)
    }

    /// The processor time it has used so far.
    #[cfg(not(target_os = "linux"))]
    pub fn cpu(&self) -> Duration {
        let time = stdout_of(Command::new("ps").args(["-o", "time=", "-p", &self.child.borrow().id().to_string()]));
        let (minutes, seconds) = time.trim().split_once(':').unwrap();
        Duration::from_secs_f64(minutes.parse::<f64>().unwrap() * 60.0 + seconds.parse::<f64>().unwrap())
    }

    /// The processor time it has used so far.
    #[cfg(target_os = "linux")]
    pub fn cpu(&self) -> Duration {
        let id = self.child.borrow().id();
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap();
        // The name, in brackets, may have any characters. The fields after it are numbered from 3.
        let fields: Vec<_> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
        let ticks: u64 = [14, 15].map(|field: usize| fields[field - 3].parse::<u64>().unwrap()).iter().sum();
        // Linux shows these in hundredths of a second, on every machine.
        Duration::from_millis(ticks * 10)
    }

    /// Sends it a signal, such as `TERM`.
    pub fn signal(&self, name: &str) {
        send_signal(&self.child.borrow(), name).expect("send the signal");
    }

    /// Kills it with signal 9.
    pub fn kill(self) {
        self.child.borrow_mut().kill().unwrap();
        self.child.borrow_mut().wait().unwrap();
    }

    /// True when it has ended.
    pub fn ended(&self) -> bool {
        self.child.borrow_mut().try_wait().unwrap().is_some()
    }

    /// Waits for its end.
    async fn status(&self) -> ExitStatus {
        let look = || std::future::ready(self.child.borrow_mut().try_wait().unwrap());
        eventually("the program ends", look).await
    }

    /// Waits for its end. Returns the exit code (none after a signal) and the time until then.
    pub async fn exits(&self) -> (Option<i32>, Duration) {
        let began = Instant::now();
        (self.status().await.code(), began.elapsed())
    }

    /// Repeats a signal until it has exited. A signal that follows another one immediately is ignored.
    pub async fn exits_after_more_signals(&self, signal: &str) -> Option<i32> {
        let status = eventually("the program ends", || async {
            self.signal(signal);
            self.child.borrow_mut().try_wait().unwrap()
        });
        status.await.code()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let child = self.child.get_mut();
        let _ = child.kill();
        let _ = child.wait();
        if std::thread::panicking() {
            let id = child.id();
            eprintln!("log of process {id}:\n{}", self.log());
        }
    }
}

/// The result of a program that has exited.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code, or `None` after a signal.
    pub code: Option<i32>,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

/// Runs a program until it exits, in the folder of the command, otherwise in an empty one.
pub fn run(command: &mut Command) -> ProcessOutput {
    let empty = temp_dir();
    if command.get_current_dir().is_none() {
        command.current_dir(empty.path());
    }
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    ProcessOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// Runs a program that must succeed, and returns its standard output.
#[track_caller]
pub fn stdout_of(command: &mut Command) -> String {
    let ended = run(command);
    assert_eq!(ended.code, Some(0), "{command:?}\n{}{}", ended.out, ended.err);
    ended.out
}
