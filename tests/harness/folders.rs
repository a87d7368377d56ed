//! Where tests find and put their files.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

/// Creates a temporary directory, in memory if the system has `/dev/shm`. Many tests sync at the same time, and a busy
/// disk can be slower than their short leases.
pub fn temp_dir() -> TempDir {
    const MEMORY: &str = "/dev/shm";
    // Every test with a store or a server comes here first.
    raise_open_file_limit();
    // Containers often have only 64 MB there.
    let has_space = rustix::fs::statvfs(MEMORY).is_ok_and(|fs| fs.f_bavail * fs.f_frsize >= 1 << 29);
    let parent = if has_space { MEMORY.into() } else { std::env::temp_dir() };
    TempDir::with_prefix_in("dtq-tests-", parent).expect("create a temporary directory")
}

/// Returns the root of the repository.
pub fn workspace_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

/// Returns the build output folder of the running test, such as `target/debug`.
pub(crate) fn profile_dir() -> PathBuf {
    let test = std::env::current_exe().expect("the test binary's path");
    let has_lock = |folder: &&Path| folder.join(".cargo-lock").exists();
    test.ancestors().find(has_lock).expect("a test binary that Cargo has built").to_owned()
}

/// Returns a folder in the build output that `generate` has filled. It is generated again when `source` changes.
pub(crate) fn generated(name: &str, source: &str, generate: fn(&Path) -> anyhow::Result<()>) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    source.hash(&mut hasher);
    let folder = profile_dir().join(format!("dtq-{name}-{:x}", hasher.finish()));

    if !folder.exists() {
        // Renamed when it is complete, because other test processes may do the same.
        let draft = TempDir::new_in(profile_dir()).expect("create a temporary directory");
        generate(draft.path()).unwrap_or_else(|error| panic!("cannot generate the {name}: {error:#}"));
        let renamed = std::fs::rename(&draft, &folder);
        assert!(folder.exists(), "cannot create {}: {renamed:?}", folder.display());
    }
    folder
}

/// The default on macOS is 256, which is too low for tests that run in parallel.
fn raise_open_file_limit() {
    const WANTED: u64 = 8192;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < WANTED) {
        let current = Some(maximum.map_or(WANTED, |maximum| maximum.min(WANTED)));
        setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("raise the limit on open files");
    }
}
