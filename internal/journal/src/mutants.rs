//! Mutation testing: planted bugs, which the tests have to detect. The bugs exist only with the feature
//! `mutants`. This module copies the mechanism of `unanimo-core`, because the journal does not depend on that
//! crate.

use std::sync::OnceLock;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    M2,
    M20,
    M26,
}

/// Whether the bug is enabled. Always false without the feature `mutants`.
#[inline(always)]
pub(crate) fn is_on(mutant: Mutant) -> bool {
    cfg!(feature = "mutants") && is_selected(mutant)
}

/// Whether the environment variable `UNANIMO_MUTANT` names this bug. It is read once.
fn is_selected(mutant: Mutant) -> bool {
    static PLANTED: OnceLock<Option<String>> = OnceLock::new();
    let planted = PLANTED.get_or_init(|| std::env::var("UNANIMO_MUTANT").ok());
    planted.as_ref() == Some(&format!("{mutant:?}"))
}
