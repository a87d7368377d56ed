//! Rustfmt does not wrap comments, strings or most macros, and nothing formats the SQL or the Lua.

use std::fs;

use dtq_tests::workspace_dir;
use walkdir::{DirEntry, WalkDir};

const GENERATED: [&str; 2] = ["target", "upgrades/recorded"];

fn is_skipped(entry: &DirEntry) -> bool {
    let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
    is_hidden || GENERATED.iter().any(|folder| entry.path().ends_with(folder))
}

#[test]
fn no_source_line_exceeds_the_formatters_width() {
    let settings = fs::read_to_string(workspace_dir().join(".rustfmt.toml")).unwrap();
    let max_width = settings.lines().find_map(|line| line.strip_prefix("max_width = ")).unwrap();
    let max_width: usize = max_width.parse().unwrap();

    let entries = WalkDir::new(workspace_dir()).min_depth(1).into_iter().filter_entry(|entry| !is_skipped(entry));
    let sources: Vec<_> = entries
        .map(|entry| entry.unwrap().into_path())
        .filter(|path| path.extension().is_some_and(|found| found == "rs" || found == "sql" || found == "lua"))
        .collect();
    assert!(!sources.is_empty());

    let mut too_wide = Vec::new();
    for path in sources {
        for (index, line) in fs::read_to_string(&path).unwrap().lines().enumerate() {
            if line.chars().count() > max_width {
                too_wide.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    assert!(too_wide.is_empty(), "wrap these lines at {max_width} columns:\n{}", too_wide.join("\n"));
}
