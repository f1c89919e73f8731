//! The login: a password, a token, an NKey, or a JWT with its NKey, as in a `.creds` file.
//!
//! The content of a secret decides what it is, wherever it was given. So the seed of an NKey, which is a
//! private key, only signs the server's nonce, and is never sent as a password.

use std::path::Path;

use async_nats::{Auth, AuthError, ServerAddr};
use nkeys::{KeyPair, KeyPairType};
use percent_encoding::percent_decode_str;
use unanimo_messages::broker::{Failure, password};

/// A seed has 58 characters. One that has lost a few is still a secret.
const SHORTEST_SEED: usize = 48;

pub(crate) struct Credentials {
    /// What the server receives, without the signature.
    public: Auth,
    key: Option<KeyPair>,
}

impl Credentials {
    pub(crate) async fn load(servers: &[ServerAddr], file: Option<&Path>) -> Result<Self, Failure> {
        Self::new(servers, password(file).await?)
    }

    /// `password` replaces the one in the URL.
    pub(crate) fn new(servers: &[ServerAddr], password: Option<String>) -> Result<Self, Failure> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let server = servers.iter().find(|server| server.username().is_some());
        let user = server.and_then(ServerAddr::username).map(decode);
        let password = password.or_else(|| server.and_then(ServerAddr::password).map(decode));
        let is_key = |secret: &&String| seed(secret).is_some() || secret.contains("-----BEGIN");
        if let Some(secret) = password.iter().chain(&user).find(is_key) {
            return Self::with_key(secret);
        }
        let mut public = Auth::new();
        if user.is_some() && password.is_some() {
            public.username = user;
            public.password = password;
        } else {
            public.token = user.or(password);
        }
        Ok(Self { public, key: None })
    }

    fn with_key(secret: &str) -> Result<Self, Failure> {
        let key = seed(secret).and_then(|seed| KeyPair::from_seed(seed).ok());
        let Some(key) = key.filter(|key| key.key_pair_type() == KeyPairType::User) else {
            let reason = "the secret for NATS looks like a private key, but has no intact seed of a user, so it is not sent: give the \
                          user's whole .creds file, or its seed, which begins with SU";
            return Err(Failure::Refused(reason.to_owned()));
        };
        let mut public = Auth::new();
        // Each JWT begins with the Base64 of `{"`.
        let jwt = secret
            .split_whitespace()
            .find(|word| word.starts_with("eyJ") && seed(word).is_none());
        match jwt {
            Some(jwt) => public.jwt = Some(jwt.to_owned()),
            None => public.nkey = Some(key.public_key()),
        }
        Ok(Self {
            public,
            key: Some(key),
        })
    }

    /// The answer to a server's greeting.
    pub(crate) fn answer(&self, nonce: &[u8]) -> Result<Auth, AuthError> {
        let mut answer = self.public.clone();
        if let Some(key) = &self.key {
            answer.signature = Some(key.sign(nonce).map_err(AuthError::new)?);
        }
        Ok(answer)
    }
}

/// Finds a word that looks like a seed: `S`, the letter of its owner's role, and Base32.
fn seed(secret: &str) -> Option<&str> {
    secret.split(|c: char| !c.is_ascii_alphanumeric()).find(|word| {
        word.len() >= SHORTEST_SEED
            && matches!(
                word.as_bytes(),
                [b'S', b'U' | b'A' | b'O' | b'N' | b'C' | b'X', ..]
            )
            && word.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'))
    })
}
