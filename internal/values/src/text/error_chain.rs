//! Formats errors with their chain of causes, because the outermost error of a library is often only "db
//! error".

use std::any::Any;
use std::error::Error;
use std::iter::successors;

/// The error and its causes in one line, outermost first: `db error: ERROR: relation "orders" does not
/// exist`.
///
/// A cause that the text contains already is not repeated.
pub fn error_chain(error: &dyn Error) -> String {
    with_causes(error.to_string(), error)
}

/// As [`error_chain`], with `text` instead of the outermost message.
pub fn with_causes(mut text: String, error: &dyn Error) -> String {
    for cause in error.source().into_iter().flat_map(causes) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
    }
    text
}

/// An error, followed by its chain of causes.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&cause| cause.source())
}

/// The message of a caught panic.
#[must_use]
pub fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("without a message")
}

#[cfg(test)]
mod tests {
    use thiserror::Error;

    use super::*;

    #[derive(Debug, Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: Option<Box<Layer>>,
    }

    fn layers(texts: &[&'static str]) -> Layer {
        let (text, causes) = texts.split_first().unwrap();
        Layer {
            text,
            source: (!causes.is_empty()).then(|| Box::new(layers(causes))),
        }
    }

    #[test]
    fn every_cause_appears_once() {
        for (texts, line) in [
            (&["refused"][..], "refused"),
            (
                &["db error", "ERROR: no table", "23"],
                "db error: ERROR: no table: 23",
            ),
            (&["cannot open x: gone", "gone"], "cannot open x: gone"),
            (
                &["it failed: gone. Restart it", "gone"],
                "it failed: gone. Restart it",
            ),
            (
                &["transport error", "transport error", "refused"],
                "transport error: refused",
            ),
        ] {
            assert_eq!(error_chain(&layers(texts)), line);
        }
        let unavailable = with_causes("UNAVAILABLE".to_owned(), &layers(&["code 14", "refused"]));
        assert_eq!(unavailable, "UNAVAILABLE: refused");
    }
}
