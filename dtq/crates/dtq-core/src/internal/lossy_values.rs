//! Detects values that `serde_json` writes as `null` without an error, and that a reader would get back as other
//! values: NaN, the infinities, and `Some` of a value that is `null` itself, such as `Some(None)`.
//!
//! In the arguments that form a key, it also detects a `HashSet`, whose order would make equal calls differ.

use std::fmt::{self, Display};

use serde::ser::{self, Error as _, Serialize};

/// Checks that `value`, which was encoded as `json`, contains no such value. The check is cheap when the JSON contains
/// no `null`, and in a key no array.
///
/// # Errors
/// Returns an error when the value contains such a value.
pub fn check<T: Serialize + ?Sized>(value: &T, json: &[u8], is_key: bool) -> Result<(), serde_json::Error> {
    let may_have_set = is_key && json.contains(&b'[');
    // Searching a `str` is faster than searching bytes. JSON that is not valid UTF-8 comes from another serializer, so
    // the value is checked.
    if !may_have_set && std::str::from_utf8(json).is_ok_and(|json| !json.contains("null")) {
        return Ok(());
    }
    match value.serialize(Walk { is_key }) {
        Err(Stop::NotFinite(number)) => {
            Err(serde_json::Error::custom(format!("{number} cannot be represented in JSON")))
        }
        Err(Stop::SomeNull) => Err(serde_json::Error::custom(SOME_NULL)),
        Err(Stop::HashSet) => Err(serde_json::Error::custom(HASH_SET)),
        // `serde_json` would have reported any other error before.
        _ => Ok(()),
    }
}

const SOME_NULL: &str = "`Some` of a value that is written as `null`, such as `Some(None)` or `Some(())`, would be \
     decoded as `None`: use an enum, or give the field a `serialize_with` function that writes the `null` itself";

const HASH_SET: &str = "equal `HashSet`s have different orders, so their keys would differ: use a `BTreeSet`";

/// Why a check stopped early.
#[derive(Debug)]
enum Stop {
    NotFinite(f64),
    SomeNull,
    HashSet,
    Other,
}

impl Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the check stopped")
    }
}

impl std::error::Error for Stop {}

impl ser::Error for Stop {
    fn custom<T: Display>(_: T) -> Self {
        Self::Other
    }
}

/// A serializer that writes nothing and checks every value.
#[derive(Clone, Copy)]
struct Walk {
    is_key: bool,
}

/// How a value is written.
#[derive(PartialEq, Eq)]
enum Written {
    Null,
    Other,
}

type Seen = Result<Written, Stop>;

/// Functions for simple values that JSON always represents.
macro_rules! passes {
    ($written:expr; $($name:ident($($type:ty),*)),+) => {
        $(fn $name(self, $(_: $type),*) -> Seen {
            Ok($written)
        })+
    };
}

/// Functions for values that contain others.
macro_rules! enters {
    ($($name:ident($($type:ty),+)),+) => {
        $(fn $name(self, $(_: $type),+) -> Result<Self, Stop> {
            Ok(self)
        })+
    };
}

impl ser::Serializer for Walk {
    type Ok = Written;
    type Error = Stop;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    passes!(Written::Null; serialize_none(), serialize_unit(), serialize_unit_struct(&'static str));

    passes!(
        Written::Other;
        serialize_bool(bool),
        serialize_i8(i8),
        serialize_i16(i16),
        serialize_i32(i32),
        serialize_i64(i64),
        serialize_i128(i128),
        serialize_u8(u8),
        serialize_u16(u16),
        serialize_u32(u32),
        serialize_u64(u64),
        serialize_u128(u128),
        serialize_char(char),
        serialize_str(&str),
        serialize_bytes(&[u8]),
        serialize_unit_variant(&'static str, u32, &'static str)
    );

    enters!(
        serialize_seq(Option<usize>),
        serialize_map(Option<usize>),
        serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize),
        serialize_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    );

    // Serde has no sets, so only the name of the collection's type reveals one.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Seen {
        if self.is_key && std::any::type_name::<I>().starts_with("&std::collections::hash::set::HashSet<") {
            return Err(Stop::HashSet);
        }
        for item in items {
            item.serialize(self)?;
        }
        Ok(Written::Other)
    }

    fn serialize_f32(self, number: f32) -> Seen {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Seen {
        if number.is_finite() { Ok(Written::Other) } else { Err(Stop::NotFinite(number)) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Seen {
        if value.serialize(self)? == Written::Null { Err(Stop::SomeNull) } else { Ok(Written::Other) }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Seen {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Seen {
        value.serialize(self).map(|_| Written::Other)
    }
}

/// Implements serde's traits for sequences and structs, by checking each element or field.
macro_rules! walks {
    ($($trait:ident $method:ident($($key:ty)?)),+) => {
        $(impl ser::$trait for Walk {
            type Ok = Written;
            type Error = Stop;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), Stop> {
                value.serialize(*self).map(drop)
            }

            fn end(self) -> Seen {
                Ok(Written::Other)
            }
        })+
    };
}

walks!(
    SerializeSeq serialize_element(), SerializeTuple serialize_element(), SerializeTupleStruct serialize_field(),
    SerializeTupleVariant serialize_field(), SerializeStruct serialize_field(&'static str),
    SerializeStructVariant serialize_field(&'static str)
);

impl ser::SerializeMap for Walk {
    type Ok = Written;
    type Error = Stop;

    // `serde_json` never writes a key as `null`: it returns an error instead.
    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Result<(), Stop> {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Stop> {
        value.serialize(*self).map(drop)
    }

    fn end(self) -> Seen {
        Ok(Written::Other)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn checked<T: Serialize>(value: T) -> Result<(), String> {
        check(&value, &serde_json::to_vec(&value).unwrap(), false).map_err(|error| error.to_string())
    }

    #[test]
    fn what_json_cannot_hold_is_found_wherever_it_is() {
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let expected = Err(format!("{number} cannot be represented in JSON"));
            assert_eq!(checked(number), expected);
            assert_eq!(checked(Some(number)), expected);
            assert_eq!(checked(vec![(1, 2.0), (3, number)]), expected);
            assert_eq!(checked(BTreeMap::from([("a", Some([number]))])), expected);
            assert_eq!(checked(Err::<(), _>(number)), expected);
        }
        assert!(checked(f32::NAN).is_err());
    }

    #[test]
    fn a_some_that_would_become_none_is_found() {
        let errors = [checked(Some(None::<u8>)), checked([Some(())]), checked(Some(Box::new(serde_json::Value::Null)))];
        assert_eq!(errors, [(); 3].map(|()| Err(SOME_NULL.to_owned())));
    }

    #[test]
    fn nothing_else_is() {
        assert_eq!(checked((Some(Some(1)), Some([()]), Some(Ok::<(), u8>(())), Some("null"))), Ok(()));
        assert_eq!(checked((f64::MAX, -0.0, 1e-320, f32::MIN)), Ok(()));
        assert_eq!(checked((None::<f64>, (), "null", vec![Some(1.5), None])), Ok(()));
    }
}
