//! The ready file, which exists only while the worker is ready. Probes that run a command can check it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dtq_runtime::worker::Readiness;

use super::CliError;
use super::settings::Setting;

/// The path of the ready file. The file is removed when this value is dropped.
pub(super) struct ReadyFile(PathBuf);

impl ReadyFile {
    /// Removes a file that a killed process left behind, and checks that the file can be created.
    pub(super) fn claim(found: &Setting<PathBuf>) -> Result<Self, CliError> {
        let path = &found.value;
        prepare(path).map_err(|error| {
            let source = &found.source;
            let path = path.display();
            CliError::usage(format!(
                "ready-file (from {source}): {path} cannot be created and removed: {error}; its directory must exist \
                 and be writable"
            ))
        })?;
        Ok(Self(path.clone()))
    }

    /// Creates and removes the file when the readiness changes, until the worker stops.
    pub(super) async fn follow(&self, mut readiness: Readiness) {
        while let Some(ready) = readiness.changed().await {
            let done = if ready { fs::write(&self.0, "ready\n") } else { remove(&self.0) };
            if let Err(error) = done {
                tracing::error!(file = %self.0.display(), %error, ready, "the ready file could not be updated");
            }
        }
    }
}

impl Drop for ReadyFile {
    fn drop(&mut self) {
        // An error was logged before, or another process removed the file.
        let _ = remove(&self.0);
    }
}

/// Removes a stale file, and checks at start that the file can be created. The check uses another file name, because
/// the file itself would report that the worker is ready.
fn prepare(path: &Path) -> io::Result<()> {
    remove(path)?;
    let mut test_file = path.as_os_str().to_owned();
    test_file.push(".try");
    fs::write(&test_file, "")?;
    remove(Path::new(&test_file))
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
