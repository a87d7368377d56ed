//! The contents of a snapshot file.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Shapes {
    pub(super) tasks: BTreeMap<String, TaskShape>,
    /// The structs and enums that the tasks use. Their names are not stored with a task, so they may change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) types: BTreeMap<String, Container>,
}

impl Shapes {
    /// Finds a task by its name or an alias.
    pub(super) fn task(&self, name: &str) -> Option<(&String, &TaskShape)> {
        self.tasks.iter().find(|(own, task)| *own == name || task.aliases.iter().any(|alias| alias == name))
    }

    pub(super) fn has_queue(&self, queue: &str) -> bool {
        self.tasks.values().any(|task| task.queue == queue)
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct TaskShape {
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) aliases: Vec<String>,
    pub(super) queue: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) workflow: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) ordered: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) keys: BTreeMap<KeyKind, Key>,
    pub(super) arguments: Fields,
    pub(super) result: Type,
}

impl TaskShape {
    /// Returns true if its calls wait for each other, or replace each other.
    pub(super) fn has_key_or_order(&self) -> bool {
        self.ordered || self.keys.keys().any(|kind| *kind != KeyKind::Group)
    }
}

/// Keys of different kinds never match in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeyKind {
    IdempotencyKey,
    UniqueMerging,
    UniqueSkipping,
    Group,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IdempotencyKey => "idempotency key",
            Self::UniqueMerging | Self::UniqueSkipping => "unique key",
            Self::Group => "group",
        })
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Key {
    pub(super) template: String,
    /// Arguments as JSON, each with its key. They reveal a change of `Display` or `Serialize`, which no shape shows.
    pub(super) examples: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Container {
    Struct {
        fields: Fields,
        #[serde(default, skip_serializing_if = "is_default")]
        deny_unknown_fields: bool,
    },
    Enum {
        /// The field with the name of the variant, if the enum has a `tag`.
        #[serde(default, skip_serializing_if = "is_default")]
        tag: Option<String>,
        variants: Variants,
    },
}

impl Container {
    /// Returns the names and aliases of a struct's fields.
    pub(super) fn field_names(&self) -> Vec<String> {
        let Self::Struct { fields, .. } = self else { return Vec::new() };
        fields.iter().flat_map(|(name, field)| field.aliases.iter().chain([name])).cloned().collect()
    }
}

/// The content of each variant. `Deserialize` does not tell a name from an alias, so the key has them all, joined by
/// [`OR`].
pub(super) type Variants = BTreeMap<String, Option<Type>>;

pub(super) const OR: &str = " | ";

/// The arguments of a task or the fields of a struct, by the names that are written.
pub(super) type Fields = BTreeMap<String, Field>;

/// Finds a field by its name or an alias.
pub(super) fn field<'a>(fields: &'a Fields, name: &str) -> Option<(&'a String, &'a Field)> {
    fields.iter().find(|(own, field)| *own == name || field.aliases.iter().any(|alias| alias == name))
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "WrittenField", into = "WrittenField")]
pub(super) struct Field {
    pub(super) r#type: Type,
    pub(super) aliases: Vec<String>,
    pub(super) if_missing: IfMissing,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum IfMissing {
    Error,
    Default,
}

impl IfMissing {
    pub(super) fn without_attribute(r#type: &Type) -> Self {
        if matches!(r#type, Type::Option(_)) { Self::Default } else { Self::Error }
    }
}

/// A field without attributes takes one line in the file.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum WrittenField {
    Short(Type),
    Long {
        r#type: Type,
        #[serde(default, skip_serializing_if = "is_default")]
        aliases: Vec<String>,
        if_missing: IfMissing,
    },
}

impl From<Field> for WrittenField {
    fn from(Field { r#type, aliases, if_missing }: Field) -> Self {
        if aliases.is_empty() && if_missing == IfMissing::without_attribute(&r#type) {
            Self::Short(r#type)
        } else {
            Self::Long { r#type, aliases, if_missing }
        }
    }
}

impl From<WrittenField> for Field {
    fn from(field: WrittenField) -> Self {
        match field {
            WrittenField::Short(r#type) => {
                Self { if_missing: IfMissing::without_attribute(&r#type), r#type, aliases: Vec::new() }
            }
            WrittenField::Long { r#type, aliases, if_missing } => Self { r#type, aliases, if_missing },
        }
    }
}

/// The shape of a value. The file has it in the syntax of Rust, such as `Vec<Option<u64>>`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) enum Type {
    /// See [`is_scalar`].
    Scalar(String),
    /// A type that accepts only some values of a scalar or a list, such as a UUID. The text is `name@fingerprint`.
    Validated(String, Box<Type>),
    Option(Box<Type>),
    Vec(Box<Type>),
    Tuple(Vec<Type>),
    Map(Box<Type>, Box<Type>),
    Secret(Box<Type>),
    /// The failure of the task with this name.
    FailedTask(String),
    /// A key of [`Shapes::types`].
    Container(String),
    /// A type whose shape is unknown, with the same text.
    Opaque(String),
}

/// The scalar that stands for `serde_json::Value`.
pub(super) const JSON: &str = "Json";

pub(super) fn is_scalar(name: &str) -> bool {
    integer_range(name).is_some() || ["f32", "f64", "bool", "char", "String", "()", JSON].contains(&name)
}

/// Returns the least and the greatest value of an integer type.
pub(super) fn integer_range(name: &str) -> Option<(i128, u128)> {
    let (sign, bits) = name.split_at_checked(1)?;
    let bits: u32 = bits.parse().ok()?;
    if !(8..=128).contains(&bits) {
        return None;
    }
    let unused_bits = 128 - bits;
    match sign {
        "u" => Some((0, u128::MAX >> unused_bits)),
        "i" => Some((i128::MIN >> unused_bits, u128::MAX >> unused_bits >> 1)),
        _ => None,
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(name) | Self::Container(name) => f.write_str(name),
            Self::Validated(name, scalar) => write!(f, "Validated<{name}, {scalar}>"),
            Self::Option(content) => write!(f, "Option<{content}>"),
            Self::Vec(item) => write!(f, "Vec<{item}>"),
            Self::Tuple(items) => write!(f, "Tuple<{}>", Vec::from_iter(items.iter().map(Self::to_string)).join(", ")),
            Self::Map(key, value) => write!(f, "Map<{key}, {value}>"),
            Self::Secret(content) => write!(f, "Secret<{content}>"),
            Self::FailedTask(task) => write!(f, "FailedTask<{task}>"),
            Self::Opaque(name) => write!(f, "Opaque<{name}>"),
        }
    }
}

impl From<Type> for String {
    fn from(r#type: Type) -> Self {
        r#type.to_string()
    }
}

impl TryFrom<String> for Type {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        parse(&text).ok_or_else(|| format!("{text:?} is not a type"))
    }
}

fn parse(text: &str) -> Option<Type> {
    let Some((name, rest)) = text.split_once('<') else {
        return Some(if is_scalar(text) { Type::Scalar(text.into()) } else { Type::Container(text.into()) });
    };
    // Only a comma outside of nested brackets separates parameters: `Map<u8, Tuple<u8, u8>>` has two.
    let mut depth = 0;
    let is_separator = |char| {
        match char {
            '<' => depth += 1,
            '>' => depth -= 1,
            _ => {}
        }
        char == ',' && depth == 0
    };
    let parameters: Vec<_> = rest.strip_suffix('>')?.split_terminator(is_separator).map(str::trim).collect();
    let boxed = |text| parse(text).map(Box::new);
    Some(match (name, &parameters[..]) {
        ("Validated", &[name, scalar]) => Type::Validated(name.into(), boxed(scalar)?),
        ("Option", &[content]) => Type::Option(boxed(content)?),
        ("Vec", &[item]) => Type::Vec(boxed(item)?),
        ("Tuple", items) => Type::Tuple(items.iter().copied().map(parse).collect::<Option<_>>()?),
        ("Map", &[key, value]) => Type::Map(boxed(key)?, boxed(value)?),
        ("Secret", &[content]) => Type::Secret(boxed(content)?),
        ("FailedTask", &[task]) => Type::FailedTask(task.into()),
        ("Opaque", &[name]) => Type::Opaque(name.into()),
        _ => return None,
    })
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
