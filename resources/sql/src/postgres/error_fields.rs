//! The fields of an `ErrorResponse`, for the code that speaks the server's protocol without a driver.

use std::borrow::Cow;

/// The field with this tag in the body of the message.
pub(super) fn error_field(body: &[u8], tag: u8) -> Option<Cow<'_, str>> {
    let mut fields = body.split(|byte| *byte == 0);
    let found = fields.find_map(|field| field.strip_prefix(&[tag]));
    found.map(String::from_utf8_lossy)
}
