//! Member lists of transactions, cheap to clone.

use std::cmp::Ordering;
use std::collections::{BTreeSet, btree_set};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::ParticipantId;

/// The participants of one transaction, sorted by name, so that replays are deterministic.
///
/// Copy-on-write, because every message and record of a transaction contains the list. A new list does not
/// allocate, because most lists stay empty.
#[derive(Clone, Default)]
pub struct Members(Option<Arc<BTreeSet<ParticipantId>>>);

impl Members {
    /// Creates a list without participants.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Deref for Members {
    type Target = BTreeSet<ParticipantId>;

    fn deref(&self) -> &Self::Target {
        static EMPTY: BTreeSet<ParticipantId> = BTreeSet::new();
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl DerefMut for Members {
    fn deref_mut(&mut self) -> &mut Self::Target {
        Arc::make_mut(self.0.get_or_insert_default())
    }
}

impl PartialEq for Members {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(&**self, &**other) || **self == **other
    }
}

impl Eq for Members {}

impl Ord for Members {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl PartialOrd for Members {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Members {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl FromIterator<ParticipantId> for Members {
    fn from_iter<I: IntoIterator<Item = ParticipantId>>(participants: I) -> Self {
        Self(Some(Arc::new(participants.into_iter().collect())))
    }
}

impl<const N: usize> From<[ParticipantId; N]> for Members {
    fn from(participants: [ParticipantId; N]) -> Self {
        participants.into_iter().collect()
    }
}

impl IntoIterator for Members {
    type Item = ParticipantId;
    type IntoIter = btree_set::IntoIter<ParticipantId>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.map(Arc::unwrap_or_clone).unwrap_or_default().into_iter()
    }
}

impl<'a> IntoIterator for &'a Members {
    type Item = &'a ParticipantId;
    type IntoIter = btree_set::Iter<'a, ParticipantId>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

    use super::*;

    #[test]
    fn changing_a_list_does_not_change_its_clones() {
        let [p1, p2] = ["p1", "p2"].map(|name| ParticipantId::new(name).unwrap());
        let both = Members::from([p2.clone(), p1.clone()]);
        let mut left = both.clone();
        assert_eq!(left, both);
        assert!(left.remove(&p1));
        assert_eq!(left, Members::from([p2]));
        assert_eq!(both.len(), 2);
        assert_ne!(left, both);
    }

    #[test]
    fn an_emptied_list_equals_a_new_one() {
        let mut emptied = Members::from([ParticipantId::new("p1").unwrap()]);
        emptied.clear();
        let new = Members::new();
        assert_eq!((emptied == new, emptied.cmp(&new)), (true, Ordering::Equal));
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        assert_eq!(hasher.hash_one(emptied), hasher.hash_one(new));
    }
}
