//! Counts the words of 10,000 files with one step for each file, and writes a report.
//!
//! `cargo run --example fan-out` makes the files in the folder `texts` and starts a worker. Kill it at any time: the next one
//! continues. `TEXTS=folder` counts the files of another folder.
//!
//! `cargo run --example fan-out -- list --task count_folder` shows how far it is.

#![allow(clippy::print_stdout, reason = "a program for a terminal")]

mod tasks;

use std::fs;
use std::path::Path;

use dtq::prelude::*;
use tasks::count_folder;

const FILES: usize = 10_000;

#[dtq::main]
async fn main() -> anyhow::Result<()> {
    let folder = std::env::var("TEXTS").unwrap_or_else(|_| "texts".to_owned());
    if !Path::new(&folder).exists() {
        write_texts(&folder)?;
    }
    match count_folder::enqueue(folder).await {
        Ok(counting) => println!("counting: {}", counting.id()),
        // Another start of this program began it.
        Err(EnqueueError::InProgress { id, .. }) => println!("counting continues: {id}"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

fn write_texts(folder: &str) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    (0..FILES).try_for_each(|n| fs::write(format!("{folder}/{n}.txt"), "word ".repeat(n % 10)))
}
