//! Values that cross the store: they arrive exactly, and equal ones compare as equal.

mod equality;
mod round_trips;
mod sample;
