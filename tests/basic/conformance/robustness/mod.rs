//! What all operations must withstand: races, crashes, lost replies, clock changes and extreme input.

mod bounded_steps;
mod clock_changes;
mod crashes;
mod extreme_values;
mod large_tasks;
mod lost_replies;
mod races;
