//! The fields that describe a call of a task, for a new task and for a schedule.

use std::marker::PhantomData;

use dtq_core::types::schemas::{integer, string};
use dtq_core::types::{MAX_KEY_LEN, Priority, QueueName, check_task_name};
use dtq_runtime::admin::enqueue_by_name::NamedCall;
use dtq_runtime::client::named_options::{NamedOption, OfCall, OfChange, OfSchedule, OptionSet, ValueKind};
use dtq_runtime::client::overrides::Overrides;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, SchemaType, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::fields::{Fields, FromFields, invalid};
use crate::web::Site;
use crate::web::errors::HttpError;

#[derive(Deserialize, ToSchema)]
pub(super) struct CallFields {
    /// The name of the task.
    #[schema(pattern = "^[A-Za-z0-9_][A-Za-z0-9_.:-]*$", max_length = 64)]
    task: String,
    /// The arguments, keyed by name.
    #[schema(value_type = Option<Object>)]
    payload: Option<Box<RawValue>>,
}

impl CallFields {
    pub(super) fn parse(&self, site: &Site, overrides: Overrides) -> Result<NamedCall, HttpError> {
        check_task_name(&self.task).map_err(|error| invalid("task", error))?;
        let payload = self.payload.as_deref().map_or("{}", RawValue::get);
        let limit = site.client.limits().max_payload;
        if payload.len() > limit {
            return Err(HttpError::too_large("the payload", payload.len(), limit).at("payload"));
        }
        Ok(NamedCall { task: self.task.clone(), payload: payload.to_owned(), overrides })
    }
}

/// The options of a call. Missing ones come from the definition of the task.
#[derive(Default)]
pub(super) struct OptionFields<S: OptionSet> {
    pub(super) overrides: Overrides,
    pub(super) given: Vec<&'static NamedOption>,
    set: PhantomData<S>,
}

pub(super) type TaskOptionFields = OptionFields<OfCall>;
pub(super) type ScheduleOptionFields = OptionFields<OfSchedule>;
pub(super) type ChangeOptionFields = OptionFields<OfChange>;

impl<S: OptionSet + Default> FromFields for OptionFields<S> {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        let mut options = Self::default();
        for option in S::all() {
            let Some(value) = fields.take(option.name)? else { continue };
            (option.set)(&mut options.overrides, value).map_err(|error| invalid(option.name, error))?;
            options.given.push(option);
        }
        Ok(options)
    }
}

impl<S: OptionSet> PartialSchema for OptionFields<S> {
    fn schema() -> RefOr<Schema> {
        let add = |object: ObjectBuilder, option: &NamedOption| {
            let nullable =
                OneOfBuilder::new().item(ObjectBuilder::new().schema_type(Type::Null)).item(schema_of(option.kind));
            object.property(option.name, nullable.description(Some(format!("{}.", option.help))))
        };
        S::all().fold(ObjectBuilder::new(), add).into()
    }
}

impl<S: OptionSet> ToSchema for OptionFields<S> {}

fn schema_of(kind: ValueKind) -> RefOr<Schema> {
    match kind {
        ValueKind::Queue => QueueName::schema(),
        ValueKind::Priority => Priority::schema(),
        ValueKind::Count => integer().minimum(Some(1)).maximum(Some(u32::MAX)).into(),
        ValueKind::Attempts => integer()
            .schema_type(SchemaType::from_iter([Type::Integer, Type::String]))
            .minimum(Some(1))
            .maximum(Some(u32::MAX))
            .pattern(Some("^unlimited$"))
            .into(),
        ValueKind::Duration => string().examples(["10m"]).into(),
        ValueKind::Time | ValueKind::Mode => string().into(),
        ValueKind::Boolean | ValueKind::Flag => bool::schema(),
        ValueKind::Key => string().min_length(Some(1)).max_length(Some(MAX_KEY_LEN)).into(),
        ValueKind::Pairs => ObjectBuilder::new().additional_properties(Some(string())).into(),
    }
}
