//! Workers within the test's process, on each kind of store.

mod batches;
mod blocking;
mod budget;
mod cancel;
mod counts;
mod declarations;
mod due_times;
mod duplicates;
mod keys;
mod late_starts;
mod lease;
mod life;
mod log_panics;
mod many_queues;
mod metadata;
mod on_failure;
mod once;
mod order;
mod ordered_groups;
mod panics;
mod permanent;
mod progress;
mod queues;
mod redaction;
mod refuse;
mod regressions;
mod retention_size;
mod retry;
mod run;
mod schedules;
#[cfg(feature = "standard")]
mod secrets;
mod stop;
mod threads;
mod timeout;
mod waiting;
