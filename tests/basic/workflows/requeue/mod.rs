//! Requeuing workflows.

mod confirmations;
mod repeated_steps;
