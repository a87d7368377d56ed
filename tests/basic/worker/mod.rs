//! Workers within the test's process, on each kind of store.

mod batches;
mod budget;
mod cancel;
mod counts;
mod due_times;
mod duplicates;
mod keys;
mod late_starts;
mod lease;
mod life;
mod log_panics;
mod once;
mod order;
mod panics;
mod permanent;
mod progress;
mod queues;
mod refuse;
mod regressions;
mod retry;
mod run;
mod schedules;
mod stop;
mod threads;
mod timeout;
mod waiting;
