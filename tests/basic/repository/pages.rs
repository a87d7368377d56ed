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

/// The top-level pages, the index of the examples, the manuals beside the code, and all pages under `docs/`.
fn pages() -> Vec<(PathBuf, String)> {
    let outside = [".", "examples", "tests/simulator", "tests/harness/simulation"].map(|folder| files(folder, 1, "md"));
    [outside.concat(), files("tests/tools", 2, "md"), files("docs", usize::MAX, "md")].concat()
}

/// Without `test_harness`, rustdoc drops the test functions of an example, and does not even type-check them.
#[test]
fn every_test_in_the_documentation_is_run() {
    let mut examples = 0;
    let api_docs = [files("dtq", usize::MAX, "rs"), files("dtq", usize::MAX, "md")].concat();
    for (path, text) in pages().into_iter().chain(api_docs) {
        for block in text.split("```").skip(1).step_by(2) {
            if ["#[test]", "#[dtq::test", "#[tokio::test"].iter().any(|attribute| block.contains(attribute)) {
                let attributes =
                    block.lines().next().unwrap().trim_start_matches("rust,").trim_end_matches(",standalone_crate");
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

/// Rustdoc compiles the other examples as one program. If they conflict, it silently compiles each one alone, which
/// takes minutes.
#[test]
fn every_example_that_declares_a_driver_is_a_program_of_its_own() {
    for (path, text) in pages() {
        for block in text.split("```").skip(1).step_by(2).filter(|block| block.contains("dtq::driver!")) {
            let attributes = block.lines().next().unwrap();
            let is_alone = attributes.contains("standalone_crate") || attributes.contains("test_harness");
            assert!(is_alone, "{}: add `standalone_crate` to this block:\n{block}", path.display());
        }
    }
}

#[test]
fn every_page_with_rust_code_is_a_doc_test() {
    for (path, text) in pages() {
        let name = path.strip_prefix(workspace_dir()).unwrap();
        let is_compiled = name.starts_with("docs") || name.as_os_str() == "README.md";
        assert!(is_compiled || !text.contains("```rust"), "add {} to tests/book/build.rs", name.display());
    }
}

/// Rustdoc and mdBook hide lines that begin with `#`, but a Markdown viewer shows them.
#[test]
fn every_rust_block_is_complete_and_compiled() {
    for (path, text) in pages() {
        for block in text.split("```").skip(1).step_by(2) {
            let (attributes, code) = block.split_once('\n').unwrap();
            let page = path.display();
            assert!(!attributes.is_empty(), "{page}: name the language of this block:\n{code}");
            // `tests/extended/packaging` runs these, so that the workspace does not need their dependencies.
            let is_packaged =
                ["fn report_to_sentry", "#[actix_web::main]", "use loco_rs"].iter().any(|mark| code.contains(mark));
            let is_compiled = !attributes.contains("ignore") || is_packaged;
            assert!(is_compiled, "{page}: this block is not compiled:\n{code}");
            let is_hidden = |line: &str| line.split_whitespace().next() == Some("#");
            let has_hidden_lines = attributes.starts_with("rust") && code.lines().any(is_hidden);
            assert!(!has_hidden_lines, "{page}: this block has hidden lines:\n{code}");
        }
    }
}

#[test]
fn every_page_of_the_book_is_in_its_table_of_contents() {
    let summary = include_str!("../../../docs/SUMMARY.md");
    for (path, text) in files("docs", usize::MAX, "md") {
        let name = path.strip_prefix(workspace_dir().join("docs")).unwrap().to_str().unwrap();
        let title = text.lines().next().unwrap().trim_start_matches("# ");
        let entry = format!("[{title}]({name})");
        assert!(name == "SUMMARY.md" || summary.contains(&entry), "add {entry} to docs/SUMMARY.md");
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

#[test]
fn the_architecture_names_only_files_that_exist() {
    let root = workspace_dir();
    // The page abbreviates `dtq/crates/dtq-runtime/src/` as `runtime/`, and gives other files relative to a folder.
    let places = |name: &str| {
        let (prefix, rest) = name.split_once('/').unwrap_or((name, ""));
        let folders = ["dtq-core/src", "dtq-ops/src", "dtq-postgres/sql/functions", "dtq-sqlite/src/operations"];
        let folders =
            folders.into_iter().chain(["dtq-redis/src/lua"]).map(|folder| format!("dtq/crates/{folder}/{name}"));
        Vec::from_iter(folders.chain([name.to_owned(), format!("dtq/crates/dtq-{prefix}/src/{rest}")]))
    };
    let text = fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap();
    let prose = text.split("```").step_by(2).flat_map(|part| part.split('`').skip(1).step_by(2));
    let is_path = |name: &&str| name.contains('/') || [".rs", ".sql", ".lua"].iter().any(|end| name.ends_with(end));
    let names = Vec::from_iter(prose.filter(is_path));
    assert!(names.len() > 50, "only {} names were found", names.len());
    let missing = Vec::from_iter(names.iter().filter(|name| !places(name).iter().any(|path| root.join(path).exists())));
    assert!(missing.is_empty(), "ARCHITECTURE.md names {missing:?}");
}

/// The anchor of a heading, as on GitHub.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}
