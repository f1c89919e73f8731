//! Idempotence of commits in a service's data.

use crate::mutants::{self, Mutant};

/// Whether a service must apply a commit. A commit is redelivered after a crash or a lost reply, and must not
/// take effect twice (R9).
pub fn must_apply(is_applied: bool) -> bool {
    !is_applied || mutants::is_on(Mutant::M17)
}
