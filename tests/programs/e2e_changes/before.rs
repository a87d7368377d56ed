//! The tasks of `table.rs` before their changes.

macro_rules! version {
    ($name:ident $before:tt $after:tt) => {
        define_task!($name $before);
    };
}

#[macro_use]
mod commands;
mod table;

fn main() {
    commands::main();
}
