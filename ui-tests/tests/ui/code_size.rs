//! Counts the functions that one more task adds to a debug build of the user's crate.

use std::fs;

use dtq_tests::{stdout_of, temp_dir};

use crate::compiler::compile;

/// A use of a task, in which `NAME` stands for its name.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    source: &'static str,
    /// About a tenth above the count, which differs a little between compilers.
    max_functions: usize,
}

pub(crate) const CASES: [Case; 5] = [
    Case {
        name: "async_function",
        source: "#[dtq::task] async fn NAME(text: String) -> String { text }",
        max_functions: 30,
    },
    Case { name: "plain_function", source: "#[dtq::task] fn NAME(text: String) -> String { text }", max_functions: 27 },
    Case {
        name: "enqueue_and_result",
        source: "#[dtq::task] async fn NAME(text: String) -> String { text }
                 pub fn call_NAME() -> Work { \
                     Box::pin(async { Ok(NAME::enqueue(String::new()).await?.result(WAIT).await?.len()) }) \
                 }",
        max_functions: 39,
    },
    Case {
        name: "enqueue_many",
        source: "#[dtq::task] async fn NAME(text: String) -> String { text }
                 pub fn call_NAME() -> Work { \
                     Box::pin(async { Ok(NAME::enqueue_many([String::new()]).await?.len()) }) \
                 }",
        max_functions: 54,
    },
    Case {
        name: "workflow_step",
        source: "#[dtq::task] async fn NAME(text: String) -> String { text }
                 pub fn call_NAME(flow: &dtq::Flow) { drop(flow.run(NAME::enqueue(String::new()))) }",
        max_functions: 40,
    },
];

const PRELUDE: &str = "type Work = std::pin::Pin<Box<dyn Future<Output = Result<usize, dtq::TaskError>>>>;
                       const WAIT: std::time::Duration = std::time::Duration::MAX;";

impl Case {
    pub(crate) fn check(&self) {
        let added = self.functions(&["first", "second"]) - self.functions(&["first"]);
        assert!(
            (1..=self.max_functions).contains(&added),
            "a task adds {added} functions, and the limit is {}: see dtq/crates/dtq-runtime/src/task/erased.rs",
            self.max_functions
        );
    }

    /// Returns the number of functions in the LLVM IR of a crate with these tasks.
    fn functions(&self, names: &[&str]) -> usize {
        let folder = temp_dir();
        let file = folder.path().join("case.rs");
        let tasks: String = names.iter().map(|name| self.source.replace("NAME", name)).collect();
        fs::write(&file, format!("{PRELUDE}{tasks}")).unwrap();
        stdout_of(compile(&file, folder.path()).args(["--crate-type=lib", "--emit=llvm-ir", "-Awarnings"]));
        fs::read_to_string(file.with_extension("ll")).unwrap().matches("\ndefine ").count()
    }
}
