//! Registrations: tasks as a program registers them.

use std::any::TypeId;

use super::signature::Signature;
use crate::context::shared_state::StateType;
use crate::handler;
use crate::handler::{ExecutionCall, HandlerFuture, batch};
use crate::task::definition::{Task, TaskDef};
use crate::task::erased::{self, Decoder};
use crate::task::implementation::Implementation;
use crate::workflow;
use crate::workflow::function::EntryPoint;
use crate::workflow::runtime::Runtime;
use crate::workflow::{Forecast, HistoryExport, ReplayError};

/// A registered task. The linker collects registrations, and an app can add some.
#[derive(Debug, Clone, Copy)]
pub struct Registration {
    /// The name, the options and the location.
    pub def: TaskDef,
    /// The types of shared state that it takes.
    pub state: &'static [StateType],
    /// The function that runs an attempt.
    pub handler: fn(ExecutionCall) -> HandlerFuture,
    /// The function of a workflow, for replays outside of an attempt.
    pub(crate) workflow: Option<EntryPoint>,
    pub(crate) decode: Decoder,
    /// Returns the id of the implementation's type.
    pub identity: fn() -> TypeId,
    /// Returns the id of the task's type.
    pub(crate) task_identity: fn() -> TypeId,
    /// Returns the id of the result type.
    pub(crate) result_type: fn() -> TypeId,
}

impl Registration {
    /// Returns the registration of a task.
    pub const fn of<T: Implementation>() -> Self {
        Self {
            def: T::DEFINITION,
            state: T::STATE,
            // The function that is not selected is not compiled.
            handler: match T::DEFINITION {
                TaskDef { workflow: true, .. } => workflow::attempt::run::<T>,
                TaskDef { batch: Some(_), .. } => batch::run::<T>,
                TaskDef { blocking: true, .. } => handler::run_blocking::<T>,
                _ => handler::run::<T>,
            },
            workflow: if T::DEFINITION.workflow { Some(handler::decode_and_call::<T>) } else { None },
            decode: erased::decode_boxed::<T::Task>,
            identity: TypeId::of::<T>,
            task_identity: TypeId::of::<T::Task>,
            result_type: TypeId::of::<<T::Task as Task>::Output>,
        }
    }

    /// Returns true unless the result type is `()`.
    pub fn has_result(&self) -> bool {
        (self.result_type)() != TypeId::of::<()>()
    }

    /// Returns the definition and the argument types.
    pub const fn signature(&self) -> Signature {
        Signature { def: self.def, decode: self.decode }
    }

    /// Replays a history with the function of this task. Writes nothing.
    pub async fn replay(&self, history: HistoryExport, runtime: &Runtime) -> Result<Forecast, ReplayError> {
        let name = self.def.name;
        let Some(entry_point) = self.workflow else {
            let message = format!(
                "`{name}` is no longer a workflow: keep it as a workflow until all its instances have finished"
            );
            return Err(ReplayError { message });
        };
        history.replay(name, entry_point, runtime).await
    }
}
