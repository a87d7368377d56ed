//! The tasks of `table.rs` after their changes.

macro_rules! version {
    ($name:ident $before:tt $after:tt) => {
        define_task!($name $after);
    };
}

#[macro_use]
mod commands;
mod table;

fn main() {
    commands::main();
}
