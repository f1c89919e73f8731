//! The planted bug of a test process. The library cannot read the selection itself, because it has no IO.

use unanimo_core::mutants::{self, CHOICE, Mutant};

/// Plants the bug that the environment selects, if any.
pub(crate) fn plant() {
    if let Ok(name) = std::env::var(CHOICE) {
        mutants::plant(Mutant::named(&name).expect("the mutant name is valid"));
    }
}
