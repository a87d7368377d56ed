//! The tasks of all crates of a program, collected by the linker.
//!
//! By default each task registers itself when the program is loaded, before `main` (`inventory`). With the feature
//! `linkme` the linker collects the tasks in one slice, and no code runs before `main`. Cargo enables the feature for
//! the whole program if one crate enables it.

use super::registration::Registration;
use super::signature::Signature;
use crate::environment::linked::collect;
use crate::task::definition::TaskDef;
use crate::task::shared_options::QueueDef;

collect! {
    /// All linked tasks of the program.
    TASKS: [Registration], pub(crate) fn tasks
}

collect! {
    /// All linked declarations of the program.
    DECLARATIONS: [Signature], pub(crate) fn declarations
}

collect! {
    /// All queues that the program declares.
    QUEUES: [QueueDef], pub(crate) fn queues
}

/// Returns the definitions of all tasks and declarations, as they are in the attributes.
pub(crate) fn definitions() -> impl Iterator<Item = TaskDef> {
    tasks().map(|task| task.def).chain(declarations().map(|declared| declared.def))
}

/// Registers an item, such as a task or a queue, in its slice.
#[cfg(not(feature = "linkme"))]
#[doc(hidden)]
#[macro_export]
macro_rules! register {
    ($(#[$attribute:meta])* $slice:ident: $registration:ident<$type:ident>) => {
        $(#[$attribute])*
        const _: () = {
            $crate::__private::inventory::submit!($crate::__private::$registration::of::<$type>());
        };
    };
    ($slice:ident: $type:ident = $constant:ident) => {
        $crate::__private::inventory::submit!($constant);
    };
}

/// Registers an item, such as a task or a queue, in its slice.
#[cfg(feature = "linkme")]
#[doc(hidden)]
#[macro_export]
macro_rules! register {
    ($(#[$attribute:meta])* $slice:ident: $registration:ident<$type:ident>) => {
        $(#[$attribute])*
        const _: () = {
            #[$crate::__private::linkme::distributed_slice($crate::__private::$slice)]
            #[linkme(crate = $crate::__private::linkme)]
            static ITEM: $crate::__private::$registration = $crate::__private::$registration::of::<$type>();
        };
    };
    ($slice:ident: $type:ident = $constant:ident) => {
        const _: () = {
            #[$crate::__private::linkme::distributed_slice($crate::__private::$slice)]
            #[linkme(crate = $crate::__private::linkme)]
            static ITEM: $crate::__private::$type = $constant;
        };
    };
}
