//! The default actor of a client, which the audit log names.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use crate::environment::variable;

static DEFAULT: LazyLock<Arc<str>> = LazyLock::new(|| {
    let named = variable("DTQ_ACTOR").and_then(|name| name.into_string().ok()).filter(|name| !name.is_empty());
    let program =
        || Path::new(&std::env::args_os().next()?).file_stem().map(|name| name.to_string_lossy().into_owned());
    named.or_else(program).unwrap_or_else(|| "unknown".into()).into()
});

/// Returns the value of `DTQ_ACTOR`, or the program's name when the variable is not set.
pub(super) fn default() -> Arc<str> {
    DEFAULT.clone()
}
