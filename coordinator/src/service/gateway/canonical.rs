//! The bytes of a JSON value, whatever its whitespace, member order and escapes.
//!
//! A repeated request must have the hash of the first one, although another process, whose maps have another
//! order, may have serialised it. Numbers keep their text, because different amounts or ids may round to the
//! same float. So this is not RFC 8785, and `1.0` differs from `1`.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use unanimo_core::abbreviate;

/// Limit of nested objects and arrays. Each level parses its text again.
const MAX_DEPTH: usize = 64;
/// How many times longer than its canonical form a text may be, by indentation and escapes.
const MAX_PADDING: usize = 8;

/// The members of an object, sorted by name. An object that repeats a name is refused, because parsers disagree
/// on which one counts.
pub(super) struct Object<'a>(pub(super) Vec<(String, &'a RawValue)>);

/// The canonical form of a value, or why it has none. The caller checks the result against `limit`, which here
/// only bounds the work.
pub(super) fn canonical(value: &RawValue, limit: usize) -> Result<String, String> {
    let bytes = value.get().len();
    if bytes > limit * MAX_PADDING {
        return Err(format!("it has {bytes} bytes, the limit is {limit}"));
    }
    let mut json = String::with_capacity(bytes);
    write(&mut json, value, MAX_DEPTH).map_err(|error| error.to_string())?;
    Ok(json)
}

fn write(json: &mut String, value: &RawValue, depth: usize) -> serde_json::Result<()> {
    let text = value.get();
    match text.as_bytes().first() {
        Some(b'{' | b'[') if depth == 0 => {
            return Err(serde_json::Error::custom(format!(
                "it is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        Some(b'{') => {
            let Object(members) = serde_json::from_str(text)?;
            json.push('{');
            for (index, (name, value)) in members.into_iter().enumerate() {
                json.push_str(if index == 0 { "" } else { "," });
                json.push_str(&serde_json::to_string(&name)?);
                json.push(':');
                write(json, value, depth - 1)?;
            }
            json.push('}');
        }
        Some(b'[') => {
            let elements: Vec<&RawValue> = serde_json::from_str(text)?;
            json.push('[');
            for (index, element) in elements.into_iter().enumerate() {
                json.push_str(if index == 0 { "" } else { "," });
                write(json, element, depth - 1)?;
            }
            json.push(']');
        }
        Some(b'"') if text.contains('\\') => {
            json.push_str(&serde_json::to_string(&serde_json::from_str::<String>(text)?)?);
        }
        _ => json.push_str(text),
    }
    Ok(())
}

impl<'de: 'a, 'a> Deserialize<'de> for Object<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de: 'a, 'a> Visitor<'de> for Object<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        self.0.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        match self.0.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(A::Error::custom(format!(
                "the member {:?} is repeated",
                abbreviate(&pair[0].0, 100)
            ))),
            None => Ok(self),
        }
    }
}
