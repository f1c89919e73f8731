//! Mutation testing: planted bugs, which the tests have to detect. Compiled only with the feature `mutants`. This module copies the
//! mechanism of `unanimo-core`, because the journal does not depend on that crate.

#[cfg(feature = "mutants")]
use std::sync::OnceLock;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    M2,
    M20,
    M26,
}

/// Whether the environment variable `UNANIMO_MUTANT` enables this bug. It is read once.
#[cfg(feature = "mutants")]
pub(crate) fn is_on(mutant: Mutant) -> bool {
    static PLANTED: OnceLock<Option<String>> = OnceLock::new();
    let planted = PLANTED.get_or_init(|| std::env::var("UNANIMO_MUTANT").ok());
    planted.as_ref() == Some(&format!("{mutant:?}"))
}

/// Always false without the feature `mutants`.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub(crate) const fn is_on(_: Mutant) -> bool {
    false
}
