//! The idempotency keys of requests.

use std::fmt;
use std::str::FromStr;

use unanimo_core::attempt::Attempt;
use unanimo_core::coordinator::ClientKey;
use unanimo_core::{ClientId, IdempotencyKey};

/// An idempotency key, and the process that uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) number: u64,
    pub(crate) caller: KeyUser,
    /// Whether the process asks for further attempts after an abort. A script marks that with `+`.
    pub(crate) has_attempts: bool,
}

/// The process that uses an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUser {
    /// One of the client's processes that does not have a certificate yet.
    PlainText,
    /// One of the client's processes that has a certificate.
    Client,
    /// Another client, which has chosen the same key.
    Other,
}

impl Key {
    /// The key's number, and whether `Other` uses it. Two uses of a key refer to the same transaction if
    /// these values are equal.
    pub(crate) fn owned(self) -> (u64, bool) {
        (self.number, self.caller == KeyUser::Other)
    }

    /// The kind of binding that the process asks for.
    pub(crate) fn attempt(self) -> &'static Attempt {
        match self.has_attempts {
            true => &Attempt::OneShot,
            false => &Attempt::Only,
        }
    }

    /// The key on the wire, and the client in the caller's certificate.
    pub(crate) fn to_core(self) -> ClientKey {
        let key = IdempotencyKey::new(&format!("k{}", self.number));
        let client = match self.caller {
            KeyUser::PlainText => None,
            KeyUser::Client => Some(ClientId::new("client")),
            KeyUser::Other => Some(ClientId::new("other")),
        };
        match (key, client.transpose()) {
            (Ok(key), Ok(client)) => ClientKey {
                key,
                client,
                holder: None,
            },
            malformed => unreachable!("generated key or client id is invalid: {malformed:?}"),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.number, if self.has_attempts { "+" } else { "" })?;
        match self.caller {
            KeyUser::PlainText => Ok(()),
            KeyUser::Client => f.write_str("/client"),
            KeyUser::Other => f.write_str("/other"),
        }
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (number, caller) = match text.split_once('/') {
            None => (text, KeyUser::PlainText),
            Some((number, "client")) => (number, KeyUser::Client),
            Some((number, "other")) => (number, KeyUser::Other),
            Some(_) => return Err(()),
        };
        let marked = number.strip_suffix('+');
        Ok(Self {
            number: marked.unwrap_or(number).parse().map_err(|_| ())?,
            caller,
            has_attempts: marked.is_some(),
        })
    }
}
