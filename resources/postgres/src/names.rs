//! The names of a participant's connections, prepared transactions and rows at the server.

use std::fmt;

use unanimo_participant::{Bytes, ClusterId, ParticipantId, TransactionId};
use unanimo_sql::postgres::quoting::literal;

/// Maximum length of an `application_name`. The server truncates longer ones silently.
const APPLICATION_NAME_BYTES: usize = 63;

/// First byte of every redo.
const REDO_FORMAT: u8 = 1;

/// Identifies one run of a participant in the names of its connections and prepared transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incarnation(u32);

impl Incarnation {
    /// The incarnation that all processes of a participant without a data folder share, because each process
    /// may end the prepared transactions of the others.
    pub(crate) const SHARED: Self = Self(0);

    pub(crate) fn random() -> Self {
        Self(rand::random_range(1..=u32::MAX))
    }

    /// The redo of a promise: the format, and the incarnation that has prepared it.
    pub(crate) fn to_redo(self) -> Bytes {
        let [a, b, c, d] = self.0.to_be_bytes();
        Bytes::copy_from_slice(&[REDO_FORMAT, a, b, c, d])
    }

    /// Reads the redo of a promise, which is empty if the participant has no data folder. None if another
    /// resource manager or a later version wrote it.
    pub(crate) fn of_redo(redo: &[u8]) -> Option<Self> {
        match *redo {
            [REDO_FORMAT, a, b, c, d] => Some(Self(u32::from_be_bytes([a, b, c, d]))),
            [] => Some(Self::SHARED),
            _ => None,
        }
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The names that one run of a participant uses.
#[derive(Clone, Debug)]
pub(crate) struct Names {
    /// Part of every name, because participants of two clusters may have the same name and database.
    pub(crate) cluster: ClusterId,
    pub(crate) participant: ParticipantId,
    pub(crate) incarnation: Incarnation,
}

impl Names {
    /// The participant's name, unique among all clusters.
    pub(crate) fn owner(&self) -> String {
        format!("{}/{}", self.cluster, self.participant)
    }

    /// Prefix of the global identifiers of this participant's prepared transactions.
    pub(crate) fn prefix(&self) -> String {
        format!("unanimo/{}/", self.owner())
    }

    /// The global identifier of a transaction that `incarnation` prepares, 183 bytes at most (limit: 199).
    /// The identifier contains the incarnation, so that a run can roll back its own transactions without
    /// affecting the promises of other runs.
    pub(crate) fn prepared(&self, transaction: TransactionId, incarnation: Incarnation) -> String {
        format!("{}{transaction}/{incarnation}", self.prefix())
    }

    /// The transaction and the incarnation in a global identifier of this participant.
    pub(crate) fn parse(&self, prepared: &str) -> Option<(TransactionId, Incarnation)> {
        let (transaction, incarnation) = prepared.strip_prefix(&self.prefix())?.split_once('/')?;
        let incarnation = u32::from_str_radix(incarnation, 16).ok()?;
        Some((transaction.parse().ok()?, Incarnation(incarnation)))
    }

    /// The transaction in a global identifier of any participant of the same cluster.
    pub(crate) fn transaction_of(&self, prepared: &str) -> Option<TransactionId> {
        let of_participant = prepared.strip_prefix(&format!("unanimo/{}/", self.cluster))?;
        of_participant.split('/').nth(1)?.parse().ok()
    }

    /// Prefix of the `application_name` of every connection of this participant. A long name is truncated,
    /// with a hash at its end, so that names stay distinct.
    pub(crate) fn applications(&self) -> String {
        let name = self.owner();
        let fits = APPLICATION_NAME_BYTES - "unanimo///".len() - 2 * 8;
        if name.len() <= fits {
            return format!("unanimo/{name}/");
        }
        format!("unanimo/{}~{:016x}/", &name[..fits - 17], fnv1a(&name))
    }

    /// The `application_name` of this run.
    pub(crate) fn application(&self) -> String {
        self.application_of(self.incarnation)
    }

    /// The `application_name` of a process.
    pub(crate) fn application_of(&self, process: impl std::fmt::Display) -> String {
        format!("{}{process}", self.applications())
    }

    /// The process that owns the connection with this `application_name`.
    pub(crate) fn process_of(&self, application: &str) -> Option<Incarnation> {
        let process = application
            .strip_prefix(&self.applications())?
            .split('/')
            .next()?;
        u32::from_str_radix(process, 16).ok().map(Incarnation)
    }

    /// The key of a branch's advisory lock, which its SQL transaction keeps while it is prepared.
    pub(crate) fn lock_key(&self, transaction: TransactionId) -> u64 {
        // The lower half of an id is random.
        fnv1a(&self.owner()) ^ transaction.as_u128() as u64
    }

    /// The lower half of the id whose [`lock_key`](Self::lock_key) this is.
    pub(crate) fn lower_half_of(&self, lock_key: u64) -> u64 {
        fnv1a(&self.owner()) ^ lock_key
    }

    /// As [`lower_half_of`](Self::lower_half_of), for a lock of the connection with this `application_name`.
    /// None unless that belongs to a participant of the same cluster.
    pub(crate) fn lower_half_at(&self, application: &str, lock_key: u64) -> Option<u64> {
        if application.starts_with(&self.applications()) {
            return Some(self.lower_half_of(lock_key));
        }
        let of_participant = application.strip_prefix(&format!("unanimo/{}/", self.cluster))?;
        let participant = of_participant.split('/').next()?.parse().ok()?;
        Some(
            Self {
                participant,
                ..self.clone()
            }
            .lower_half_of(lock_key),
        )
    }

    /// The `application_name` of the connection with this number.
    pub(crate) fn session(&self, number: u32) -> String {
        format!("{}/{number:08x}", self.application())
    }
}

/// 64-bit FNV-1a, because the hash has to be stable across versions of the program.
fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// A statement with its parameters `$1` to `$9` as literals.
pub(crate) fn with_literals(statement: &str, parameters: &[&str]) -> String {
    let mut parts = statement.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (number, rest) = part.split_at(1);
        let parameter = number
            .parse()
            .ok()
            .and_then(|number: usize| parameters.get(number - 1));
        text += &literal(parameter.copied().unwrap_or_default());
        text += rest;
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use unanimo_sql::postgres::quoting::identifier;

    fn names(participant: &str) -> Names {
        Names {
            cluster: "shop".parse().unwrap(),
            participant: participant.parse().unwrap(),
            incarnation: Incarnation(0xab),
        }
    }

    #[test]
    fn a_global_identifier_round_trips_and_fits_the_limit() {
        let mut names = names(&"n".repeat(64));
        names.cluster = "c".repeat(64).parse().unwrap();
        let transaction: TransactionId = "01890a5d-ac96-774b-bcce-b302099a8057".parse().unwrap();
        let prepared = names.prepared(transaction, Incarnation(7));
        assert!(prepared.len() < 200, "{prepared}");
        assert_eq!(names.parse(&prepared), Some((transaction, Incarnation(7))));
        assert_eq!(
            Incarnation::of_redo(&Incarnation(7).to_redo()),
            Some(Incarnation(7))
        );
        assert_eq!(Incarnation::of_redo(&[2, 0, 0, 0, 7]), None);
        for foreign in ["unanimo/other/x/1", "unanimo/", "by hand"] {
            assert_eq!(names.parse(foreign), None);
            assert_eq!(names.transaction_of(foreign), None);
        }
        names.participant = "another".parse().unwrap();
        assert_eq!(names.parse(&prepared), None);
        assert_eq!(names.transaction_of(&prepared), Some(transaction));
    }

    #[test]
    fn application_names_fit_and_differ() {
        let [one, other] = ["a", "b"].map(|end| names(&format!("{}{end}", "n".repeat(60))));
        assert_eq!(one.session(1).len(), APPLICATION_NAME_BYTES);
        assert_ne!(one.applications(), other.applications());
        assert_eq!(
            names("orders").session(1),
            "unanimo/shop/orders/000000ab/00000001"
        );
    }

    #[test]
    fn text_is_quoted() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal(r"a\'b"), r"E'a\\''b'");
        assert_eq!(identifier("a\"b"), "\"a\"\"b\"");
        assert_eq!(with_literals("f($2, $1)", &["$2", "it's"]), "f('it''s', '$2')");
    }
}
