//! The bytes of a JSON value, whatever its whitespace, member order and escapes.
//!
//! A repeated request must have the hash of the first one, although another process, whose maps have another
//! order, may have serialised it. Numbers keep their text, because different amounts or ids may round to the
//! same float. So this is not RFC 8785, and `1.0` differs from `1`.
//!
//! serde gives the text of a number only as a raw value, which would mean parsing once for each level. So
//! serde checks the syntax, and this module splits the valid text into tokens.

use std::borrow::Cow;

use serde_json::value::RawValue;
use unanimo_core::abbreviate;

/// Limit of nested objects and arrays, which bounds the recursion.
const MAX_DEPTH: usize = 64;
/// How many times longer than its canonical form a text may be, by indentation and escapes.
const MAX_PADDING: usize = 8;

/// The canonical form of a value, or why it has none. The caller checks the result against `limit`, which here
/// only bounds the work.
pub(super) fn canonical(value: &RawValue, limit: usize) -> Result<String, String> {
    let mut parser = Parser {
        text: value.get(),
        position: 0,
        tokens: 0,
        limit,
    };
    let (first, mut json) = (parser.token()?, String::new());
    parser.value(first, MAX_DEPTH)?.write(&mut json);
    // The limits in flight count the length, not the capacity.
    json.shrink_to_fit();
    Ok(json)
}

/// The error for an object that repeats a name. Parsers disagree on which of the members counts.
pub(super) fn repeated_member(name: &str) -> String {
    format!("the member {:?} is repeated", abbreviate(name, 100))
}

enum Value<'a> {
    /// A number, `true`, `false` or `null`.
    Literal(&'a str),
    String(Cow<'a, str>),
    Array(Vec<Self>),
    /// Sorted by name.
    Object(Vec<(Cow<'a, str>, Self)>),
}

impl Value<'_> {
    fn write(&self, json: &mut String) {
        match self {
            Self::Literal(text) => json.push_str(text),
            Self::String(text) => write_string(json, text),
            Self::Array(elements) => {
                json.push('[');
                for (index, element) in elements.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    element.write(json);
                }
                json.push(']');
            }
            Self::Object(members) => {
                json.push('{');
                for (index, (name, value)) in members.iter().enumerate() {
                    json.push_str(if index == 0 { "" } else { "," });
                    write_string(json, name);
                    json.push(':');
                    value.write(json);
                }
                json.push('}');
            }
        }
    }
}

fn write_string(json: &mut String, text: &str) {
    let quoted =
        serde_json::to_string(text).unwrap_or_else(|error| unreachable!("a string is JSON: {error}"));
    json.push_str(&quoted);
}

/// Reads a text that is valid JSON.
struct Parser<'a> {
    text: &'a str,
    position: usize,
    /// The number of tokens so far. Each is at least one byte of the canonical form.
    tokens: usize,
    limit: usize,
}

impl<'a> Parser<'a> {
    /// The value that begins with the token `first`.
    fn value(&mut self, first: &'a str, depth: usize) -> Result<Value<'a>, String> {
        match first.as_bytes() {
            b"[" | b"{" if depth == 0 => Err(format!("it is nested more than {MAX_DEPTH} levels deep")),
            b"[" => {
                let mut elements = Vec::new();
                while let Some(first) = self.token_before("]")? {
                    elements.push(self.value(first, depth - 1)?);
                }
                Ok(Value::Array(elements))
            }
            b"{" => {
                let mut members = Vec::new();
                while let Some(name) = self.token_before("}")? {
                    let first = self.token()?;
                    members.push((unquote(name)?, self.value(first, depth - 1)?));
                }
                members.sort_unstable_by(|one, other| one.0.cmp(&other.0));
                match members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                    Some(pair) => Err(repeated_member(&pair[0].0)),
                    None => Ok(Value::Object(members)),
                }
            }
            [b'"', ..] => unquote(first).map(Value::String),
            _ => Ok(Value::Literal(first)),
        }
    }

    fn token_before(&mut self, end: &str) -> Result<Option<&'a str>, String> {
        self.token().map(|token| (token != end).then_some(token))
    }

    /// The next bracket, string or literal. In a valid text commas and colons say nothing.
    fn token(&mut self) -> Result<&'a str, String> {
        let (bytes, limit) = (self.text.as_bytes(), self.limit);
        self.tokens += 1;
        if self.tokens > limit || bytes.len() > limit * MAX_PADDING {
            return Err(format!("it has {} bytes, the limit is {limit}", bytes.len()));
        }
        let is_separator = |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b',' | b':');
        let mut start = self.position;
        while is_separator(bytes[start]) {
            start += 1;
        }
        let mut end = start + 1;
        match bytes[start] {
            b'[' | b']' | b'{' | b'}' => {}
            b'"' => {
                while bytes[end] != b'"' {
                    end += if bytes[end] == b'\\' { 2 } else { 1 };
                }
                end += 1;
            }
            _ => {
                while end < bytes.len() && !is_separator(bytes[end]) && !matches!(bytes[end], b']' | b'}') {
                    end += 1;
                }
            }
        }
        self.position = end;
        Ok(&self.text[start..end])
    }
}

fn unquote(token: &str) -> Result<Cow<'_, str>, String> {
    match token.contains('\\') {
        true => serde_json::from_str(token)
            .map(Cow::Owned)
            .map_err(|error| error.to_string()),
        false => Ok(Cow::Borrowed(&token[1..token.len() - 1])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_token_has_one_form() {
        for (text, expected) in [
            ("-1.50E+3", "-1.50E+3"),
            ("[ ]", "[]"),
            (
                "[1 ,\ttrue,\r\nnull,[{ }],{\"a\":0}]",
                r#"[1,true,null,[{}],{"a":0}]"#,
            ),
            (
                r#"{"b" : "],: {", "a": {"d":1,"c":2}}"#,
                r#"{"a":{"c":2,"d":1},"b":"],: {"}"#,
            ),
            (
                r#"["\\", "\"", "\/\u00e9é\u000a", ""]"#,
                r#"["\\","\"","/éé\n",""]"#,
            ),
            (r##"{"#": 1, "\u0022": 2, "": 3}"##, r##"{"":3,"\"":2,"#":1}"##),
        ] {
            let json = canonical(serde_json::from_str(text).unwrap(), 100).unwrap();
            assert_eq!((json.as_str(), json.capacity()), (expected, expected.len()));
        }
    }
}
