//! Counts the words in 10,000 files, with one workflow step per file, and writes a report.
//!
//! `cargo run --example fan-out` creates the files in the `texts` folder and starts a worker. Kill it at any time, and
//! the next run continues where it left off. Set `TEXTS` to count the files in another folder.
//!
//! `cargo run --example fan-out -- list --task count_folder` shows the progress.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

mod tasks;

use std::fs;
use std::path::Path;

use tasks::count_folder;

const FILES: usize = 10_000;

#[dtq::main]
async fn main() -> anyhow::Result<()> {
    let folder = std::env::var("TEXTS").unwrap_or_else(|_| "texts".to_owned());
    if !Path::new(&folder).exists() {
        write_texts(&folder)?;
    }
    // If an earlier run of this program has started the workflow, this is its handle.
    let counting = count_folder::enqueue(folder).await?;
    println!("counting: {}", counting.id());
    Ok(())
}

fn write_texts(folder: &str) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    (0..FILES).try_for_each(|n| fs::write(format!("{folder}/{n}.txt"), "word ".repeat(n % 10)))
}
