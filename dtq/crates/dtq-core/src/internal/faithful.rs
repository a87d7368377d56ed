//! Serializes a value so that equal values have equal JSON, and a reader gets the same value back.
//!
//! `serde_json` writes NaN, the infinities and `Some(None)` as `null` without an error, so those are refused. The items
//! of a `HashSet` are sorted, because keys, repeated calls and replays compare arguments.

use std::fmt::Display;

use serde::ser::{self, Error as _, Serialize, Serializer};

const SOME_NULL: &str = "`Some` of a value that is written as `null`, such as `Some(None)` or `Some(())`, would be \
     decoded as `None`: use an enum, or give the field a `serialize_with` function that writes the `null` itself";

/// A value that is serialized by these rules. It also wraps the serializer and its parts, to reach nested values.
#[derive(Debug)]
pub struct Faithful<T> {
    inner: T,
    /// True directly inside a `Some`.
    is_in_some: bool,
}

impl<T> Faithful<T> {
    /// Wraps a reference to a value.
    pub fn new(inner: T) -> Self {
        Self { inner, is_in_some: false }
    }
}

impl<T: Serialize + ?Sized> Serialize for Faithful<&T> {
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(Faithful { inner, is_in_some: self.is_in_some })
    }
}

/// Methods for values that contain no others. `$refusal` returns why one cannot be written.
macro_rules! simple {
    (|$this:ident| $($name:ident($($value:ident: $type:ty),*) $(unless $refusal:expr)?;)+) => {
        $(fn $name($this, $($value: $type),*) -> Result<S::Ok, S::Error> {
            $($refusal.map_or(Ok(()), |message| Err(S::Error::custom(message)))?;)?
            $this.inner.$name($($value),*)
        })+
    };
}

/// Methods that begin a sequence, a map or a struct.
macro_rules! compound {
    ($($name:ident($($value:ident: $type:ty),+) -> $part:ident;)+) => {
        $(type $part = Faithful<S::$part>;

        fn $name(self, $($value: $type),+) -> Result<Self::$part, S::Error> {
            self.inner.$name($($value),+).map(Faithful::new)
        })+
    };
}

type Name = &'static str;

impl<S: Serializer> Serializer for Faithful<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    simple! { |self|
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_f32(value: f32) unless not_finite(value.into());
        serialize_f64(value: f64) unless not_finite(value);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none() unless self.is_in_some.then_some(SOME_NULL);
        serialize_unit() unless self.is_in_some.then_some(SOME_NULL);
        serialize_unit_struct(name: Name) unless self.is_in_some.then_some(SOME_NULL);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    compound! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.serialize_some(&Faithful { inner: value, is_in_some: true })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.serialize_newtype_struct(name, &Faithful { inner: value, is_in_some: self.is_in_some })
    }

    fn serialize_newtype_variant<T>(self, name: Name, index: u32, variant: Name, value: &T) -> Result<S::Ok, S::Error>
    where
        T: Serialize + ?Sized,
    {
        self.inner.serialize_newtype_variant(name, index, variant, &Faithful::new(value))
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.collect_str(value)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let mut seq = self.serialize_seq(None)?;
        let mut write = |item: &I::Item| ser::SerializeSeq::serialize_element(&mut seq, item);
        // Serde has no sets, so only the name of the collection's type reveals one.
        if std::any::type_name::<I>().split('<').next().is_some_and(|path| path.ends_with("::HashSet")) {
            let items = Vec::from_iter(items);
            // An item that cannot be serialized fails again when it is written.
            let texts = items.iter().map(|item| serde_json::to_vec(&Faithful::new(item)).unwrap_or_default());
            sorted_positions(texts.collect()).try_for_each(|position| write(&items[position]))?;
        } else {
            items.into_iter().try_for_each(|item| write(&item))?;
        }
        ser::SerializeSeq::end(seq)
    }
}

fn not_finite(number: f64) -> Option<String> {
    (!number.is_finite()).then(|| format!("{number} cannot be represented in JSON"))
}

/// Not generic, so that the sorting is compiled once.
fn sorted_positions(texts: Vec<Vec<u8>>) -> std::vec::IntoIter<usize> {
    let mut positions = Vec::from_iter(0..texts.len());
    positions.sort_unstable_by_key(|&position| &texts[position]);
    positions.into_iter()
}

/// Implements serde's traits for the parts of compound values.
macro_rules! parts {
    ($($trait:ident $method:ident($($key:ident: $type:ty)?) $({ $other:item })?;)+) => {
        $(impl<S: ser::$trait> ser::$trait for Faithful<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $($other)?

            fn $method<T: Serialize + ?Sized>(&mut self, $($key: $type,)? value: &T) -> Result<(), S::Error> {
                self.inner.$method($($key,)? &Faithful::new(value))
            }

            fn end(self) -> Result<S::Ok, S::Error> {
                self.inner.end()
            }
        })+
    };
}

parts! {
    SerializeSeq serialize_element();
    SerializeTuple serialize_element();
    SerializeTupleStruct serialize_field();
    SerializeTupleVariant serialize_field();
    SerializeStruct serialize_field(key: Name);
    SerializeStructVariant serialize_field(key: Name);
    SerializeMap serialize_value() {
        // `serde_json` never writes a key as `null`: it returns an error instead.
        fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), S::Error> {
            self.inner.serialize_key(key)
        }
    };
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, HashSet};

    use super::*;

    fn written<T: Serialize>(value: T) -> Result<String, String> {
        serde_json::to_string(&Faithful::new(&value)).map_err(|error| error.to_string())
    }

    #[test]
    fn what_json_cannot_hold_is_found_wherever_it_is() {
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let expected = Err(format!("{number} cannot be represented in JSON"));
            assert_eq!(written(number), expected);
            assert_eq!(written(Some(number)), expected);
            assert_eq!(written(vec![(1, 2.0), (3, number)]), expected);
            assert_eq!(written(BTreeMap::from([("a", Some([number]))])), expected);
            assert_eq!(written(Err::<(), _>(number)), expected);
        }
        assert!(written(f32::NAN).is_err());
    }

    #[test]
    fn a_some_that_would_become_none_is_found() {
        let null = Box::new(serde_json::Value::Null);
        let errors =
            [written(Some(None::<u8>)), written([Some(())]), written(Some(null)), written(HashSet::from([Some(())]))];
        assert_eq!(errors, [(); 4].map(|()| Err(SOME_NULL.to_owned())));
    }

    #[test]
    fn other_values_are_written_as_serde_json_writes_them() {
        let raw = serde_json::value::RawValue::from_string("[1, null]".to_owned()).unwrap();
        let options = (Some(Some(1)), Some([()]), Some(Ok::<(), u8>(())), Some("null"), None::<f64>, ());
        let numbers = (f64::MAX, -0.0, 1e-320, f32::MIN, u128::MAX);
        let value = (options, numbers, raw, vec![3, 1], Vec::<u8>::new(), BTreeMap::from([(2, 'b')]));
        assert_eq!(written(&value).unwrap(), serde_json::to_string(&value).unwrap());
    }

    #[test]
    fn equal_sets_have_equal_text_at_any_depth() {
        let names = || (0..50).map(|number| format!("name {number}"));
        assert_eq!(written([Some(HashSet::<_>::from_iter(names()))]), written([Some(BTreeSet::from_iter(names()))]));
    }
}
