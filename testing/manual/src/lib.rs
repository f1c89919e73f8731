//! Tests of the manual: its programs compile, and its links lead somewhere.
//!
//! Each guide or reference page with Rust code is the documentation of an empty module here, so
//! `cargo test --doc` compiles its blocks. They are marked `no_run`, because they need servers.
//! `tests/pages.rs` checks that no such page is missing, and follows the links of all pages.

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
mod readme {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/consumers.md")]
mod guides_consumers {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/escrow.md")]
mod guides_escrow {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/http-keys.md")]
mod guides_http_keys {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/interactive.md")]
mod guides_interactive {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/mariadb.md")]
mod guides_mariadb {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/outbox.md")]
mod guides_outbox {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/own-store.md")]
mod guides_own_store {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/postgres.md")]
mod guides_postgres {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/sagas.md")]
mod guides_sagas {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/transactions.md")]
mod guides_transactions {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/webhooks.md")]
mod guides_webhooks {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/crates.md")]
mod reference_crates {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/http-keys.md")]
mod reference_http_keys {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/mariadb.md")]
mod reference_mariadb {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/messages.md")]
mod reference_messages {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/participant.md")]
mod reference_participant {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/reservations.md")]
mod reference_reservations {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/sagas.md")]
mod reference_sagas {}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/sqs.md")]
mod reference_sqs {}
