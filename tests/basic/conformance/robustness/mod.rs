//! What all operations must withstand: races, crashes, lost replies, clock steps and extreme input.

mod bounded_steps;
mod clock_steps;
mod crashes;
mod extreme_values;
mod lost_replies;
mod races;
