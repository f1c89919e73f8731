//! Scripts for PostgreSQL: several prepared statements in one message. With the driver's pipelining the server would send a packet for
//! each statement. Never pass secrets: a script's text contains the values, and the server logs that text after an error.

use std::fmt::Write as _;

use postgres_protocol::escape::escape_literal;

use crate::sql::Value;

/// Maximum total size of a statement's values. The server reads longer ones faster as parameters.
const MAX_BYTES: usize = 2048;

/// Statements that the server runs in order, up to the first that fails.
#[derive(Default)]
pub(super) struct Script(String);

/// The `prepare` command that lets a session's scripts call `statement` by `number`.
pub(super) fn prepare(number: usize, statement: &str, values: &[Value<'_>]) -> String {
    if values.is_empty() {
        return format!("prepare unanimo_{number} as {statement}");
    }
    let types = values.iter().map(|value| match value {
        Value::Text(_) | Value::OptionalText(_) => "text",
        Value::Bytes(_) => "bytea",
        Value::Integer(_) => "bigint",
    });
    let types: Vec<&str> = types.collect();
    format!("prepare unanimo_{number} ({}) as {statement}", types.join(", "))
}

/// Whether these values are short enough for a script.
pub(super) fn are_short(values: &[Value<'_>]) -> bool {
    let sizes = values.iter().map(|value| match value {
        Value::Text(text) | Value::OptionalText(Some(text)) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::OptionalText(None) | Value::Integer(_) => 0,
    });
    sizes.sum::<usize>() <= MAX_BYTES
}

impl Script {
    /// Adds a statement without parameters.
    pub(super) fn push(&mut self, statement: &str) {
        if !self.0.is_empty() {
            self.0.push_str("; ");
        }
        self.0.push_str(statement);
    }

    /// Adds a call of the statement that was prepared under this number.
    pub(super) fn call(&mut self, number: usize, values: &[Value<'_>]) {
        self.push("execute unanimo_");
        // Writing to a string does not fail.
        let _ = write!(self.0, "{number}");
        let mut separator = '(';
        for value in values {
            self.0.push(separator);
            separator = ',';
            self.value(value);
        }
        if !values.is_empty() {
            self.0.push(')');
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }

    fn value(&mut self, value: &Value<'_>) {
        match value {
            Value::Text(text) | Value::OptionalText(Some(text)) => self.0.push_str(&escape_literal(text)),
            Value::OptionalText(None) => self.0.push_str("null"),
            // An `E''` literal does not depend on the server's `standard_conforming_strings`.
            Value::Bytes(bytes) => _ = write!(self.0, r"E'\\x{}'", hex::encode(bytes)),
            // Quoted, so that the server also accepts `i64::MIN`.
            Value::Integer(integer) => _ = write!(self.0, "'{integer}'"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_escaped() {
        let values = [
            Value::Text("it's"),
            Value::Text(r"a\'); drop table orders; --"),
            Value::OptionalText(None),
            Value::Bytes(b"\x00'\\"),
            Value::Integer(i64::MIN),
        ];
        assert_eq!(
            prepare(3, "select $1", &values[2..]),
            "prepare unanimo_3 (text, bytea, bigint) as select $1"
        );
        let mut script = Script::default();
        script.push("begin");
        script.call(3, &values);
        script.call(4, &[]);
        assert_eq!(
            script.text(),
            r"begin; execute unanimo_3('it''s', E'a\\''); drop table orders; --',null,E'\\x00275c','-9223372036854775808'); execute unanimo_4"
        );
    }
}
