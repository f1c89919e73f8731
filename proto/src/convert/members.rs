//! Member lists in messages and records, with a cache of recent ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prost::Message as _;
use unanimo_core::{Members, ParticipantId};

use super::MalformedMessage;
use crate::v1::MemberList;

/// Maximum number of cached lists for each thread.
const CACHED_LISTS: usize = 8;
/// Maximum encoded size of a cached list: 64 names of 64 bytes.
const CACHED_BYTES: usize = 64 * (64 + 2);

thread_local! {
    /// Recently used member lists. Every message and record contains a list, and most transactions use the
    /// same few, so the cache saves encoding and decoding them again.
    static RECENT: RefCell<ListCache> = const { RefCell::new(ListCache(VecDeque::new())) };
}

/// Cache of encoded and decoded lists, most recently used first.
struct ListCache(VecDeque<(Bytes, Members)>);

impl ListCache {
    /// The first list that matches; it moves to the front.
    fn find(&mut self, matches: impl Fn(&(Bytes, Members)) -> bool) -> Option<&(Bytes, Members)> {
        let index = self.0.iter().position(matches)?;
        if index > 0 {
            let found = self.0.remove(index)?;
            self.0.push_front(found);
        }
        self.0.front()
    }

    fn add(&mut self, encoded: Bytes, members: Members) {
        if encoded.len() <= CACHED_BYTES {
            self.0.truncate(CACHED_LISTS - 1);
            self.0.push_front((encoded, members));
        }
    }
}

/// Encodes a list of members as a `MemberList` field.
pub fn encode_members(members: &Members) -> Bytes {
    encode_cached(|known| known == members, || members.clone())
}

/// Interns a list: returns the cached list of the same members, or else the argument. Interned lists are
/// compared by pointer instead of by names.
pub fn known_members(members: Members) -> Members {
    RECENT.with_borrow_mut(|recent| match recent.find(|(_, known)| *known == members) {
        Some((_, known)) => known.clone(),
        None => members,
    })
}

/// As [`encode_members`], for the keys of a map.
pub(crate) fn encode_keys<T>(map: &BTreeMap<ParticipantId, T>) -> Bytes {
    encode_cached(
        |known| known.iter().eq(map.keys()),
        || map.keys().cloned().collect(),
    )
}

fn encode_cached(is_match: impl Fn(&Members) -> bool, members: impl FnOnce() -> Members) -> Bytes {
    RECENT.with_borrow_mut(|recent| {
        if let Some((encoded, _)) = recent.find(|(_, known)| is_match(known)) {
            return encoded.clone();
        }
        let members = members();
        let encoded = encode_names(members.iter().map(ParticipantId::as_str));
        recent.add(encoded.clone(), members);
        encoded
    })
}

/// Encodes any names as a `MemberList` field, without validation.
pub fn encode_names<'a>(names: impl IntoIterator<Item = &'a str>) -> Bytes {
    let names = names.into_iter().map(str::to_owned).collect();
    MemberList { names }.encode_to_vec().into()
}

/// Decodes a `MemberList` field, which must be non-empty and free of duplicates.
///
/// # Errors
///
/// [`MalformedMessage`], which names the field.
pub fn decode_members(field: &'static str, encoded: Option<&Bytes>) -> Result<Members, MalformedMessage> {
    non_empty(field, decode_names(field, encoded)?)
}

/// Decodes a `MemberList` field, which may be empty.
pub(crate) fn decode_names(
    field: &'static str,
    encoded: Option<&Bytes>,
) -> Result<Members, MalformedMessage> {
    let encoded = encoded.ok_or(MalformedMessage::Missing { field })?;
    RECENT.with_borrow_mut(|recent| {
        if let Some((_, members)) = recent.find(|(known, _)| known == encoded) {
            return Ok(members.clone());
        }
        let list = MemberList::decode(encoded.clone());
        let list = list.map_err(|source| MalformedMessage::NoList { field, source })?;
        let members = names_from_wire(field, &list.names)?;
        // Other implementations may send the names in any order. Only our sorted encoding is cached, so that
        // equal lists are always written as the same bytes. The received bytes are not cached, because they
        // may be a slice that would keep a whole record in memory.
        if encoded.len() <= CACHED_BYTES {
            let ours = encode_names(members.iter().map(ParticipantId::as_str));
            if ours == encoded {
                recent.add(ours, members.clone());
            }
        }
        Ok(members)
    })
}

/// Parses a list of members, which must be non-empty and free of duplicates.
pub fn members_from_wire(field: &'static str, names: &[String]) -> Result<Members, MalformedMessage> {
    non_empty(field, names_from_wire(field, names)?)
}

/// Parses a list of names without duplicates.
pub(crate) fn names_from_wire(field: &'static str, names: &[String]) -> Result<Members, MalformedMessage> {
    let mut members = Members::new();
    for name in names {
        let participant = ParticipantId::new(name)?;
        if !members.insert(participant.clone()) {
            return Err(MalformedMessage::Repeated { field, participant });
        }
    }
    Ok(members)
}

/// Converts a list of members for the wire, sorted by name.
pub fn members_to_wire(members: &Members) -> Vec<String> {
    members.iter().map(|member| member.as_str().into()).collect()
}

fn non_empty(field: &'static str, members: Members) -> Result<Members, MalformedMessage> {
    if members.is_empty() {
        return Err(MalformedMessage::Empty { field });
    }
    Ok(members)
}
