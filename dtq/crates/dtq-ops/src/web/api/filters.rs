//! The task filter in a query and in a JSON body. Both have the [`FIELDS`] of the filter, with texts as values.

use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::filter::{FIELDS, Field};
use serde_json::Value;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{AdditionalProperties, AnyOfBuilder, ArrayBuilder, ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Required, Schema};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::fields::{Fields, FromFields, invalid};
use crate::web::errors::HttpError;

/// The filter of a listing.
pub(super) struct FilterParams(pub(super) TaskFilter);

impl FromFields for FilterParams {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        let mut filter = TaskFilter::default();
        for field in FIELDS {
            if let Some(value) = fields.take_value(field.name) {
                set(&mut filter, field, &value).map_err(|error| invalid(field.name, error))?;
            }
        }
        Ok(Self(filter))
    }
}

/// Sets a field from a JSON value. `null` is an error, because it would widen the filter without the caller noticing.
fn set(filter: &mut TaskFilter, field: &Field, value: &Value) -> Result<(), String> {
    match value {
        Value::String(text) => (field.set)(filter, text),
        Value::Array(items) if field.is_list && !items.is_empty() && items.iter().all(Value::is_string) => {
            items.iter().try_for_each(|item| set(filter, field, item))
        }
        _ => Err("send a string, or leave out the field".to_owned()),
    }
}

impl IntoParams for FilterParams {
    fn into_params(_location: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let parameter = ParameterBuilder::new;
        FIELDS
            .iter()
            .map(|field| parameter().name(field.name).description(Some(field.help)))
            .map(|parameter| parameter.parameter_in(ParameterIn::Query).required(Required::False))
            .map(|parameter| parameter.schema(Some(text())).build())
            .collect()
    }
}

/// The field `filter` of a bulk action. It must name queues or a task, so that a request without a filter does not
/// affect all tasks.
pub(super) struct FilterField(pub(super) TaskFilter);

impl FromFields for FilterField {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        let FilterParams(filter) = fields.object("filter", FilterParams::from_fields)?;
        if filter.queue.is_empty() && filter.task.is_none() {
            return Err(HttpError::invalid("either `queue` or `task` is required").at("queue").at("filter"));
        }
        Ok(Self(filter))
    }
}

impl PartialSchema for FilterField {
    fn schema() -> RefOr<Schema> {
        let mut filter = ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false)));
        for field in FIELDS {
            let help = Some(field.help);
            filter = if field.is_list {
                let list = ArrayBuilder::new().items(text()).min_items(Some(1));
                filter.property(field.name, AnyOfBuilder::new().item(text()).item(list).description(help))
            } else {
                filter.property(field.name, text().description(help))
            };
        }
        let filter = filter.build();
        let requiring = |name| ObjectBuilder::from(filter.clone()).required(name);
        let filter = AnyOfBuilder::new().item(requiring("queue")).item(requiring("task"));
        ObjectBuilder::new().property("filter", filter).required("filter").into()
    }
}

impl ToSchema for FilterField {}

fn text() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

/// Restricts a filter to dead letters.
pub(super) fn for_dead_letters(filter: TaskFilter) -> Result<TaskFilter, HttpError> {
    filter.for_dead_letters().map_err(|error| invalid("status", error))
}
