//! Typed requests. One struct defines how a JSON body is parsed, and its schema in the OpenAPI document.
//!
//! Several routes share groups of fields. Serde's `flatten` would accept unknown fields, and could not keep the digits
//! of a payload, so [`request_body!`] combines the groups.

use serde::Deserialize;
use utoipa::ToSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{AdditionalProperties, Object, Schema};

/// Defines a request that has the fields of several structs in one JSON object.
macro_rules! request_body {
    ($visibility:vis struct $name:ident { $($group:ident: $type:ty),+ $(,)? }) => {
        $visibility struct $name {
            $($group: $type),+
        }

        impl $crate::web::api::fields::FromFields for $name {
            fn from_fields(
                fields: &mut $crate::web::api::fields::Fields,
            ) -> Result<Self, $crate::web::errors::HttpError> {
                Ok(Self { $($group: <$type as $crate::web::api::fields::FromFields>::from_fields(fields)?),+ })
            }
        }

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                $crate::web::api::request::merge_objects([$(<$type as utoipa::PartialSchema>::schema()),+])
            }
        }

        impl ToSchema for $name {
            fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
                $(<$type as ToSchema>::schemas(schemas);)+
            }
        }
    };
}
pub(super) use request_body;

/// Returns the schema of an object that has the fields of all `groups`, and no others.
pub(super) fn merge_objects(groups: impl IntoIterator<Item = RefOr<Schema>>) -> RefOr<Schema> {
    let mut merged = Object::new();
    merged.additional_properties = Some(Box::new(AdditionalProperties::FreeForm(false)));
    for group in groups {
        if let RefOr::T(Schema::Object(group)) = group {
            merged.properties.extend(group.properties);
            merged.required.extend(group.required);
        }
    }
    merged.into()
}

/// The reason for a manual action.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Reason {
    /// The reason, for the audit log.
    reason: Option<String>,
}

impl From<Reason> for String {
    fn from(Reason { reason }: Reason) -> Self {
        reason.unwrap_or_default()
    }
}
