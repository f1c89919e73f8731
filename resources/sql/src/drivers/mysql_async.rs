//! Adapters for `mysql_async`: a connection within a transaction, or its [`Transaction`].

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Params, Transaction, Value as Parameter};

use crate::sql::{BoxError, Dialect, Sql, Value};
use crate::unfit_value::{TooLarge, exceeds_packet_limit};

/// The prefix of this library's tables, whose text columns are binary or UTF-8. A service's own tables may
/// have any character set, so texts for those tables have to go through the server's conversion.
const OWN_TABLES: &str = "unanimo_";

const UNUSABLE: &str =
    "the connection is closed, or a statement on it was cancelled in flight; connect again";

/// Fails if the future of a statement was dropped before its reply: the next statement would receive that
/// reply.
pub fn check_usable(connection: &Conn) -> Result<(), BoxError> {
    match connection.is_disconnected() {
        true => Err(UNUSABLE.into()),
        false => Ok(()),
    }
}

impl Sql for Conn {
    fn dialect(&self) -> Dialect {
        Dialect::MariaDb
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        check_usable(self)?;
        execute(self, statement, values).await?;
        Ok(self.affected_rows())
    }
}

impl Sql for Transaction<'_> {
    fn dialect(&self) -> Dialect {
        Dialect::MariaDb
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        check_usable(self)?;
        execute(self, statement, values).await?;
        Ok(self.affected_rows())
    }
}

/// Sends a statement without values as text, because MySQL cannot prepare all of them, such as `savepoint`.
async fn execute(
    connection: &mut impl Queryable,
    statement: &'static str,
    values: &[Value<'_>],
) -> Result<(), BoxError> {
    if values.is_empty() {
        return Ok(connection.query_drop(statement).await?);
    }
    let (statement, parameters) = encode(statement, values);
    let bytes = size(&parameters);
    let done = connection.exec_drop(statement, parameters).await;
    done.map_err(|source| match exceeds_packet_limit(&source) {
        true => TooLarge { bytes, source }.into(),
        false => source.into(),
    })
}

/// The bytes of all texts among these parameters.
fn size(parameters: &Params) -> usize {
    let Params::Positional(parameters) = parameters else {
        return 0;
    };
    let size = |parameter: &Parameter| match parameter {
        Parameter::Bytes(bytes) => bytes.len(),
        _ => 0,
    };
    parameters.iter().map(size).sum()
}

/// The driver's form of a statement and its parameters.
///
/// The driver sends bytes as text, and the server converts texts to the character set of the session. A
/// handler may have changed this character set, even in an earlier transaction. So values that the conversion
/// could damage are sent as base64.
///
/// With `sql_mode = empty_string_is_null` the server turns an empty parameter into null. The mode stays,
/// because a handler's SQL may rely on it, so for the library's tables the statement turns the value back.
pub(super) fn encode(statement: &'static str, values: &[Value<'_>]) -> (Cow<'static, str>, Params) {
    let has_protected = values
        .iter()
        .any(|value| is_own_empty(statement, value) || protected_bytes(statement, value).is_some());
    // With a question mark in a literal or a comment, the positions of the parameters are unclear. Then all
    // values are sent as they are.
    if !has_protected || statement.matches('?').count() != values.len() {
        let parameters = values.iter().map(parameter).collect();
        return (Cow::Borrowed(statement), Params::Positional(parameters));
    }
    let mut parts = statement.split('?');
    let mut encoded = parts.next().unwrap_or_default().to_owned();
    let mut parameters = Vec::with_capacity(values.len());
    for (value, part) in values.iter().zip(parts) {
        match protected_bytes(statement, value) {
            _ if is_own_empty(statement, value) => {
                encoded += "coalesce(?, x'')";
                parameters.push(parameter(value));
            }
            Some(bytes) => {
                encoded += "from_base64(?)";
                parameters.push(Parameter::Bytes(STANDARD.encode(bytes).into_bytes()));
            }
            None => {
                encoded += "?";
                parameters.push(parameter(value));
            }
        }
        encoded += part;
    }
    (Cow::Owned(encoded), Params::Positional(parameters))
}

fn is_own_empty(statement: &str, value: &Value<'_>) -> bool {
    matches!(
        value,
        Value::Text("") | Value::OptionalText(Some("")) | Value::Bytes([])
    ) && statement.contains(OWN_TABLES)
}

/// The bytes of a value that has to reach the server unchanged.
fn protected_bytes<'a>(statement: &str, value: &Value<'a>) -> Option<&'a [u8]> {
    match *value {
        Value::Bytes(bytes) => Some(bytes),
        // Only ASCII is the same in all character sets.
        Value::Text(text) | Value::OptionalText(Some(text))
            if !text.is_ascii() && statement.contains(OWN_TABLES) =>
        {
            Some(text.as_bytes())
        }
        _ => None,
    }
}

fn parameter(value: &Value<'_>) -> Parameter {
    match *value {
        Value::Text(text) => text.into(),
        Value::OptionalText(text) => text.into(),
        Value::Bytes(bytes) => bytes.into(),
        Value::Integer(integer) => integer.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_the_server_might_convert_are_sent_as_base64() {
        let values = [Value::Integer(1), Value::Bytes(&[0xff, 0]), Value::Text("ä")];
        let sent = |parameters: [&[u8]; 2]| {
            let [bytes, text] = parameters.map(Parameter::from);
            Params::Positional(vec![Parameter::Int(1), bytes, text])
        };
        for (statement, encoded, parameters) in [
            (
                "select ?, ?, ? from orders",
                "select ?, from_base64(?), ? from orders",
                sent([b"/wA=", "ä".as_bytes()]),
            ),
            (
                "select ?, ?, ? from unanimo_sagas",
                "select ?, from_base64(?), from_base64(?) from unanimo_sagas",
                sent([b"/wA=", b"w6Q="]),
            ),
            // A question mark that is not a parameter disables the encoding.
            (
                "select ?, ?, ?, 'why?'",
                "select ?, ?, ?, 'why?'",
                sent([&[0xff, 0], "ä".as_bytes()]),
            ),
        ] {
            let expected = (Cow::Borrowed(encoded), parameters);
            assert_eq!(encode(statement, &values), expected);
        }
    }
}
