//! The names of a participant's connections, locks and branches at the server.

use std::fmt;

use unanimo_participant::{Bytes, ClusterId, ParticipantId, TransactionId};
use unanimo_sql::mariadb::target::LOCKS;

use crate::flavor::Flavor;

/// Maximum length of the name of a lock, and of each part of an XA id.
const NAME_BYTES: usize = 64;

/// A table whose column `number` counts from 1 to [`LOCKS`]. A sequence table would need a privilege for the
/// whole database.
pub(crate) fn lock_numbers() -> String {
    let zeros = format!("concat('[', repeat('0,', {}), '0]')", LOCKS - 1);
    format!("json_table({zeros}, '$[*]' columns (number for ordinality)) numbers")
}

/// The only byte of a reservation's redo, because all other data is stored in the server.
const RESERVED: u8 = 1;
/// First byte of the redo of an XA branch.
const PREPARED: u8 = 2;

/// Identifies one run of a participant in lock names and XA ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incarnation(u32);

impl Incarnation {
    pub(crate) fn random() -> Self {
        Self(rand::random())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        u32::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The redo of a promise, which the participant's journal keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redo {
    /// A row in the table of branches.
    Reserved,
    /// An XA branch, with the incarnation that prepared it.
    Prepared(Incarnation),
}

impl Redo {
    pub(crate) fn to_bytes(self) -> Bytes {
        match self {
            Self::Reserved => Bytes::from_static(&[RESERVED]),
            Self::Prepared(Incarnation(number)) => {
                let [a, b, c, d] = number.to_be_bytes();
                Bytes::copy_from_slice(&[PREPARED, a, b, c, d])
            }
        }
    }

    /// None if the redo is from another resource manager or a later version.
    pub(crate) fn parse(redo: &[u8]) -> Option<Self> {
        match *redo {
            [RESERVED] => Some(Self::Reserved),
            [PREPARED, a, b, c, d] => Some(Self::Prepared(Incarnation(u32::from_be_bytes([a, b, c, d])))),
            _ => None,
        }
    }
}

/// The names that one run of a participant uses.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// Part of every name, because participants of two clusters may have the same name and database.
    pub(crate) cluster: ClusterId,
    pub(crate) participant: ParticipantId,
    /// Part of each lock's name and each XA id, because both are global to the server, and a copy of the
    /// database on the same server would use the same participant name.
    pub(crate) database: String,
    pub(crate) incarnation: Incarnation,
    /// Whether several processes serve the participant. If so, a starting process must not end all of the
    /// participant's connections.
    pub(crate) shares_journal: bool,
    /// The server at which the names are used.
    pub(crate) flavor: Flavor,
}

impl Names {
    /// The participant's name, unique among all clusters.
    pub(crate) fn owner(&self) -> String {
        format!("{}/{}", self.cluster, self.participant)
    }

    /// The name of a connection's lock without its number. Every pooled connection holds such a lock, so that
    /// the next run finds the connections of a crashed process.
    pub(crate) fn locks(&self) -> String {
        match self.shares_journal {
            false => format!("unanimo/{}/", self.shortened(NAME_BYTES - "unanimo//999".len())),
            true => self.locks_of(self.incarnation),
        }
    }

    /// Like [`locks`](Self::locks), for any process that shares the journal.
    pub(crate) fn locks_of(&self, process: Incarnation) -> String {
        format!("{}{process}/", self.processes())
    }

    /// Prefix of the names of liveness locks. The session id is appended to it.
    pub(crate) fn processes(&self) -> String {
        let max_bytes = NAME_BYTES - "unanimo//00000000/00000000".len();
        format!("unanimo/{}/", self.shortened(max_bytes))
    }

    /// The name of a branch's lock, held by the process that works on it.
    pub(crate) fn branch_lock(&self, transaction: TransactionId) -> String {
        let participant = fnv1a(&format!("{}/{}", self.owner(), self.database));
        format!("unanimo/{participant:016x}/{transaction}")
    }

    /// The branch qualifier (`bqual`) of the participant's XA ids.
    pub(crate) fn qualifier(&self) -> String {
        self.shortened(NAME_BYTES)
    }

    /// The XA id of a transaction that `incarnation` prepares, as SQL. The id contains the incarnation, so
    /// that a run can roll back its own branches without affecting the promises of other runs.
    pub(crate) fn branch(&self, transaction: TransactionId, incarnation: Incarnation) -> String {
        format!("'{transaction}/{incarnation}','{}'", self.qualifier())
    }

    /// The transaction and the incarnation in an XA id of this participant. `id` has both parts of the XA id,
    /// and `length` is the length of the first part.
    pub(crate) fn parse(&self, id: &[u8], length: usize) -> Option<(TransactionId, Incarnation)> {
        let (first, qualifier) = id.split_at_checked(length)?;
        if qualifier != self.qualifier().as_bytes() {
            return None;
        }
        let (transaction, incarnation) = std::str::from_utf8(first).ok()?.split_once('/')?;
        Some((transaction.parse().ok()?, Incarnation::parse(incarnation)?))
    }

    /// The participant's name with its database, in at most `max_bytes` bytes. Characters such as quotes are
    /// removed, because statements embed the name unescaped. A name that is changed or truncated ends with a
    /// hash, so that names stay distinct.
    fn shortened(&self, max_bytes: usize) -> String {
        let name = format!("{}/{}", self.owner(), self.database);
        // MySQL would take the locks of `Shop` for those of `shop`.
        let is_folded = |c: &char| self.flavor == Flavor::MySql && c.is_ascii_uppercase();
        let is_plain = |c: &char| (c.is_ascii_alphanumeric() || "-_./".contains(*c)) && !is_folded(c);
        if name.len() <= max_bytes && name.chars().all(|c| is_plain(&c)) {
            return name;
        }
        let beginning: String = name.chars().filter(is_plain).take(max_bytes - 17).collect();
        format!("{beginning}~{:016x}", fnv1a(&name))
    }
}

/// 64-bit FNV-1a, because the hash has to be stable across versions of the program.
fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn names(participant: &str) -> Names {
        Names {
            cluster: "shop".parse().unwrap(),
            participant: participant.parse().unwrap(),
            database: "it's".to_owned(),
            incarnation: Incarnation(0xab),
            shares_journal: false,
            flavor: Flavor::MariaDb,
        }
    }

    #[test]
    fn an_xa_id_round_trips_and_fits_the_limit() {
        let transaction: TransactionId = "01890a5d-ac96-774b-bcce-b302099a8057".parse().unwrap();
        for participant in ["orders".to_owned(), "n".repeat(64)] {
            let names = names(&participant);
            let id = names.branch(transaction, Incarnation(7));
            let parts: Vec<&str> = id.split(',').map(|part| part.trim_matches('\'')).collect();
            assert!(parts.iter().all(|part| part.len() <= NAME_BYTES), "{id}");
            let listed = parts.concat();
            let parsed = names.parse(listed.as_bytes(), parts[0].len());
            assert_eq!(parsed, Some((transaction, Incarnation(7))));
            assert_eq!(names.parse(listed.as_bytes(), 3), None);
            assert_eq!(names.parse(b"by hand", 7), None);
        }
    }

    #[test]
    fn long_names_are_shortened_and_differ() {
        let [one, other] = ["a", "b"].map(|end| names(&format!("{}{end}", "n".repeat(60))));
        assert_eq!(one.locks().len() + "999".len(), NAME_BYTES);
        assert_ne!(one.locks(), other.locks());
        assert_ne!(one.qualifier(), other.qualifier());
        let mut orders = names("orders");
        assert!(orders.locks().starts_with("unanimo/shop/orders/its~"));
        orders.database = "main".to_owned();
        assert_eq!(orders.locks(), "unanimo/shop/orders/main/");
        orders.shares_journal = true;
        assert_eq!(orders.locks(), "unanimo/shop/orders/main/000000ab/");
        let mut long = names(&"n".repeat(64));
        long.shares_journal = true;
        assert_eq!(long.locks().len() + "00000000".len(), NAME_BYTES);
        let transaction: TransactionId = "01890a5d-ac96-774b-bcce-b302099a8057".parse().unwrap();
        assert!(long.branch_lock(transaction).len() <= NAME_BYTES);
    }

    #[test]
    fn a_redo_round_trips() {
        for redo in [Redo::Reserved, Redo::Prepared(Incarnation(7))] {
            assert_eq!(Redo::parse(&redo.to_bytes()), Some(redo));
        }
        assert_eq!(Redo::parse(&[]), None);
        assert_eq!(Redo::parse(&[9, 0, 0, 0, 7]), None);
    }
}
