//! Selects a planted bug for this process. The fault tests plant bugs to show that they find them;
//! `unanimo_core::mutants` lists the bugs.

use unanimo_core::mutants::{CHOICE, MARKER, Mutant, plant};

/// Plants the bug that the environment selects, if any, and logs a warning. To be called at the start of the
/// process. Idempotent. Does nothing without the feature `mutants`.
///
/// # Errors
///
/// The selected bug does not exist.
pub fn plant_selected() -> Result<Option<Mutant>, String> {
    if !cfg!(feature = "mutants") {
        return Ok(None);
    }
    let Some(name) = std::env::var_os(CHOICE) else {
        return Ok(None);
    };
    let mutant = name.to_str().and_then(Mutant::named);
    let mutant = mutant.ok_or_else(|| format!("{CHOICE}={}: there is no such mutant", name.display()))?;
    plant(mutant);
    tracing::warn!("{MARKER}, and this process has {mutant:?}: {}", mutant.breaks());
    Ok(Some(mutant))
}
