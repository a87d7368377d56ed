//! Moves the clock of a real redis-server, to test leases, due times and times to live without waiting.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::folders::generated;

const PRELOAD: &str = if cfg!(target_os = "macos") { "DYLD_INSERT_LIBRARIES" } else { "LD_PRELOAD" };
const LIBRARY: &str = "clock_shim.so";
const SOURCE: &str = include_str!("clock_shim.c");

/// The clock of one server: an offset in a file, which the preloaded `clock_shim.c` reads.
#[derive(Debug)]
pub struct ServerClock {
    file: PathBuf,
    offset_ms: AtomicI64,
}

impl ServerClock {
    /// A clock that shows the current time, with its file in `dir`.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn new(dir: &Path) -> Self {
        let file = dir.join("clock-offset");
        std::fs::write(&file, [0; 2 * size_of::<i64>()]).expect("write the clock's offset");
        Self { file, offset_ms: AtomicI64::new(0) }
    }

    /// Adds what makes a server read this clock.
    pub fn preload_into(&self, command: &mut Command) {
        command.env(PRELOAD, library()).env("DTQ_TEST_CLOCK", &self.file);
    }

    /// The same for a user who may not read the build output.
    pub(super) fn preload_copy_into(&self, command: &mut Command) -> std::io::Result<()> {
        let copy = self.file.with_file_name(LIBRARY);
        std::fs::copy(library(), &copy)?;
        command.env(PRELOAD, copy).env("DTQ_TEST_CLOCK", &self.file);
        Ok(())
    }

    /// Moves the server's clock forward.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn advance(&self, by: Duration) {
        self.shift(i64::try_from(by.as_millis()).expect("a duration that fits"));
    }

    /// Moves the server's clock back.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn set_back(&self, by: Duration) {
        self.shift(-i64::try_from(by.as_millis()).expect("a duration that fits"));
    }

    /// Moves the server's clock by this many milliseconds, in either direction.
    fn shift(&self, by: i64) {
        let offset = self.offset_ms.fetch_add(by, Ordering::SeqCst) + by;
        self.write(0, offset);
    }

    /// Returns how many milliseconds the clock is ahead.
    pub fn offset_ms(&self) -> i64 {
        self.offset_ms.load(Ordering::SeqCst)
    }

    /// Stops the server's clock at a time in milliseconds since 1970.
    pub(crate) fn stop(&self, at: i64) {
        self.write(8, at);
    }

    fn write(&self, position: u64, number: i64) {
        // Written in place, because the server maps this file, and truncating it would kill the server.
        let file = std::fs::OpenOptions::new().write(true).open(&self.file).expect("open the clock's file");
        file.write_all_at(&number.to_ne_bytes(), position).expect("write the clock's file");
    }
}

/// Returns the path of the compiled shim.
fn library() -> PathBuf {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| generated("clock-shim", SOURCE, compile));
    FOLDER.join(LIBRARY)
}

fn compile(folder: &Path) -> anyhow::Result<()> {
    std::fs::write(folder.join("shim.c"), SOURCE)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O2", "-o", LIBRARY, "shim.c", "-ldl"]).current_dir(folder);
    ensure!(compiler.status().context("cannot run cc: install a C compiler")?.success(), "cc failed");
    Ok(())
}
