//! Finds the unknown fields that serde drops without a trace.
//!
//! A plain struct skips an unknown field by a call that `serde_ignored` observes. But an enum with `tag` or
//! `untagged`, and a struct with `flatten`, first copy their whole object into a buffer, and never read the
//! unknown fields from it. To find those, this module parses the operation again for each buffered field,
//! with a value in its place that no type accepts. If the parse reports exactly the errors that it reported
//! before, nothing has looked at the field. Errors count even if the type recovers from them, as an untagged
//! enum does when it tries its next variant, so a field that is read is never taken for an unknown one.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::Display;
use std::{iter, ptr};

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};
use thiserror::Error;

/// Bounds the time for one operation, as the bytes that all its probes parse together. Beyond it the later
/// elements of long lists are not probed: each name is probed once before any is probed again.
const MAX_PROBED_BYTES: usize = 4 << 20;

thread_local! {
    /// The errors of the running parse. serde creates them by functions without a receiver.
    static ERRORS: RefCell<Vec<ProbeError>> = const { RefCell::new(Vec::new()) };
}

/// The name of a field that `O` denies, or that it buffers and never reads.
pub(super) fn find_unknown_field<O: DeserializeOwned>(json: &[u8]) -> Option<String> {
    let operation: Value = serde_json::from_slice(json).ok()?;
    let buffered = RefCell::new(Vec::new());
    let original = parse::<O>(&operation, Mode::Collect(&buffered));
    match original.result {
        Ok(()) => {}
        Err(ProbeError::Denied(name)) => return Some(name),
        Err(ProbeError::Other(_)) => return None,
    }
    let mut occurrences = HashMap::new();
    let fields = buffered.take().into_iter().map(|(name, value)| {
        let earlier = occurrences
            .entry(name)
            .and_modify(|count| *count += 1)
            .or_insert(0);
        (*earlier, name, value)
    });
    let mut fields: Vec<(usize, _, _)> = fields.collect();
    fields.sort_by_key(|(earlier, ..)| *earlier);
    let mut fields = fields.into_iter().take(MAX_PROBED_BYTES / json.len());
    let unknown = fields.find(|(_, _, value)| {
        let mut poisons = [Poison::Bytes, Poison::Map].into_iter();
        poisons.all(|poison| parse::<O>(&operation, Mode::Replace(value, poison)) == original)
    });
    unknown.map(|(_, name, _)| name.to_owned())
}

#[derive(PartialEq)]
struct Outcome {
    result: Result<(), ProbeError>,
    errors: Vec<ProbeError>,
}

fn parse<'a, O: DeserializeOwned>(value: &'a Value, mode: Mode<'a, '_>) -> Outcome {
    let result = O::deserialize(Probe {
        name: None,
        value,
        mode,
    })
    .map(drop);
    let errors = ERRORS.take();
    Outcome { result, errors }
}

#[derive(Clone, Debug, Error, PartialEq)]
enum ProbeError {
    /// By `deny_unknown_fields`.
    #[error("unknown field {0}")]
    Denied(String),
    #[error("{0}")]
    Other(String),
}

impl ProbeError {
    fn recorded(self) -> Self {
        ERRORS.with_borrow_mut(|errors| errors.push(self.clone()));
        self
    }
}

impl de::Error for ProbeError {
    fn custom<T: Display>(message: T) -> Self {
        Self::Other(message.to_string()).recorded()
    }

    fn unknown_field(name: &str, _: &'static [&'static str]) -> Self {
        Self::Denied(name.to_owned()).recorded()
    }
}

/// Values that JSON cannot express. A type that takes one of them, such as a byte buffer or a struct with
/// `flatten`, refuses the other.
#[derive(Clone, Copy)]
enum Poison {
    Bytes,
    Map,
}

#[derive(Clone, Copy)]
enum Mode<'a, 'b> {
    /// Collects the fields whose values are read without a type, as a buffer reads them.
    Collect(&'b RefCell<Vec<(&'a str, &'a Value)>>),
    /// Replaces the value at this address.
    Replace(&'a Value, Poison),
}

/// Deserializes a JSON value with [`ProbeError`]s.
#[derive(Clone, Copy)]
struct Probe<'a, 'b> {
    /// The name of the field that has this value.
    name: Option<&'a str>,
    value: &'a Value,
    mode: Mode<'a, 'b>,
}

impl<'a, 'b> Probe<'a, 'b> {
    fn child(self, name: Option<&'a str>, value: &'a Value) -> Self {
        Self { name, value, ..self }
    }

    fn fields(
        self,
        object: &'a Map<String, Value>,
    ) -> MapDeserializer<'a, impl Iterator<Item = (Key<'a>, Probe<'a, 'b>)>, ProbeError> {
        let fields = object.iter();
        MapDeserializer::new(fields.map(move |(name, value)| (Key(name), self.child(Some(name), value))))
    }

    fn visit<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ProbeError> {
        match self.value {
            Value::Object(object) => self.fields(object).deserialize_any(visitor),
            Value::Array(array) => SeqDeserializer::new(array.iter().map(|value| self.child(None, value)))
                .deserialize_any(visitor),
            scalar => scalar.deserialize_any(visitor).map_err(de::Error::custom),
        }
    }
}

/// Methods by which a type asks for a value of a certain kind.
macro_rules! visit_typed {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'a>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, ProbeError> {
            self.visit(visitor)
        }
    )*};
}

impl<'a> Deserializer<'a> for Probe<'a, '_> {
    type Error = ProbeError;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ProbeError> {
        match self.mode {
            Mode::Collect(buffered) => buffered
                .borrow_mut()
                .extend(self.name.map(|name| (name, self.value))),
            Mode::Replace(value, _) if !ptr::eq(value, self.value) => {}
            Mode::Replace(_, Poison::Bytes) => return visitor.visit_bytes(b"\xff"),
            Mode::Replace(_, Poison::Map) => {
                return visitor.visit_map(MapDeserializer::new(iter::once(((), ()))));
            }
        }
        self.visit(visitor)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ProbeError> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ProbeError> {
        // `serde_json`'s `RawValue` has such a name, and only that crate can deserialize it.
        match name.starts_with('$') {
            true => self
                .value
                .deserialize_newtype_struct(name, visitor)
                .map_err(de::Error::custom),
            false => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeError> {
        match self.value {
            Value::String(variant) => visitor.visit_enum(variant.as_str().into_deserializer()),
            Value::Object(object) => visitor.visit_enum(MapAccessDeserializer::new(self.fields(object))),
            _ => self.visit(visitor),
        }
    }

    visit_typed! {
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_identifier()
        deserialize_unit() deserialize_unit_struct(&'static str) deserialize_ignored_any()
        deserialize_seq() deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
        deserialize_map() deserialize_struct(&'static str, &'static [&'static str])
    }
}

impl<'a> IntoDeserializer<'a, ProbeError> for Probe<'a, '_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The key of a JSON object, which a map may read as a number or another scalar.
struct Key<'a>(&'a str);

macro_rules! parse_key {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ProbeError> {
            serde_json::Deserializer::from_str(self.0).$method(visitor).map_err(de::Error::custom)
        }
    )*};
}

impl<'a> Deserializer<'a> for Key<'a> {
    type Error = ProbeError;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ProbeError> {
        visitor.visit_borrowed_str(self.0)
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ProbeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ProbeError> {
        visitor.visit_enum(self.0.into_deserializer())
    }

    parse_key! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    forward_to_deserialize_any! {
        <W: Visitor<'a>>
        f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'a> IntoDeserializer<'a, ProbeError> for Key<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
