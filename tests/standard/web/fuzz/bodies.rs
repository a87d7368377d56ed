//! Turns a valid request body into a hostile one.

use fastrand::Rng;
use serde_json::Value;

/// Fragments of JSON text, many of which no `Value` can hold.
const FRAGMENTS: &[&str] = &[
    "null",
    "true",
    "[]",
    "{}",
    "[null]",
    "NaN",
    r#""\ud800""#,
    r#"{"a":1,"a":2}"#,
    r#"{"":{"":""}}"#,
    r#"{"$secret":"k:AAAA"}"#,
    r#"{ "\u0024secret" : ":MQ==" }"#,
    r#"{"$serde_json::private::RawValue":"["}"#,
];

const NUMBERS: &str = "0 -0 -1 1 9 10 256 0.5 1e2 1e-999 1e308 1e999 2147483648 4294967294 4294967295 4294967296 \
                       9007199254740993 9223372036854775808 18446744073709551615 \
                       340282366920938463463374607431768211456";

const DURATIONS: &[&str] =
    &["0s", "1ns", "999us", "1ms", "366d", "367d", "3000y", "300000000y", "9999999999y", "9999999999s", "-1s", "1.5h"];

const TIMES: &[&str] = &[
    "0000-01-01T00:00:00Z",
    "1969-12-31T23:59:59Z",
    "1970-01-01T00:00:00Z",
    "2016-12-31T23:59:60Z",
    "2027-02-30T00:00:00Z",
    "2027-01-01T00:00:00.999999999+23:59",
    "5138-11-16T09:46:40Z",
    "9999-12-31T23:59:59Z",
    "-009999-01-02T01:59:59Z",
];

const RATES: &[&str] = &["none", "0/s", "1/d", "4294967295/s", "4294967296/s", "1/0s", "1/1ns", "1/9999999999y", "1/"];

const CRONS: &[&str] = &[
    "* * * * *",
    "* * * * * *",
    "0 0 30 2 *",
    "0 0 29 2 1",
    "*/0 * * * *",
    "59-0 * * * *",
    "*/4294967296 * * * *",
    "@yearly",
];

const TEXTS: &[&str] = &[
    "",
    " ",
    "\0",
    "a\0b",
    "a b",
    "a\nb\r\n",
    "\u{1b}[2J",
    "é👍\u{202e}\u{ffff}",
    "\"\\",
    "%s %00 %",
    "{a}",
    "*",
    "~fuzz_echo",
    "a:b",
    "@fleet",
    "<script>",
    "[redacted]",
    "dtq-submitter:shop:1",
    "default",
    "other",
    "fuzz_echo",
    "web_hook",
    "sample_order",
    "Pacific/Apia",
    "default:5-99999999999999999999-0",
    "queued default 18446744073709551615-18446744073709551615",
    "dead_lettered default -1",
];

pub(super) struct Mutator(pub(super) Rng);

impl Mutator {
    /// Returns a JSON body. Most differ from `valid` in few places, so that they pass the first checks.
    pub(super) fn json(&mut self, valid: &Value) -> Vec<u8> {
        let rarity = self.pick(&[3, 6, 12, 24]);
        let text = self.value(valid, rarity);
        self.maybe_damage(text.into_bytes())
    }

    /// Returns an HTML form with the fields of `valid`, which are strings.
    pub(super) fn form(&mut self, valid: &Value) -> Vec<u8> {
        let mut pairs = Vec::new();
        for (name, value) in valid.as_object().unwrap() {
            let valid = value.as_str().unwrap();
            let bytes = match (self.0.u8(..6), serde_json::from_str::<Value>(valid)) {
                (0..3, Ok(json)) if json.is_object() => self.json(&json),
                (0, Ok(_)) => self.number().into(),
                (0, Err(_)) => self.text(valid).into(),
                _ => valid.into(),
            };
            let pair = format!("{name}={}", bytes.iter().map(|byte| format!("%{byte:02x}")).collect::<String>());
            pairs.extend(vec![pair; self.copies(12)]);
        }
        self.maybe_damage(pairs.join("&").into_bytes())
    }

    /// Writes a value, and changes about one in `rarity` of its parts.
    fn value(&mut self, valid: &Value, rarity: u32) -> String {
        if self.0.u32(..rarity * 4) == 0 {
            return self.any();
        }
        let is_changed = self.0.u32(..rarity) == 0;
        match valid {
            Value::Object(fields) => {
                let mut written = Vec::new();
                for (name, value) in fields {
                    for _ in 0..self.copies(rarity) {
                        let name = if self.0.u32(..rarity * 8) == 0 { self.text(name) } else { name.clone() };
                        written.push(format!("{}:{}", Value::from(name), self.value(value, rarity)));
                    }
                }
                format!("{{{}}}", written.join(self.pick(&[",", ",\n\t"])))
            }
            Value::Array(items) => {
                let mut written = Vec::new();
                for item in items {
                    for _ in 0..self.copies(rarity) {
                        written.push(self.value(item, rarity * 2));
                    }
                }
                format!("[{}]", written.join(","))
            }
            Value::String(text) if is_changed => Value::from(self.text(text)).to_string(),
            Value::Number(_) if is_changed => self.number(),
            Value::Bool(_) => self.0.bool().to_string(),
            unchanged => unchanged.to_string(),
        }
    }

    /// Returns how often a field or an item is written.
    fn copies(&mut self, rarity: u32) -> usize {
        match self.0.u32(..rarity * 6) {
            0 => 2,
            1..4 => 0,
            _ => 1,
        }
    }

    fn any(&mut self) -> String {
        match self.0.u8(..4) {
            0 => self.number(),
            1 => Value::from(self.text("")).to_string(),
            2 => {
                let depth = self.pick(&[100, 124, 125, 126, 127, 128, 1001, 20_000]);
                let (open, close) = self.pick(&[("[", "]"), (r#"{"a":"#, "}")]);
                format!("{}0{}", open.repeat(depth), close.repeat(depth))
            }
            _ => self.pick(FRAGMENTS).to_owned(),
        }
    }

    fn number(&mut self) -> String {
        self.pick(&Vec::from_iter(NUMBERS.split_whitespace())).to_owned()
    }

    /// Returns an extreme text, usually of the same kind as `valid`.
    fn text(&mut self, valid: &str) -> String {
        let kind = match valid {
            _ if self.0.u8(..6) == 0 => self.pick(&[DURATIONS, TIMES, RATES, CRONS, TEXTS]),
            _ if valid.ends_with('Z') => TIMES,
            _ if valid.contains('*') => CRONS,
            _ if valid.starts_with(char::is_numeric) && valid.contains('/') => RATES,
            _ if valid.starts_with(char::is_numeric) => DURATIONS,
            _ if self.0.u8(..5) == 0 => {
                return self.pick(&["x", "é"]).repeat(self.pick(&[32, 64, 65, 256, 512, 70_000]));
            }
            _ => TEXTS,
        };
        self.pick(kind).to_owned()
    }

    /// Sometimes truncates a body, or changes one of its bytes.
    fn maybe_damage(&mut self, mut body: Vec<u8>) -> Vec<u8> {
        let at = self.0.usize(..=body.len());
        match self.0.u8(..20) {
            0 => body.truncate(at),
            1 => body.insert(at, self.pick(&[0xff, 0xc3, 0x80, 0])),
            2 if at < body.len() => body[at] = self.0.u8(..),
            _ => {}
        }
        body
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.usize(..choices.len())]
    }
}
