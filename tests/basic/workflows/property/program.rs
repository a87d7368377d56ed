//! Random workflow programs, their edits, and the task that interprets them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq::prelude::*;
use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// The deployed program of each case. An edit replaces it.
pub(super) static DEPLOYED: Mutex<BTreeMap<u64, Node>> = Mutex::new(BTreeMap::new());

/// The error of a workflow that received the result of another call.
pub(super) const WRONG_RESULT: &str = "wrong result";

/// A part of a program. The id stays the same across edits.
#[derive(Debug, Clone)]
pub(super) struct Node {
    id: u32,
    kind: Kind,
    children: Vec<Node>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Step,
    Signal,
    /// Waits for this many minutes.
    Timer(u32),
    Sequence,
    Join,
    Select,
    Loop,
    /// Runs its second child if the first fails.
    Handled,
    /// Runs its second child if the workflow is cancelled during the first.
    Compensated,
    Child,
    Patched,
}

/// Creates nodes with new ids.
pub(super) struct Generator {
    pub(super) rng: Rng,
    pub(super) ids: u32,
}

impl Generator {
    fn node(&mut self, kind: Kind, children: Vec<Node>) -> Node {
        self.ids += 1;
        Node { id: self.ids, kind, children }
    }

    /// Returns a duration that no other timer has, so that no race depends on milliseconds.
    fn timer(&mut self) -> Kind {
        self.ids += 1;
        Kind::Timer(self.ids * 10)
    }

    pub(super) fn program(&mut self, depth: u32) -> Node {
        let (kind, children) = match self.rng.u32(if depth == 0 { 0..4 } else { 3..13 }) {
            0 => (Kind::Signal, 0),
            1 => (self.timer(), 0),
            2 | 3 => (Kind::Step, 0),
            4 | 5 => (Kind::Sequence, 2),
            6 => (Kind::Join, 2),
            7 | 8 => (Kind::Select, 2),
            9 => (Kind::Loop, 1),
            10 => (Kind::Handled, 2),
            11 => (Kind::Compensated, 2),
            _ => (Kind::Child, 1),
        };
        let children = (0..children).map(|_| self.program(depth - 1)).collect();
        self.node(kind, children)
    }

    /// Changes a random node. Returns false if the change may block running workflows.
    pub(super) fn edit(&mut self, node: &mut Node) -> bool {
        if !node.children.is_empty() && self.rng.u32(..4) > 0 {
            let child = self.rng.usize(..node.children.len());
            return self.edit(&mut node.children[child]);
        }
        if let Kind::Timer(_) = node.kind {
            node.kind = self.timer();
            return true;
        }

        let step = self.node(Kind::Step, Vec::new());
        let (replacement, is_safe) = match self.rng.u32(..4) {
            0 => (step, false),
            1 => (self.node(Kind::Sequence, vec![step, node.clone()]), false),
            _ => {
                let patched = self.node(Kind::Patched, vec![step]);
                (self.node(Kind::Sequence, vec![patched, node.clone()]), true)
            }
        };
        *node = replacement;
        is_safe
    }
}

impl Node {
    fn find(&self, id: u32) -> Option<&Self> {
        if self.id == id { Some(self) } else { self.children.iter().find_map(|child| child.find(id)) }
    }
}

/// A step that the test itself claims and settles. Its result is its label.
#[dtq::task(queue = "driven", max_attempts = 1)]
pub(super) async fn driven_step(label: String) -> String {
    label
}

/// Runs the deployed program of a case, or the part of it that a `Child` node contains. `rounds` names the iterations of the
/// loops around it.
#[dtq::task]
pub(super) async fn interpret(flow: &Flow, case: u64, child: Option<u32>, rounds: String) -> Result<(), TaskError> {
    let program = DEPLOYED.lock().unwrap()[&case].clone();
    let node = match child {
        Some(id) => &program.find(id).ok_or("the node was removed")?.children[0],
        None => &program,
    };
    Ok(Interpreter { flow, case }.run(node, rounds).await?)
}

#[derive(Clone, Copy)]
struct Interpreter<'a> {
    flow: &'a Flow,
    case: u64,
}

impl<'a> Interpreter<'a> {
    /// Labels are `<node><rounds>`, and for the step that reports a decision `<node><rounds>=<decision>`.
    async fn step(self, label: String) -> Result<(), String> {
        let result = self.flow.run(driven_step::enqueue(label.clone())).await.map_err(|error| error.to_string())?;
        assert_eq!(result, label, "{WRONG_RESULT}");
        Ok(())
    }

    fn run(self, node: &'a Node, rounds: String) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let Self { flow, case } = self;
            let label = format!("{}{rounds}", node.id);
            let child = |index: usize| self.run(&node.children[index], rounds.clone());
            match node.kind {
                Kind::Step => self.step(label).await,
                // Replay cannot distinguish equal waits in the branches of a `select!`, so each has its own name.
                Kind::Signal => {
                    let value = flow.signal(Signal::<u32>::dynamic(node.id.to_string())).await;
                    self.step(format!("{label}=signal {value}")).await
                }
                Kind::Timer(minutes) => {
                    flow.sleep(Duration::from_secs(u64::from(minutes) * 60)).await;
                    Ok(())
                }
                Kind::Sequence => {
                    child(0).await?;
                    child(1).await
                }
                Kind::Join => {
                    let (one, other) = tokio::join!(child(0), child(1));
                    one.and(other)
                }
                Kind::Select => {
                    let winner = tokio::select! {
                        one = child(0) => one.map(|()| "left")?,
                        other = child(1) => other.map(|()| "right")?,
                    };
                    self.step(format!("{label}={winner}")).await
                }
                Kind::Loop => {
                    self.run(&node.children[0], format!("{rounds}.a")).await?;
                    self.run(&node.children[0], format!("{rounds}.b")).await
                }
                Kind::Handled => match child(0).await {
                    Ok(()) => self.step(format!("{label}=succeeded")).await,
                    Err(_) => self.step(format!("{label}=failed")).await.and(child(1).await),
                },
                Kind::Compensated => tokio::select! {
                    done = child(0) => done,
                    () = flow.cancelled() => child(1).await,
                },
                Kind::Child => {
                    let call = interpret::enqueue(case, Some(node.id), rounds.clone());
                    flow.run(call).await.map_err(|error| error.to_string())
                }
                Kind::Patched if flow.patched(&node.id.to_string()) => child(0).await,
                Kind::Patched => Ok(()),
            }
        }
        .boxed()
    }
}
