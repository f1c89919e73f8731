//! The mark of a message, which is its deduplication record in an inbox, and the days under which the mark is stored.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::{Uuid, Variant, Version};

use crate::message::Message;
use crate::offset::Offset;

/// Identifies a message. In a distributed transaction the mark is part of an operation, and the branch of that operation stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    id: String,
    /// The day of the message, equal in all deliveries.
    day: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    offset: Option<Offset>,
}

impl Mark {
    #[cfg(test)]
    pub(super) fn of_day(day: i64) -> Self {
        let id = String::new();
        Self {
            id,
            day,
            offset: None,
        }
    }

    /// Identifies the message among those of all sources. Equal in all its deliveries.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn offset(&self) -> Option<&Offset> {
        self.offset.as_ref()
    }

    /// The days under which a delivery on the day `today` stores the mark. The first one is equal for all deliveries of a message.
    ///
    /// If the message is old, or has a future time, the table of its day may be truncated soon. So the delivery stores two more marks,
    /// under the first day of the current period and that of the next one. A redelivery is in the same period or a neighbouring
    /// one, so it finds at least one of them.
    pub(super) fn days(&self, today: i64) -> Vec<i64> {
        if (today - 1..=today + 1).contains(&self.day) {
            return vec![self.day];
        }
        let begin = today.div_euclid(PERIOD) * PERIOD;
        vec![self.day, begin, begin + PERIOD]
    }
}

/// Days in a period. Longer than any window, so that the deliveries of a message are at most one period apart.
pub(super) const PERIOD: i64 = 16;

impl From<&Message> for Mark {
    fn from(message: &Message) -> Self {
        let uuid = unique_uuid(&message.id);
        // Adds the source unless the id is a globally unique UUID, because other ids are unique only within their source.
        let id = match &uuid {
            Some(uuid) => uuid.to_string(),
            None => {
                // If the source contains a space, the separator is a NUL, which no text of a message contains. Otherwise the source "a b"
                // with the id "c" would equal the source "a" with the id "b c".
                let separator = if message.source.contains(' ') { '\0' } else { ' ' };
                bounded(format!("{}{separator}{}", message.source, message.id))
            }
        };
        // Prefers the timestamp in the id, if the id is a UUID that has one: other relays and brokers may change the message's time, but
        // never its id.
        let time = uuid.and_then(|uuid| uuid.get_timestamp()).map(|time| {
            let (seconds, _) = time.to_unix();
            UNIX_EPOCH + Duration::from_secs(seconds)
        });
        Self {
            id,
            day: day(time.unwrap_or(message.time)),
            offset: message.offset.clone(),
        }
    }
}

impl From<&Mark> for Mark {
    fn from(mark: &Mark) -> Self {
        mark.clone()
    }
}

/// Parses an id that is unique without its source: a UUID that is random or has a time. Any other UUID may be derived from a name, which
/// two sources may have in common. An id of 32 digits without hyphens is not unique either, because it may be an MD5 hash.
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

/// The text, or its hash if a database cannot store it: MariaDB might truncate two long texts to the same value, and PostgreSQL refuses a
/// NUL.
pub(crate) fn bounded(text: String) -> String {
    const BYTES: usize = 200;
    if text.len() <= BYTES && !text.contains('\0') {
        return text;
    }
    hash(&text)
}

pub(crate) fn hash(text: &str) -> String {
    format!("sha256:{:x}", Sha256::digest(text))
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
    fn a_mark_does_not_depend_on_the_relay() {
        let id = "019b4a51-2c00-7000-8000-000000000001";
        let own = Mark::from(&message(id, "shop", 5));
        let by_another_relay = Mark::from(&message(&id.to_uppercase(), "debezium", 6));
        assert_eq!(own, by_another_relay);
        assert_eq!(own.day, 20_445, "the day must come from the timestamp in the id");
        let numbered = Mark::from(&message("7", "shop", 5));
        assert_eq!(numbered.day, 5);
        assert_ne!(numbered, Mark::from(&message("7", "warehouse", 5)));
    }

    #[test]
    fn non_unique_ids_are_scoped_by_source() {
        let is_shared = |id: &str| {
            let [one, other] = ["shop", "warehouse"].map(|source| Mark::from(&message(id, source, 5)));
            one == other
        };
        for version in 1..=8 {
            let id = format!("019b4a51-2c00-{version}000-8000-000000000001");
            assert_eq!(is_shared(&id), [1, 4, 6, 7].contains(&version), "{id}");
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
        let long = |end| Mark::from(&message(&("x".repeat(3000) + end), "shop", 5)).id;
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
