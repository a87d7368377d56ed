//! Operator actions and their audit log. `cancel`, `requeue` and `dead_letters` have the other actions.

mod audit;
mod change;
mod run_now;
