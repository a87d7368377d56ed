//! Divides the examples of the book between rustdoc and one test program.
//!
//! Rustdoc would build a whole program for each `test_harness` block. So these blocks become modules of `tests.rs`, and
//! rustdoc gets a copy of the page in which they are plain text. Both keep the line numbers of the page.

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use walkdir::WalkDir;

const TEST_FENCE: &str = "```rust,test_harness\n";

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // The extended tier sets this to the pages of the last release.
    println!("cargo::rerun-if-env-changed=DTQ_TEST_BOOK");
    let root = Path::new(&env::var("DTQ_TEST_BOOK").unwrap_or("../..".into())).to_owned();
    let (mut pages, mut tests) = (String::new(), String::new());
    for source in ["README.md", "docs"].map(|name| root.join(name)) {
        println!("cargo::rerun-if-changed={}", source.display());
        for entry in WalkDir::new(source).sort_by_file_name() {
            let path = entry?.into_path();
            if path.extension().is_none_or(|extension| extension != "md") {
                continue;
            }
            let name = module_name(path.strip_prefix(&root)?);
            let text = fs::read_to_string(&path)?;

            let copy = out.join(format!("{name}.md"));
            fs::write(&copy, text.replace(TEST_FENCE, "```text\n"))?;
            writeln!(pages, "#[doc = include_str!({copy:?})] mod {name} {{}}")?;

            for (line, code) in test_blocks(&text) {
                let file = out.join(format!("{name}_line_{line}.rs"));
                fs::write(&file, "\n".repeat(line) + code)?;
                writeln!(tests, "#[path = {file:?}] mod {name}_line_{line};")?;
            }
        }
    }
    fs::write(out.join("pages.rs"), pages)?;
    fs::write(out.join("tests.rs"), tests)?;

    // `process_group.rs` tests this example.
    let timeouts = fs::read_to_string(root.join("docs/guide/timeouts.md"))?;
    let example = timeouts.split("```").find(|block| block.contains("fn run_script"));
    let example = example.ok_or("docs/guide/timeouts.md no longer defines `run_script`")?;
    fs::write(out.join("run_script.rs"), example.trim_start_matches("rust"))?;
    Ok(())
}

/// Turns `docs/how-to/import-rows.md` into `docs_how_to_import_rows`.
fn module_name(page: &Path) -> String {
    page.with_extension("").to_string_lossy().to_lowercase().replace(|char: char| !char.is_alphanumeric(), "_")
}

/// Returns the code of each block with tests, and the line of its opening fence.
fn test_blocks(page: &str) -> impl Iterator<Item = (usize, &str)> {
    page.match_indices(TEST_FENCE).map(|(at, _)| {
        let (before, rest) = page.split_at(at + TEST_FENCE.len());
        (before.lines().count(), rest.split("```").next().unwrap_or(rest))
    })
}
