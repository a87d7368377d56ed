//! Requeuing workflows.

mod force;
mod repeated_steps;
