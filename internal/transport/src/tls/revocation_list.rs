//! The revocation list of a process, as the cluster last reported it.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};

use unanimo_core::access::SerialNumber;

use crate::certificate::Certificate;

/// The certificates that are refused although their authority is trusted. Clones share the list.
#[derive(Clone, Debug, Default)]
pub(super) struct RevocationList {
    serials: Arc<RwLock<BTreeSet<SerialNumber>>>,
}

impl RevocationList {
    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        let serials = self.serials.read().unwrap_or_else(PoisonError::into_inner);
        serials.contains(certificate.serial())
    }

    pub(super) fn get(&self) -> BTreeSet<SerialNumber> {
        self.serials
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns whether the list has changed.
    pub(super) fn replace(&self, serials: BTreeSet<SerialNumber>) -> bool {
        if *self.serials.read().unwrap_or_else(PoisonError::into_inner) == serials {
            return false;
        }
        *self.serials.write().unwrap_or_else(PoisonError::into_inner) = serials;
        true
    }
}
