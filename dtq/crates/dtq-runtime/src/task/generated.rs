//! Sets the private fields of a [`TaskDef`] for generated code. These are not trait methods, because constants call
//! them.

use std::panic::Location;

use super::definition::TaskDef;

/// Records the names, the written type and the presence of a default for each argument.
pub const fn argument_types(def: &mut TaskDef, types: &'static [(&'static [&'static str], &'static str, bool)]) {
    def.argument_types = types;
}

/// Records the types of the arguments and of the result.
#[cfg(feature = "test-util")]
pub const fn stored_types(def: &mut TaskDef, types: &'static [crate::hooks::probe::StoredType]) {
    def.stored_types = types;
}

/// Records which arguments contain secrets.
pub const fn secret_arguments(def: &mut TaskDef, names: &'static [&'static str]) {
    def.secret_arguments = names;
}

/// Marks a task without a body.
pub const fn mark_declaration(def: &mut TaskDef) {
    def.is_declaration = true;
}

/// The definition of a task without a body.
#[derive(Debug)]
pub struct Declared(pub TaskDef);

impl Declared {
    /// Returns the definition for an implementation at the caller's location.
    #[track_caller]
    pub const fn implemented(self, blocking: bool, workflow: bool) -> TaskDef {
        TaskDef { blocking, workflow, is_declaration: false, location: Location::caller(), ..self.0 }
    }
}
