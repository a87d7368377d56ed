//! Unknown options in a store's URL.

use crate::program::{Program, run};

#[test]
fn an_unknown_option_is_refused_by_name() {
    for (url, words) in [
        ("redis://127.0.0.1:1/?timeout=3", ["unknown option \"timeout\"", "known options are replicas"]),
        ("unix:///nowhere.sock?db=1&timeout=3", ["unknown option \"timeout\"", "known options are db, user, pass"]),
        ("sqlite:dtq.db?mode=ro", ["unknown option \"mode\"", "sqlite: has no options"]),
    ] {
        for arguments in [&["queue", "list"][..], &["doctor"]] {
            let ended = run(Program::command(arguments).env("DTQ_URL", url));
            assert_eq!(ended.code, Some(2), "{url}: {ended:?}");
            assert!(words.iter().all(|word| ended.err.contains(word)), "{url}: {ended:?}");
        }
    }
}
