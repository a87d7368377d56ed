//! The OpenAPI schemas that cannot be derived.

use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{AnyOfBuilder, KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::{PartialSchema, ToSchema};

use super::{
    ErrorKind, Fraction, MissedRunPolicy, OverlapPolicy, Priority, QueueName, RawJson, SeriesSpan, Status, TaskId,
    Timestamp,
};

/// Defines the schemas of types that implement `Serialize` by hand.
macro_rules! schemas {
    ($($type:ty => $schema:expr),+ $(,)?) => {$(
        #[doc(hidden)]
        impl PartialSchema for $type {
            fn schema() -> RefOr<Schema> {
                $schema.into()
            }
        }

        #[doc(hidden)]
        impl ToSchema for $type {}
    )+};
}

schemas! {
    ErrorKind => string().description(Some("The kind of an error.")).examples(["timeout"]),
    MissedRunPolicy => one_of(MissedRunPolicy::ALL.map(MissedRunPolicy::as_str)),
    OverlapPolicy => one_of(OverlapPolicy::ALL.map(OverlapPolicy::as_str)),
    Priority => integer().maximum(Some(9)).description(Some("From 0 (lowest) to 9 (highest).")),
    QueueName => string().pattern(Some("^[A-Za-z0-9][A-Za-z0-9_.-]*$")).max_length(Some(64)).examples(["default"]),
    RawJson => any_value(),
    Fraction => ObjectBuilder::new().schema_type(Type::Number).minimum(Some(0)).maximum(Some(1)),
    SeriesSpan => one_of(SeriesSpan::ALL.iter().map(|span| span.as_str())),
    Status => one_of(Status::ALL.map(Status::as_str)),
    TaskId => string().examples(["default:5-1796025140123-7"]),
    Timestamp => string().format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime))),
}

/// Returns the schema of a string.
pub fn string() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

/// Returns the schema of an integer that is not negative.
pub fn integer() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(0))
}

/// Returns the schema of a string with one of these values.
pub fn one_of<'a>(names: impl IntoIterator<Item = &'a str>) -> ObjectBuilder {
    string().enum_values(Some(names))
}

/// Excludes `null`, because the schema of an `Option` is a `oneOf`, whose alternatives must not overlap.
fn any_value() -> Schema {
    let types = [Type::Object, Type::Array, Type::String, Type::Number, Type::Boolean];
    let any = types.into_iter().fold(AnyOfBuilder::new(), |any, kind| any.item(ObjectBuilder::new().schema_type(kind)));
    Schema::AnyOf(any.description(Some("Any JSON value.")).build())
}
