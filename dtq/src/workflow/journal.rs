//! What workers write to a history, and the state that the entries of a history add up to.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::mem::take;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::commands::{Command, Invocation};
use super::errors::{StepError, Stop};
use crate::store::{History, HistoryCursor, HistoryEntry, StepEnd};
use crate::types::{Status, TaskId, Timestamp};

/// The number of a command. A workflow never uses one twice, not even after it has continued as new.
pub(super) type Number = u32;

/// The position of an entry in the history.
pub(super) type Position = usize;

/// The content of a [`HistoryEntry::Worker`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    /// The first entry of a history that has replaced another one.
    Begin {
        next_number: Number,
        first_after_requeue: Number,
        round: u32,
    },
    Progress(Progress),
    /// Carries out a requeue.
    Reopen(Reopening),
}

/// Returns the number of the first command in a history. Lower numbers belong to the histories that it has replaced.
pub(crate) fn first_number(history: &History) -> Number {
    let first = history.entries.iter().find_map(|(_, entry)| match entry {
        HistoryEntry::Worker(entry) => Some(serde_json::from_str(entry.get())),
        _ => None,
    });
    if let Some(Ok(Entry::Begin { next_number, .. })) = first { next_number } else { 0 }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) turns: Vec<Turn>,
    /// Commands whose tasks are now enqueued up to a count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) enqueued: Vec<(Number, u32)>,
    /// Signals that the function could not decode. They stay unread, because another version may be able to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) mistyped: Vec<Position>,
}

impl Progress {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.enqueued.is_empty() && self.mistyped.is_empty()
    }
}

/// One result that the function received, and what it did then.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Turn {
    /// The time in milliseconds.
    pub(super) at: i64,
    /// `None` for the start of the function. A later turn without a result extends the turn before it: a newer version of the
    /// function issued more commands there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) received: Option<Received>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) commands: Vec<Recorded>,
    /// The commands whose futures it dropped. A replay does not compare them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped: Vec<Number>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Received {
    pub(super) command: Number,
    /// For a wait for a signal: the signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) signal: Option<Position>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Recorded {
    pub(super) number: Number,
    pub(super) command: Command,
    /// The file and the line.
    pub(super) source: String,
    /// Zero, or the first number of the extension that added the command to its turn.
    #[serde(skip)]
    pub(super) extension: Number,
}

/// How a requeue changes the history.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Reopening {
    /// The turns that are removed, by their positions among the turns.
    pub(super) turns: BTreeSet<usize>,
    /// The commands of other turns that are removed.
    pub(super) commands: BTreeSet<Number>,
    /// The steps whose unsuccessful tasks run again, with their possibly corrected arguments.
    pub(super) steps: BTreeMap<Number, Invocation>,
    /// The timers that start again.
    pub(super) timers: BTreeSet<Number>,
}

/// What is stored about the tasks of a step or of a detached call.
#[derive(Debug, Clone)]
pub(super) struct Tasks {
    /// The number that the store knows. It differs from that of the command once the step is reopened.
    pub(super) number: Number,
    pub(super) count: u32,
    /// The tasks before this position are enqueued.
    pub(super) enqueued: u32,
    pub(super) ends: BTreeMap<u32, StepEnd>,
    /// The position and the time of the latest end.
    pub(super) last_end: (Position, Timestamp),
    /// The failed tasks from before a requeue.
    pub(super) previous: HashMap<u32, TaskId>,
}

impl Tasks {
    pub(super) fn is_complete(&self) -> bool {
        self.ends.len() >= self.count as usize
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.is_complete() && self.ends.values().all(|end| end.status == Status::Succeeded)
    }

    /// Returns true if the store has unfinished tasks of this step.
    pub(super) fn is_running(&self) -> bool {
        self.ends.range(..self.enqueued).count() < self.enqueued as usize
    }

    /// Returns the result or the error of each task. A task that has not ended was never enqueued, because the workflow was
    /// cancelled.
    pub(super) fn results<'a>(&'a self, task: &'a str) -> impl Iterator<Item = Result<&'a RawValue, StepError>> {
        (0..self.count).map(move |part| match self.ends.get(&part) {
            Some(end) => result_of(task, end),
            None => {
                Err(StepError { task: task.to_owned(), id: None, status: Status::Cancelled, message: String::new() })
            }
        })
    }

    fn reopen(&mut self, number: Number) {
        let (succeeded, failed) =
            take(&mut self.ends).into_iter().partition(|(_, end)| end.status == Status::Succeeded);
        self.ends = succeeded;
        let own = |(part, end): (u32, StepEnd)| Some((part, end.task.filter(|_| !end.shared)?));
        self.previous.extend(BTreeMap::into_iter(failed).filter_map(own));
        self.number = number;
        self.enqueued = 0;
    }
}

/// Returns the result or the error of one task.
pub(super) fn result_of<'a>(task: &str, end: &'a StepEnd) -> Result<&'a RawValue, StepError> {
    if end.status == Status::Succeeded {
        return Ok(&end.value);
    }
    let message = serde_json::from_str(end.value.get()).unwrap_or_default();
    Err(StepError { task: task.to_owned(), id: end.task.clone(), status: end.status, message })
}

#[derive(Debug, Clone)]
pub(super) struct ReceivedSignal {
    pub(super) at: Timestamp,
    pub(super) name: String,
    pub(super) value: Box<RawValue>,
    /// True once a worker has reported that it cannot decode the value.
    pub(super) is_mistyped: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Cancellation {
    pub(super) at: Timestamp,
    pub(super) reason: String,
    pub(super) force: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requeue {
    Reopen,
    Restart,
}

/// The state of a history. An execution removes what it has consumed, so that the state does not grow with the history.
#[derive(Debug, Clone, Default)]
pub(super) struct Journal {
    pub(super) cursor: HistoryCursor,
    /// The time and the counters of the latest read, see [`History`]. `writes` includes the writes since.
    pub(super) now: Timestamp,
    pub(super) writes: u64,
    pub(super) wakes: u64,
    signal_count: u64,
    /// The size of all results and signals so far, in bytes.
    pub(super) value_bytes: usize,

    pub(super) turns: VecDeque<Turn>,
    pub(super) tasks: HashMap<Number, Tasks>,
    pub(super) signals: BTreeMap<Position, ReceivedSignal>,
    /// The steps that have become complete since the execution last looked.
    pub(super) completed: Vec<Number>,
    /// The request since the latest requeue.
    pub(super) cancellation: Option<Cancellation>,
    pub(super) earlier_cancellations: Vec<Cancellation>,
    /// A requeue that no worker has carried out yet.
    pub(super) requeue: Option<Requeue>,
    pub(super) requeued_at: Vec<Timestamp>,

    pub(super) next_number: Number,
    pub(super) first_after_requeue: Number,
    /// How often the workflow has continued as new.
    pub(super) round: u32,
    /// The commands of reopened steps, by the numbers that the store knows.
    reopened: HashMap<Number, Number>,
    /// The entries that this journal has written, and not read back yet.
    unconfirmed: VecDeque<Box<RawValue>>,
}

impl Journal {
    /// Returns the state of a whole history.
    pub(super) fn new(history: History) -> Result<Self, Stop> {
        let mut journal = Self::default();
        journal.read(history, |_| true).map_err(|error| {
            Stop::Blocked(format!(
                "its history cannot be read; it is damaged, or a newer version of dtq wrote it: {error}"
            ))
        })?;
        Ok(journal)
    }

    /// Adds the entries that follow the cursor. Returns false if they change what an execution has already consumed, or if the
    /// store has lost entries. The journal must then be discarded.
    pub(super) fn catch_up(&mut self, history: History) -> bool {
        let only_appends = |entry: &Entry| match entry {
            Entry::Progress(progress) => progress.turns.iter().all(|turn| turn.received.is_some()),
            Entry::Begin { .. } | Entry::Reopen(_) => false,
        };
        history.start() == self.cursor.position
            && self.read(history, only_appends).unwrap_or(false)
            && self.unconfirmed.is_empty()
            && self.requeue.is_none()
    }

    /// Returns false at the first entry of another worker that is not accepted.
    fn read(&mut self, history: History, accepts: impl Fn(&Entry) -> bool) -> serde_json::Result<bool> {
        let start = history.start();
        let History { entries, end, now, writes, wakes, signals } = history;
        for (position, (at, entry)) in (start..).zip(entries) {
            let HistoryEntry::Worker(json) = entry else {
                self.apply_message(position, at, entry);
                continue;
            };
            match self.unconfirmed.pop_front() {
                Some(own) if own.get() == json.get() => {}
                Some(_) => return Ok(false),
                None => match serde_json::from_str(json.get())? {
                    entry if accepts(&entry) => self.apply(at, entry),
                    _ => return Ok(false),
                },
            }
        }

        self.cursor = end;
        self.now = now;
        self.writes = writes;
        self.wakes = wakes;
        self.signal_count = signals;
        Ok(true)
    }

    fn apply_message(&mut self, position: Position, at: Timestamp, entry: HistoryEntry) {
        match entry {
            HistoryEntry::Step(end) => {
                let command = self.reopened.get(&end.number).copied().unwrap_or(end.number);
                let Some(tasks) = self.tasks.get_mut(&command).filter(|tasks| tasks.number == end.number) else {
                    return;
                };
                self.value_bytes += end.value.get().len();
                tasks.ends.entry(end.part.unwrap_or(0)).or_insert(end);
                tasks.last_end = (position, at);
                self.completed.extend(tasks.is_complete().then_some(command));
            }
            HistoryEntry::Signal { name, value } => {
                self.value_bytes += value.get().len();
                self.signals.insert(position, ReceivedSignal { at, name, value, is_mistyped: false });
            }
            HistoryEntry::Cancel { reason, force } => self.cancellation = Some(Cancellation { at, reason, force }),
            HistoryEntry::Requeue { restart } => {
                self.earlier_cancellations.extend(self.cancellation.take());
                self.requeue = Some(if restart { Requeue::Restart } else { Requeue::Reopen });
                self.requeued_at.push(at);
            }
            HistoryEntry::Worker(_) => {}
        }
    }

    fn apply(&mut self, at: Timestamp, entry: Entry) {
        match entry {
            Entry::Begin { next_number, first_after_requeue, round } => {
                self.next_number = next_number;
                self.first_after_requeue = first_after_requeue;
                self.round = round;
            }
            Entry::Progress(Progress { turns, enqueued, mistyped }) => {
                turns.into_iter().for_each(|turn| self.add_turn(turn));
                for (number, count) in enqueued {
                    self.tasks.entry(number).and_modify(|tasks| tasks.enqueued = count);
                }
                for position in mistyped {
                    self.signals.entry(position).and_modify(|signal| signal.is_mistyped = true);
                }
            }
            Entry::Reopen(reopening) => self.reopen(at, reopening),
        }
    }

    fn add_turn(&mut self, mut turn: Turn) {
        turn.commands.iter().for_each(|recorded| self.add_command(recorded));
        match self.turns.back_mut() {
            Some(last) if turn.received.is_none() => {
                let extension = turn.commands.first().map_or(0, |first| first.number);
                last.commands.extend(turn.commands.drain(..).map(|recorded| Recorded { extension, ..recorded }));
            }
            _ => self.turns.push_back(turn),
        }
    }

    /// Uses up the number of a command, and starts to track its tasks.
    pub(super) fn add_command(&mut self, &Recorded { number, ref command, .. }: &Recorded) {
        self.next_number = self.next_number.max(number.saturating_add(1));
        let Some(invocation) = command.invocation() else { return };
        let tasks = Tasks {
            number,
            count: invocation.count(),
            enqueued: 0,
            ends: BTreeMap::new(),
            last_end: Default::default(),
            previous: HashMap::new(),
        };
        self.tasks.insert(number, tasks);
    }

    fn reopen(&mut self, at: Timestamp, Reopening { turns, commands, steps, timers }: Reopening) {
        self.requeue = None;
        self.first_after_requeue = self.next_number;
        let kept = take(&mut self.turns).into_iter().enumerate().filter(|(index, _)| !turns.contains(index));
        self.turns = kept.map(|(_, turn)| turn).collect();

        for turn in &mut self.turns {
            turn.commands.retain(|recorded| !commands.contains(&recorded.number));
            turn.dropped.retain(|number| !steps.contains_key(number) && !timers.contains(number));
            for Recorded { number, command, .. } in &mut turn.commands {
                match (command, steps.get(number)) {
                    (Command::Step(invocation), Some(corrected)) => invocation.clone_from(corrected),
                    (Command::Timer(timer), _) if timers.contains(number) => timer.start(at),
                    _ => {}
                }
            }
        }
        for &command in steps.keys() {
            let number = self.next_number;
            self.next_number = number.saturating_add(1);
            self.reopened.insert(number, command);
            self.tasks.entry(command).and_modify(|tasks| tasks.reopen(number));
        }
    }

    /// Encodes an entry that the caller is about to write, and returns it with the number of earlier writes. A later read skips
    /// the entry: an execution has already applied its own progress, and other entries are followed by a new journal.
    pub(super) fn prepare_write(&mut self, entry: &Entry) -> Result<(Box<RawValue>, u64), Stop> {
        let json =
            to_raw_value(entry).map_err(|error| Stop::Blocked(format!("its history cannot be encoded: {error}")))?;
        self.unconfirmed.push_back(json.clone());
        self.writes += 1;
        Ok((json, self.writes - 1))
    }

    fn received_signals(&self) -> BTreeSet<Position> {
        self.turns.iter().filter_map(|turn| turn.received?.signal).collect()
    }

    /// Returns the signals that no turn has received.
    pub(super) fn unread_signals(&self) -> impl Iterator<Item = &ReceivedSignal> {
        let received = self.received_signals();
        self.signals.iter().filter(move |(position, _)| !received.contains(position)).map(|(_, signal)| signal)
    }

    /// Returns how many of all signals to the workflow are not unread.
    pub(super) fn handled_signals(&self) -> u64 {
        self.signal_count.saturating_sub(self.unread_signals().count() as u64)
    }

    /// Returns the entries that a new history takes over: the unread signals and a requested cancellation.
    pub(super) fn carried_over(&self) -> Vec<(Timestamp, HistoryEntry)> {
        let signals = self.unread_signals().cloned();
        let signals = signals.map(|ReceivedSignal { at, name, value, .. }| (at, HistoryEntry::Signal { name, value }));
        let cancellation = self.cancellation.clone();
        let cancellation =
            cancellation.map(|Cancellation { at, reason, force }| (at, HistoryEntry::Cancel { reason, force }));
        signals.chain(cancellation).collect()
    }

    /// Removes the signals that the function could not decode, and returns their names.
    pub(super) fn remove_mistyped_signals(&mut self) -> Vec<String> {
        let received = self.received_signals();
        let is_removed =
            |position: &Position, signal: &ReceivedSignal| signal.is_mistyped && !received.contains(position);
        let (removed, kept): (BTreeMap<_, _>, _) =
            take(&mut self.signals).into_iter().partition(|(position, signal)| is_removed(position, signal));
        self.signals = kept;
        removed.into_values().map(|signal| signal.name).collect()
    }

    /// Returns true if the function may still compensate: it has waited for its cancellation, or a step may succeed or has
    /// succeeded without its knowledge.
    pub(super) fn may_compensate(&self) -> bool {
        let received = self.turns.iter().filter_map(|turn| Some(turn.received?.command));
        let closed: BTreeSet<_> =
            received.chain(self.turns.iter().flat_map(|turn| turn.dropped.iter().copied())).collect();
        let may_succeed =
            |tasks: &Tasks| tasks.is_running() || tasks.ends.values().any(|end| end.status == Status::Succeeded);
        self.commands().any(|Recorded { number, command, .. }| match command {
            Command::Cancellation => true,
            Command::Step(_) => !closed.contains(number) && self.tasks.get(number).is_some_and(may_succeed),
            _ => false,
        })
    }

    /// Returns true if the function has received its cancellation.
    pub(super) fn has_received_cancellation(&self) -> bool {
        let waits = self.commands().filter(|recorded| recorded.command == Command::Cancellation);
        let waits: BTreeSet<_> = waits.map(|wait| wait.number).collect();
        self.turns.iter().filter_map(|turn| turn.received).any(|received| waits.contains(&received.command))
    }

    /// Returns the recorded commands of the turns that are not consumed.
    pub(super) fn commands(&self) -> impl Iterator<Item = &Recorded> {
        self.turns.iter().flat_map(|turn| &turn.commands)
    }
}
