//! The tasks of all crates of a program, collected by the linker.
//!
//! By default each task registers itself when the program is loaded, before `main` (`inventory`). With the feature
//! `linkme` the linker collects the tasks in one slice, and no code runs before `main`. Cargo enables the feature for
//! the whole program if one crate enables it.

use super::registration::Registration;
use super::signature::Signature;
use crate::task::definition::TaskDef;
use crate::task::shared_options::QueueDef;

#[cfg(not(feature = "linkme"))]
inventory::collect!(Registration);

/// All linked tasks of the program.
#[cfg(feature = "linkme")]
#[linkme::distributed_slice]
pub static TASKS: [Registration];

#[cfg(not(feature = "linkme"))]
inventory::collect!(Signature);

/// All linked declarations of the program.
#[cfg(feature = "linkme")]
#[linkme::distributed_slice]
pub static DECLARATIONS: [Signature];

#[cfg(not(feature = "linkme"))]
inventory::collect!(QueueDef);

/// All queues that the program declares.
#[cfg(feature = "linkme")]
#[linkme::distributed_slice]
pub static QUEUES: [QueueDef];

pub(crate) fn queues() -> impl Iterator<Item = &'static QueueDef> {
    #[cfg(not(feature = "linkme"))]
    return inventory::iter::<QueueDef>();
    #[cfg(feature = "linkme")]
    QUEUES.iter()
}

pub(crate) fn declarations() -> impl Iterator<Item = &'static Signature> {
    #[cfg(not(feature = "linkme"))]
    return inventory::iter::<Signature>();
    #[cfg(feature = "linkme")]
    DECLARATIONS.iter()
}

pub(crate) fn tasks() -> impl Iterator<Item = Registration> {
    #[cfg(not(feature = "linkme"))]
    return inventory::iter::<Registration>().copied();
    #[cfg(feature = "linkme")]
    TASKS.iter().copied()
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
