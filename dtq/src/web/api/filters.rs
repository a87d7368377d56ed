//! The task filter in a query and in a JSON body. Both have the [`FIELDS`] of the filter, with texts as values.

use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{AdditionalProperties, ObjectBuilder, Type};
use utoipa::openapi::{RefOr, Required, Schema};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::fields::{Fields, invalid, missing};
use super::request::FromFields;
use crate::admin::TaskFilter;
use crate::admin::filter::FIELDS;
use crate::web::errors::HttpError;

/// The filter of a listing.
pub(super) struct FilterParams(pub(super) TaskFilter);

impl FromFields for FilterParams {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        let mut filter = TaskFilter::default();
        for field in FIELDS {
            fields.parse(field.name, |text| (field.set)(&mut filter, text))?;
        }
        Ok(Self(filter))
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

/// The field `filter` of a bulk action. It must name queues, so that a request without a filter does not affect all tasks.
pub(super) struct FilterField(pub(super) TaskFilter);

impl FromFields for FilterField {
    fn from_fields(fields: &mut Fields) -> Result<Self, HttpError> {
        let FilterParams(filter) = fields.object("filter", FilterParams::from_fields)?;
        if filter.queue.is_empty() {
            return Err(missing("queue").at("filter"));
        }
        Ok(Self(filter))
    }
}

impl PartialSchema for FilterField {
    fn schema() -> RefOr<Schema> {
        let mut filter = ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false)));
        for field in FIELDS {
            filter = filter.property(field.name, text().description(Some(field.help)));
        }
        ObjectBuilder::new().property("filter", filter.required("queue")).required("filter").into()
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
