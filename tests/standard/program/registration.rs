//! Tasks that are registered by hand, and the log line with the tasks of a worker.

use dtq_tests::{Program, run};

const ONLY: [(&str, &str); 1] = [("E2E_ONLY_REGISTERED", "1")];

fn command(arguments: &[&str]) -> std::process::Command {
    Program::command_of(env!("CARGO_BIN_EXE_e2e_by_hand"), arguments)
}

async fn start_line(mut command: std::process::Command) -> String {
    let program = Program::start(&mut command);
    program.logs("worker started", 1).await;
    program.lines("worker started").remove(0)
}

#[tokio::test]
async fn a_worker_reports_the_names_of_its_tasks_when_it_starts() {
    let line = start_line(command(&[])).await;
    assert!(line.contains("tasks=\"by_hand, left_aside\""), "found twice is once: {line}");
    let mut only = command(&[]);
    only.envs(ONLY);
    let line = start_line(only).await;
    assert!(line.contains("tasks=\"by_hand\""), "what was linked is left aside: {line}");
}

#[test]
fn tasks_lists_what_set_up_registers() {
    let names = |arguments: &[&str]| {
        let ended = run(command(arguments).envs(ONLY));
        assert_eq!(ended.code, Some(0), "{ended:?}");
        let names = ended.out.lines().skip(1).filter_map(|line| line.split_whitespace().next());
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(names(&["tasks", "--set-up"]), ["by_hand"]);
    assert_eq!(names(&["tasks"]), ["by_hand", "left_aside"], "without set-up it knows what was linked");
}

#[tokio::test]
async fn a_worker_that_waits_for_its_set_up_says_so() {
    let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_by_hand"), &[]);
    let program = Program::start(command.env("E2E_SET_UP_WAITS", "1"));
    program.logs("the worker starts when it returns", 1).await;
}
