//! Decides whether one version can read the values that another one has stored.
//!
//! The *writer* is the version that has stored a value, and the *reader* the one that decodes it. In an upgrade, the
//! new version reads. In a rollback, the previous one does.

use std::collections::HashSet;

use super::format::{Container, Field, Fields, IfMissing, JSON, OR, Shapes, Type, Variants, field, integer_range};

/// How the reader of a value differs from its writer.
#[derive(Debug)]
pub(super) enum Difference<'a> {
    /// The reader rejects some values of the written type.
    OtherType { written: &'a Type, read: &'a Type },
    /// The types differ, and the rules of one are unknown.
    Incomparable { written: &'a Type, read: &'a Type },
    /// Only the writer has this name of a variant.
    UnknownVariant(&'a str),
    /// A variant has gained or lost its content.
    OtherVariantContent,
    /// A variant has other names, so it may be written differently.
    OtherVariantNames,
    /// Only the reader has the field.
    MissingField(&'a Field),
    /// Only the writer has the field.
    ExtraField { is_denied: bool },
    /// Only the writer has the field, and only the reader has a similar one. `is_silent` is true if the reader's field
    /// has a default, so that decoding succeeds.
    ReplacedField { written: &'a str, read: &'a str, is_silent: bool },
    /// The reader takes the field for an alias of this one, which is written too.
    MergedField(&'a str),
    /// An enum has the name of its variant in another place.
    OtherTag,
    /// The reader knows the field by an alias.
    RenamedField,
    /// Only the writer accepts the field under this name.
    LostAlias(&'a str),
    /// Only the writer accepts a value without the field.
    LostDefault,
}

pub(super) struct Comparison<'a> {
    writer: &'a Shapes,
    reader: &'a Shapes,
    /// The pairs of containers that were compared, which ends the recursion.
    visited: HashSet<(&'a str, &'a str)>,
    /// Each difference with its path, such as `order.items[].price`.
    pub(super) differences: Vec<(String, Difference<'a>)>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(writer: &'a Shapes, reader: &'a Shapes) -> Self {
        Self { writer, reader, visited: HashSet::new(), differences: Vec::new() }
    }

    fn add(&mut self, path: &str, difference: Difference<'a>) {
        self.differences.push((path.to_owned(), difference));
    }

    /// Compares two types. The first matching rule applies, and an empty arm means that the reader accepts every value.
    pub(super) fn types(&mut self, path: &str, written: &'a Type, read: &'a Type) {
        match (written, read) {
            (Type::Option(written), Type::Option(read)) | (Type::Secret(written), Type::Secret(read)) => {
                self.types(path, written, read);
            }
            (Type::Scalar(name), Type::Option(_)) if name == "()" => {}
            (_, Type::Option(read) | Type::Secret(read)) => self.types(path, written, read),

            (_, Type::Scalar(read)) if read == JSON && !matches!(written, Type::Secret(_)) => {}
            (Type::Opaque(_), _) if written == read => {}
            (Type::Validated(one, written), Type::Validated(other, read)) if has_same_rules(one, other) => {
                self.types(path, written, read);
            }
            (Type::Opaque(_), _) | (_, Type::Opaque(_)) | (Type::Validated(..), Type::Validated(..)) => {
                self.add(path, Difference::Incomparable { written, read });
            }
            (Type::Validated(_, written), _) => self.types(path, written, read),
            (Type::Scalar(written), Type::Scalar(read)) if is_widened(written, read) => {}

            (Type::Vec(written), Type::Vec(read)) => self.types(&format!("{path}[]"), written, read),
            (Type::Tuple(items), Type::Vec(read)) => {
                items.iter().for_each(|item| self.types(&format!("{path}[]"), item, read));
            }
            (Type::Tuple(written), Type::Tuple(read)) if written.len() == read.len() => {
                for (index, (written, read)) in written.iter().zip(read).enumerate() {
                    self.types(&format!("{path}.{index}"), written, read);
                }
            }
            (Type::Map(written_key, written), Type::Map(read_key, read)) => {
                // JSON stores every key as a string.
                if !is_string(read_key) {
                    self.types(&format!("{path}[key]"), written_key, read_key);
                }
                self.types(&format!("{path}[]"), written, read);
            }

            (Type::FailedTask(written), Type::FailedTask(read)) if self.is_same_task(written, read) => {}
            (Type::Container(name), _) if is_string(read) && self.is_written_as_string(name) => {}
            (Type::Container(written_name), Type::Container(read_name)) => {
                if self.visited.insert((written_name, read_name)) && !self.containers(path, written_name, read_name) {
                    self.add(path, Difference::OtherType { written, read });
                }
            }
            _ => self.add(path, Difference::OtherType { written, read }),
        }
    }

    /// Compares two structs or two enums. Returns false, and compares nothing, for any other pair.
    fn containers(&mut self, path: &str, written: &str, read: &str) -> bool {
        match (self.writer.types.get(written), self.reader.types.get(read)) {
            (
                Some(Container::Struct { fields: written, .. }),
                Some(Container::Struct { fields: read, deny_unknown_fields }),
            ) => {
                self.fields(&format!("{path}."), written, read, *deny_unknown_fields);
            }
            (
                Some(Container::Enum { tag: written_tag, variants: written }),
                Some(Container::Enum { tag, variants: read }),
            ) => {
                if written_tag == tag {
                    self.variants(path, written, read);
                } else {
                    self.add(path, Difference::OtherTag);
                }
            }
            _ => return false,
        }
        true
    }

    /// Compares the arguments of a task. A worker ignores arguments that it does not know.
    pub(super) fn arguments(&mut self, written: &'a Fields, read: &'a Fields) {
        let denies_unknown = false;
        self.fields("", written, read, denies_unknown);
    }

    /// Pairs each written field with the reader's field of that name or alias. Without one, a similar field that only
    /// the reader has is taken for its replacement.
    fn fields(&mut self, prefix: &str, written: &'a Fields, read: &'a Fields, denies_unknown: bool) {
        let is_written =
            |name: &String, own: &Field| own.aliases.iter().chain([name]).any(|name| written.contains_key(name));
        let mut missing: Vec<_> = read.iter().filter(|(name, own)| !is_written(name, own)).collect();

        for (name, own) in written {
            let path = format!("{prefix}{name}");
            if let Some((read_name, counterpart)) = field(read, name) {
                if read_name != name {
                    let is_merged = written.contains_key(read_name);
                    self.add(
                        &path,
                        if is_merged { Difference::MergedField(read_name) } else { Difference::RenamedField },
                    );
                }
                for alias in own.aliases.iter().filter(|alias| field(read, alias).is_none()) {
                    self.add(&path, Difference::LostAlias(alias));
                }
                // A field that is no longer an `Option` also loses its default, but `types` reports that change.
                let was_option =
                    matches!(own.r#type, Type::Option(_)) && !matches!(counterpart.r#type, Type::Option(_));
                let has_lost_default =
                    own.if_missing == IfMissing::Default && counterpart.if_missing == IfMissing::Error;
                if has_lost_default && !was_option {
                    self.add(&path, Difference::LostDefault);
                }
                self.types(&path, &own.r#type, &counterpart.r#type);
            } else if let Some(index) = missing
                .iter()
                .position(|(name, other)| own.aliases.contains(name) || self.is_similar(&own.r#type, &other.r#type))
            {
                let (read, other) = missing.remove(index);
                self.add(
                    &path,
                    Difference::ReplacedField { written: name, read, is_silent: other.if_missing != IfMissing::Error },
                );
            } else {
                self.add(&path, Difference::ExtraField { is_denied: denies_unknown });
            }
        }
        for (name, own) in missing {
            self.add(&format!("{prefix}{name}"), Difference::MissingField(own));
        }
    }

    fn variants(&mut self, path: &str, written: &'a Variants, read: &'a Variants) {
        for (names, content) in written {
            for name in names.split(OR) {
                let Some((read_names, counterpart)) =
                    read.iter().find(|(names, _)| names.split(OR).any(|own| own == name))
                else {
                    self.add(path, Difference::UnknownVariant(name));
                    continue;
                };
                let path = format!("{path}.{name}");
                if read_names != names {
                    self.add(&path, Difference::OtherVariantNames);
                }
                match (content, counterpart) {
                    (Some(written), Some(read)) => self.types(&path, written, read),
                    (None, None) => {}
                    _ => self.add(&path, Difference::OtherVariantContent),
                }
            }
        }
    }

    /// Returns true if an alias could connect two fields with these types.
    fn is_similar(&self, written: &'a Type, read: &'a Type) -> bool {
        let mut trial = Self { visited: self.visited.clone(), ..Self::new(self.writer, self.reader) };
        trial.types("", written, read);
        written == read || trial.differences.is_empty()
    }

    fn is_same_task(&self, written: &str, read: &str) -> bool {
        let resolves = |snapshot: &Shapes, alias, name| snapshot.task(alias).is_some_and(|(own, _)| own == name);
        written == read || resolves(self.reader, written, read) || resolves(self.writer, read, written)
    }

    /// Returns true for an enum that has only unit variants. A tagged enum never matches, because
    /// `buffered.rs` records content for each of its variants.
    fn is_written_as_string(&self, name: &str) -> bool {
        let Some(Container::Enum { variants, .. }) = self.writer.types.get(name) else { return false };
        variants.values().all(Option::is_none)
    }
}

/// Compares two texts of the form `name@fingerprint`. A type in a buffer has no name.
fn has_same_rules(one: &str, other: &str) -> bool {
    let is_unnamed_copy = |copy: &str, named: &str| copy.starts_with('@') && named.ends_with(copy);
    one == other || is_unnamed_copy(one, other) || is_unnamed_copy(other, one)
}

fn is_string(r#type: &Type) -> bool {
    matches!(r#type, Type::Scalar(name) if name == "String")
}

/// Returns true if one scalar has every value of another.
fn is_widened(written: &str, read: &str) -> bool {
    // A float has every integer that fits into its sign and its mantissa.
    let integers = match read {
        "f32" => integer_range("i25"),
        "f64" => integer_range("i54"),
        _ => integer_range(read),
    };
    match (integer_range(written), integers) {
        (Some(written), Some((least, greatest))) => least <= written.0 && written.1 <= greatest,
        _ => written == read || matches!((written, read), ("f32", "f64") | ("char", "String")),
    }
}
