//! Shared state, which set-up adds and handlers take with `#[state]`.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// The type of a `#[state]` parameter.
#[derive(Clone, Copy)]
pub struct StateType {
    name: fn() -> &'static str,
    is_in: fn(&States) -> bool,
}

impl StateType {
    /// Creates the entry for `T`.
    pub const fn of<T: ?Sized + Send + Sync + 'static>() -> Self {
        Self { name: std::any::type_name::<T>, is_in: |states| states.get::<T>().is_some() }
    }

    /// Returns the type's name.
    pub fn name(&self) -> &'static str {
        (self.name)()
    }
}

impl fmt::Debug for StateType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Shared state: one value of each type.
#[derive(Default, Clone)]
pub(crate) struct States {
    /// An `Arc<T>` for each type `T`. Unlike `T` itself, it can be the target of a downcast even if `T` is not sized.
    values: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    /// The name of a type whose value was replaced. Only a test may do that.
    pub(crate) replaced: Option<&'static str>,
}

impl States {
    pub(crate) fn put<T: Send + Sync + 'static>(&mut self, value: T) {
        if self.values.insert(TypeId::of::<T>(), Arc::new(Arc::new(value))).is_some() {
            self.replaced = Some(std::any::type_name::<T>());
        }
    }

    /// Returns the value that was added as a `T`, an `Arc<T>` or a `Box<T>`, in this order.
    pub(crate) fn get<T: ?Sized + Send + Sync + 'static>(&self) -> Option<&T> {
        let in_arc = || self.exactly::<Arc<T>>().map(Arc::as_ref);
        let in_box = || self.exactly::<Box<T>>().map(Box::as_ref);
        self.exactly::<T>().or_else(in_arc).or_else(in_box)
    }

    fn exactly<T: ?Sized + 'static>(&self) -> Option<&T> {
        self.values.get(&TypeId::of::<T>())?.downcast_ref::<Arc<T>>().map(Arc::as_ref)
    }

    pub(crate) fn contains(&self, state: &StateType) -> bool {
        (state.is_in)(self)
    }
}

impl fmt::Debug for States {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "States({})", self.values.len())
    }
}
