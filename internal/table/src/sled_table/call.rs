//! Calls into sled, which panics on some damaged files.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// An error or a panic of sled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SledFault {
    #[error("{0}")]
    Error(#[from] sled::Error),
    #[error("sled panicked: {0}")]
    Panic(String),
}

/// Turns a panic of sled into an error. The caller must not use the database after a fault.
pub(crate) fn catch<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, SledFault> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => Ok(result?),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            Err(SledFault::Panic(text.unwrap_or_else(|| "no message".to_owned())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_inside_sled_becomes_an_error() {
        let fault = catch::<()>(|| panic!("simulated missing page")).unwrap_err();
        assert_eq!(fault.to_string(), "sled panicked: simulated missing page");
        let number = 3;
        let fault = catch::<()>(|| panic!("page {number}")).unwrap_err();
        assert_eq!(fault.to_string(), "sled panicked: page 3");
    }
}
