//! The mark of a message, which is its deduplication record in an inbox, and the days under which the mark is
//! stored.
//!
//! Two deliveries are the same message if they have the same source and id; all else may differ. But stored
//! marks and stored operations may also identify a message by a bare UUID, without its source. So the mark of
//! a UUID has a second row, its *alias*, under the bare UUID: inserting the alias finds such a mark, and such
//! an operation finds the alias.
//!
//! Every process that shares the tables has to write both rows. A process that can insert only one of the two
//! concludes that the alias was there, so it would take a mark without its alias for a new message.
//!
//! An operation refuses unknown fields, so a serialised mark has none for the source. A fingerprint of the
//! source is part of `day`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::{Uuid, Variant, Version};

use super::tables::TABLES;
use crate::message::{Message, Offset};

/// Identifies a message by its source and its id. In a distributed transaction the mark is part of an
/// operation, and the branch of that operation stores it.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
#[serde(from = "MarkFields", into = "MarkFields")]
pub struct Mark {
    fields: MarkFields,
    /// The UUID with the fingerprint of its source. None if `fields` has no fingerprint.
    qualified_id: Option<String>,
    /// Whether the mark was made from a message, and not read from an operation.
    is_local: bool,
}

impl PartialEq for Mark {
    fn eq(&self, other: &Self) -> bool {
        self.fields == other.fields
    }
}

/// The serialised form of a [`Mark`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Mark")]
struct MarkFields {
    /// A bare UUID, or else the source and the id.
    id: String,
    /// Modulo [`TABLES`], the day in the id, or else that of the message's time. For a UUID the quotient is
    /// the source's [`fingerprint`].
    day: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    offset: Option<Offset>,
}

impl Mark {
    /// A mark of this day, which is either in the id or only the message's time.
    #[cfg(test)]
    pub(super) fn of_day(day: i64, is_in_id: bool) -> Self {
        let milliseconds = day.unsigned_abs() * 24 * 60 * 60 * 1000;
        let uuid = uuid::Builder::from_unix_timestamp_millis(milliseconds, &[0; 10]).into_uuid();
        let id = if is_in_id { uuid.to_string() } else { String::new() };
        Self::from(MarkFields {
            id,
            day,
            offset: None,
        })
    }

    /// Identifies the message among those of all sources. Equal in all its deliveries.
    pub fn id(&self) -> &str {
        self.qualified_id.as_deref().unwrap_or(&self.fields.id)
    }

    /// The bare UUID, if it differs from [`id`](Self::id).
    pub(super) fn alias(&self) -> Option<&str> {
        self.qualified_id.as_ref().map(|_| self.fields.id.as_str())
    }

    /// The id that may be a bare UUID. None if the mark was read from an operation.
    pub(super) fn local_id(&self) -> Option<&str> {
        self.is_local.then_some(&self.fields.id)
    }

    pub(super) fn offset(&self) -> Option<&Offset> {
        self.fields.offset.as_ref()
    }

    /// The days under which a delivery on the day `today` stores the mark. The table of the last one is kept
    /// for the whole window.
    ///
    /// A recent day in the id is enough, because all copies have it. But the table of an old or future day
    /// may be truncated soon, and the message's time may differ between copies. So any other delivery stores
    /// two more marks, under the first day of the current period and that of the next one. A redelivery is in
    /// the same period or a neighbouring one, so it finds at least one of them.
    pub(super) fn days(&self, today: i64) -> Vec<i64> {
        if let Some(day) = day_in_id(&self.fields.id).filter(|day| day.abs_diff(today) <= 1) {
            return vec![day];
        }
        let begin = today.div_euclid(PERIOD) * PERIOD;
        vec![self.fields.day, begin, begin + PERIOD]
    }
}

/// Days in a period. Longer than any window, so that the deliveries of a message are at most one period
/// apart.
pub(super) const PERIOD: i64 = 16;

/// The lowest fingerprint, which is far above any day. The highest, times [`TABLES`], is still exact as a
/// JSON number.
const MIN_FINGERPRINT: i64 = 1 << 46;

impl From<&Message> for Mark {
    fn from(message: &Message) -> Self {
        let day = day_in_id(&message.id).unwrap_or_else(|| day(message.time));
        let (id, day) = match unique_uuid(&message.id) {
            Some(uuid) => (
                uuid.to_string(),
                fingerprint(&message.source) * TABLES + day.rem_euclid(TABLES),
            ),
            None => {
                // If the source contains a space, the separator is a NUL, which no text of a message
                // contains. Otherwise the source "a b" with the id "c" would equal the source "a" with the id
                // "b c".
                let separator = if message.source.contains(' ') { '\0' } else { ' ' };
                (
                    bounded(format!("{}{separator}{}", message.source, message.id)),
                    day,
                )
            }
        };
        let offset = message.offset.clone();
        Self {
            is_local: true,
            ..Self::from(MarkFields { id, day, offset })
        }
    }
}

impl From<MarkFields> for Mark {
    fn from(fields: MarkFields) -> Self {
        let fingerprint = fields.day / TABLES;
        Self {
            qualified_id: (fingerprint >= MIN_FINGERPRINT).then(|| format!("{}.{fingerprint:x}", fields.id)),
            fields,
            is_local: false,
        }
    }
}

impl From<Mark> for MarkFields {
    fn from(mark: Mark) -> Self {
        mark.fields
    }
}

impl From<&Mark> for Mark {
    fn from(mark: &Mark) -> Self {
        mark.clone()
    }
}

/// 46 bits of a source's hash, which tell apart the few sources that may use one UUID.
fn fingerprint(source: &str) -> i64 {
    let hash = Sha256::digest(source);
    let bits = hash
        .iter()
        .take(6)
        .fold(0, |bits, byte| (bits << 8) | i64::from(*byte));
    MIN_FINGERPRINT + bits % MIN_FINGERPRINT
}

/// The day on which an id was made, if it is a UUID with a time.
pub(super) fn day_in_id(id: &str) -> Option<i64> {
    let (seconds, _) = unique_uuid(id)?.get_timestamp()?.to_unix();
    i64::try_from(seconds / (24 * 60 * 60)).ok()
}

/// Parses a UUID that is random or has a time. An id of 32 digits without hyphens does not count, because it
/// may be an MD5 hash.
fn unique_uuid(id: &str) -> Option<Uuid> {
    let uuid = Uuid::try_parse(id).ok().filter(|_| id.contains('-'))?;
    let is_unique = uuid.get_variant() == Variant::RFC4122
        && matches!(
            uuid.get_version(),
            Some(Version::Mac | Version::Random | Version::SortMac | Version::SortRand)
        );
    is_unique.then_some(uuid)
}

/// The number of days since 1970.
pub(super) fn day(time: SystemTime) -> i64 {
    let seconds = |duration: Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
    let since = match time.duration_since(UNIX_EPOCH) {
        Ok(since) => seconds(since),
        Err(before) => -seconds(before.duration()),
    };
    since.div_euclid(24 * 60 * 60)
}

/// The text, or its hash if a database cannot store it: MariaDB might truncate two long texts to the same
/// value, and PostgreSQL refuses a NUL.
pub(crate) fn bounded(text: String) -> String {
    const BYTES: usize = 200;
    if text.len() <= BYTES && !text.contains('\0') {
        return text;
    }
    hash(&text)
}

pub(crate) fn hash(text: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(text)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn message(id: &str, source: &str, days: u64) -> Message {
        Message {
            id: id.to_owned(),
            source: source.to_owned(),
            topic: "orders".to_owned(),
            key: "42".to_owned(),
            kind: "OrderPlaced".to_owned(),
            time: UNIX_EPOCH + Duration::from_secs(days * 24 * 60 * 60 + 7),
            trace_parent: None,
            transaction: None,
            payload: Bytes::new(),
            ..Message::default()
        }
    }

    #[test]
    fn only_a_time_in_the_id_selects_a_single_table() {
        let id = "019b4a51-2c00-7000-8000-000000000001";
        let own = Mark::from(&message(id, "shop", 5));
        assert_eq!(own, Mark::from(&message(&id.to_uppercase(), "shop", 6)));
        assert_eq!(own.days(20_445), [20_445]);
        assert_eq!(Mark::from(&message("7", "shop", 5)).days(5), [5, 0, PERIOD]);
    }

    #[test]
    fn all_ids_are_scoped_by_source() {
        let is_shared = |id: &str| {
            let [one, other] = ["shop", "warehouse"].map(|source| Mark::from(&message(id, source, 5)));
            one.id() == other.id()
        };
        for version in 1..=8 {
            let id = format!("019b4a51-2c00-{version}000-8000-000000000001");
            assert!(!is_shared(&id), "{id}");
        }
        for hash in [
            "019b4a512c0040008000000000000001",
            "019b4a51-2c00-4000-0000-000000000001",
        ] {
            assert!(!is_shared(hash), "{hash}");
        }
        let (one, other) = (message("7", "shop eu", 5), message("eu 7", "shop", 5));
        assert_ne!(Mark::from(&one), Mark::from(&other));
    }

    #[test]
    fn ids_too_long_for_an_index_stay_distinct() {
        let long = |end| {
            Mark::from(&message(&("x".repeat(3000) + end), "shop", 5))
                .fields
                .id
        };
        assert!(long("a").len() < 200);
        assert_ne!(long("a"), long("b"));
        assert!(!bounded("a\0".to_owned()).contains('\0'));
    }

    #[test]
    fn days_are_counted_also_before_1970() {
        for (seconds, expected) in [(0, 0), (86_399, 0), (86_400, 1)] {
            assert_eq!(day(UNIX_EPOCH + Duration::from_secs(seconds)), expected);
        }
        assert_eq!(day(UNIX_EPOCH - Duration::from_secs(86_400)), -1);
    }
}
