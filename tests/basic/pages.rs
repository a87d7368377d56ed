//! The documentation: its examples are compiled, and its links lead somewhere.

use std::fs;
use std::path::PathBuf;

use dtq_tests::workspace_dir;
use walkdir::WalkDir;

/// Returns the files with this extension in a folder of the workspace, each with its text.
fn files(folder: &str, depth: usize, extension: &str) -> Vec<(PathBuf, String)> {
    let entries = WalkDir::new(workspace_dir().join(folder)).max_depth(depth).into_iter();
    let paths = entries.map(|entry| entry.unwrap().into_path());
    let paths = paths.filter(|path| path.extension().is_some_and(|found| found == extension));
    paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

/// The top-level pages, the index of the examples, and all pages under `docs/`.
fn pages() -> Vec<(PathBuf, String)> {
    [files(".", 1, "md"), files("examples", 1, "md"), files("docs", usize::MAX, "md")].concat()
}

/// Without `test_harness`, rustdoc drops the test functions of an example, and does not even type-check them.
#[test]
fn every_test_in_the_documentation_is_run() {
    let mut examples = 0;
    for (path, text) in pages().into_iter().chain(files("dtq/src", usize::MAX, "rs")) {
        for block in text.split("```").skip(1).step_by(2) {
            if ["#[test]", "#[dtq::test", "#[tokio::test"].iter().any(|attribute| block.contains(attribute)) {
                let attributes = block.lines().next().unwrap().trim_start_matches("rust,");
                assert_eq!(
                    attributes,
                    "test_harness",
                    "{}: begin this with ```rust,test_harness:\n{block}",
                    path.display()
                );
                examples += 1;
            }
        }
    }
    assert!(examples >= 10, "only {examples} examples were found");
}

#[test]
fn every_page_with_rust_code_is_a_doc_test() {
    let compiled = include_str!("../harness/pages.rs");
    for (path, text) in pages() {
        let name = path.file_name().unwrap().to_str().unwrap();
        let listed = compiled.contains(&format!("/{name}\"")) || compiled.contains(&format!("\"{name}\""));
        assert!(listed || !text.contains("```rust"), "add {} to tests/harness/pages.rs", path.display());
    }
}

#[test]
fn every_link_between_pages_has_a_target() {
    let mut links = 0;
    for (path, text) in pages() {
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains("://") {
                continue;
            }
            let (file, heading) =
                target.split_once('#').map_or((target, None), |(file, heading)| (file, Some(heading)));
            let file = if file.is_empty() { path.clone() } else { path.parent().unwrap().join(file) };
            assert!(file.exists(), "{}: {target}", path.display());
            links += 1;
            let Some(heading) = heading else { continue };
            let headings = fs::read_to_string(&file).unwrap();
            let mut headings = headings.lines().filter(|line| line.starts_with('#')).map(anchor);
            assert!(headings.any(|anchor| anchor == heading), "{}: no heading for {target}", path.display());
        }
    }
    assert!(links > 50, "only {links} links were found");
}

/// The anchor of a heading, as on GitHub.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}
