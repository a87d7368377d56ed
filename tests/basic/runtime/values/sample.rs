//! Random values of random shapes, with everything that serde or JSON finds hard.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use dtq::Secret;
use fastrand::Rng;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Samples are compared by their `Debug` text, which shows every bit of a float.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Sample {
    Empty,
    Unit(()),
    Char(char),
    Text(String),
    Bytes(Bytes),
    Integers(i64, u64),
    Wide { signed: i128, unsigned: u128 },
    Floats(Vec<f64>),
    Single(f32),
    Optional(Option<Option<f64>>),
    OptionalUnit(Option<()>),
    List(Vec<Self>),
    ByText(BTreeMap<String, Self>),
    ByInteger(BTreeMap<i128, Self>),
    ByChar(BTreeMap<char, BTreeMap<bool, u8>>),
    ByPair(Pairs),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Option<Untagged>),
    Flattened(Flattened),
    Hidden(Hidden),
    Json(Value),
}

type Pairs = BTreeMap<(u8, u8), u8>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Internal {
    Empty,
    Full { value: Box<Sample> },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
pub(super) enum Adjacent {
    Empty,
    Full(Box<Sample>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Untagged {
    Empty,
    Text(String),
    Full { value: Box<Sample> },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Flattened {
    id: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, Sample>,
}

/// A secret that shows its value.
#[derive(Serialize, Deserialize)]
pub(super) struct Hidden(Secret<Box<Sample>>);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hidden").field(self.0.expose()).finish()
    }
}

/// Names a sample, so that a handler can create it without receiving it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Recipe {
    Seed(u64),
    /// A thousand prices with tax.
    Prices,
    /// Arrays and objects that are nested this deeply.
    Nested(usize),
}

impl Recipe {
    pub(super) fn sample(self) -> Sample {
        self.generate().0
    }

    /// Returns true if JSON cannot represent the sample.
    pub(super) fn must_be_refused(self) -> bool {
        self.generate().1
    }

    fn generate(self) -> (Sample, bool) {
        match self {
            Self::Seed(seed) => {
                let mut generator = Generator { rng: Rng::with_seed(seed), refusals_left: seed % 2, is_refused: false };
                let samples = (0..8).map(|_| generator.sample(3, false)).collect();
                (Sample::List(samples), generator.is_refused)
            }
            Self::Prices => (Sample::Floats((0..1000).map(|n| f64::from(n) / 100.0 * 1.19).collect()), false),
            Self::Nested(depth) => (Sample::Json((1..depth).fold(json!(1), |inner, _| json!([inner]))), depth > 127),
        }
    }
}

const FLOATS: [f64; 9] =
    [0.0, -0.0, 5e-324, -2.2e-308, f64::MIN_POSITIVE, f64::MAX, f64::MIN, 1e23, 9_007_199_254_740_992.0];

const TEXTS: [&str; 14] = [
    "",
    "\0",
    "\n",
    "\\",
    "\"",
    "null",
    r"\ud800",
    r"\u0000",
    "\u{7f}\u{2028}\u{ffff}\u{10ffff}",
    "%s {[/",
    "$secret",
    ":MQ==",
    "[redacted]",
    r#"{"$secret":"k:AA"}"#,
];

struct Generator {
    rng: Rng,
    /// A sample has at most one value that JSON cannot represent, so that no refusal hides a missing one.
    refusals_left: u64,
    is_refused: bool,
}

impl Generator {
    /// Returns true if the next value shall be one that JSON cannot represent.
    fn refuses(&mut self) -> bool {
        let refuses = self.refusals_left > 0 && self.rng.bool();
        self.refusals_left -= u64::from(refuses);
        self.is_refused |= refuses;
        refuses
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())]
    }

    fn float(&mut self) -> f64 {
        if self.refuses() {
            return self.one_of(&[f64::NAN, f64::INFINITY, f64::NEG_INFINITY]);
        }
        let any = f64::from_bits(self.rng.u64(..));
        if any.is_finite() && self.rng.bool() { any } else { self.one_of(&FLOATS) }
    }

    fn text(&mut self) -> String {
        let text = self.one_of(&TEXTS);
        if self.rng.bool() { text.to_owned() } else { format!("{text}{}{}", self.rng.char(..), self.one_of(&TEXTS)) }
    }

    /// `is_buffered`: the value is inside an internally tagged or untagged enum, or a flattened field. Serde itself
    /// cannot decode 128-bit integers there, or maps whose keys are not text.
    fn sample(&mut self, levels: u8, is_buffered: bool) -> Sample {
        if levels == 0 || self.rng.bool() {
            return self.leaf(is_buffered);
        }
        let inner = |this: &mut Self, is_buffered| this.sample(levels - 1, is_buffered);
        match self.rng.u8(..9) {
            0 => Sample::ByText([(self.text(), inner(self, is_buffered))].into()),
            1 if !is_buffered => Sample::ByInteger([(self.rng.i128(..), inner(self, false))].into()),
            2 => Sample::Internal(Internal::Full { value: inner(self, true).into() }),
            3 => Sample::Adjacent(Adjacent::Full(inner(self, is_buffered).into())),
            4 => Sample::Untagged(Some(Untagged::Full { value: inner(self, true).into() })),
            5 => Sample::Flattened(Flattened { id: 7, rest: [(self.text(), inner(self, true))].into() }),
            6 => Sample::Hidden(Hidden(Secret::new(inner(self, false).into()))),
            _ => Sample::List((0..self.rng.u8(..4)).map(|_| inner(self, is_buffered)).collect()),
        }
    }

    fn leaf(&mut self, is_buffered: bool) -> Sample {
        match self.rng.u8(..20) {
            0 => Sample::Empty,
            1 => Sample::Unit(()),
            2 => Sample::Char(if self.rng.bool() { '\0' } else { self.rng.char(..) }),
            3 => Sample::Text(self.text()),
            4 => Sample::Bytes((0..self.rng.u8(..8)).map(|_| self.rng.u8(..)).collect()),
            5 => Sample::Integers(self.one_of(&[i64::MIN, i64::MAX, (1 << 53) + 1]), self.rng.u64(..)),
            6 if !is_buffered => Sample::Wide { signed: self.one_of(&[i128::MIN, -1]), unsigned: self.rng.u128(..) },
            7 if self.refuses() => Sample::Single(self.one_of(&[f32::NAN, f32::INFINITY])),
            7 => Sample::Single(Some(f32::from_bits(self.rng.u32(..))).filter(|any| any.is_finite()).unwrap_or(1e-45)),
            8 if self.refuses() => Sample::Optional(Some(None)),
            8 => Sample::Optional(self.rng.bool().then(|| Some(self.float()))),
            9 => Sample::OptionalUnit(self.refuses().then_some(())),
            10 if !is_buffered => Sample::ByChar([(self.rng.char(..), [(self.rng.bool(), 1)].into())].into()),
            11 => Sample::ByPair(self.refuses().then_some(((1, 2), 3)).into_iter().collect()),
            12 => Sample::Internal(Internal::Empty),
            13 => Sample::Adjacent(Adjacent::Empty),
            14 => Sample::Untagged(self.refuses().then_some(Untagged::Empty)),
            15 => Sample::Untagged(Some(Untagged::Text(self.text()))),
            16 => Sample::Json(json!([{ "$secret": self.text() }, [], {}, null])),
            _ => Sample::Floats((0..3).map(|_| self.float()).collect()),
        }
    }
}
