//! The digest of a table's contents.

/// The number of batches and entries of a table, and a sum of the hashes of all entries. The sum does not
/// depend on their order, so a batch updates it without reading the rest.
///
/// The digest is stored in the same batch as the entries. If the entries do not match it, sled has lost or
/// corrupted data without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Digest {
    pub(crate) batches: u64,
    pub(crate) entries: u64,
    pub(crate) sum: u64,
}

impl Digest {
    pub(crate) const BYTES: usize = 24;

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.entries += 1;
        self.sum = self.sum.wrapping_add(fingerprint(key, value));
    }

    /// Removes an entry that was added to the digest before.
    pub(crate) fn subtract(&mut self, key: &[u8], value: &[u8]) {
        assert!(self.entries > 0, "cannot subtract an entry from an empty digest");
        self.entries -= 1;
        self.sum = self.sum.wrapping_sub(fingerprint(key, value));
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let numbers = [self.batches, self.entries, self.sum];
        bytes.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        bytes
    }

    /// The digest in these bytes, or `None` if they have the wrong length.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, []) = bytes.as_chunks() else {
            return None;
        };
        let [batches, entries, sum] = <[_; 3]>::try_from(numbers).ok()?.map(u64::from_le_bytes);
        Some(Self {
            batches,
            entries,
            sum,
        })
    }
}

fn fingerprint(key: &[u8], value: &[u8]) -> u64 {
    // The lengths are hashed too, so that a byte moved from the key to the value changes the hash.
    let mut hash = mix(((key.len() as u64) << 32) ^ value.len() as u64);
    for part in key.chunks(8).chain(value.chunks(8)) {
        hash = mix(hash ^ word(part));
    }
    hash
}

/// Up to eight bytes as a little-endian number.
fn word(bytes: &[u8]) -> u64 {
    let mut padded = [0; 8];
    padded[..bytes.len()].copy_from_slice(bytes);
    u64::from_le_bytes(padded)
}

/// The mixing step of SplitMix64: each bit of the input changes about half the bits of the output.
pub(crate) fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_does_not_depend_on_order_and_subtracting_undoes_adding() {
        let mut one = Digest::default();
        one.add(b"a", b"1");
        one.add(b"b", b"2");
        let mut other = Digest::default();
        other.add(b"b", b"2");
        other.add(b"c", b"3");
        other.add(b"a", b"1");
        assert_ne!(one, other);
        other.subtract(b"c", b"3");
        assert_eq!(one, other);
    }

    #[test]
    fn a_moved_or_changed_byte_changes_the_digest() {
        let digest = |key: &[u8], value: &[u8]| {
            let mut digest = Digest::default();
            digest.add(key, value);
            digest
        };
        assert_ne!(digest(b"ab", b"c"), digest(b"a", b"bc"));
        assert_ne!(digest(b"ab", b"c"), digest(b"ab", b"d"));
        assert_ne!(digest(b"ab", b"c"), digest(b"ab", b"c\0"));
    }

    #[test]
    fn a_digest_round_trips() {
        let digest = Digest {
            batches: 1,
            entries: 2,
            sum: u64::MAX - 3,
        };
        assert_eq!(Digest::from_bytes(&digest.to_bytes()), Some(digest));
        assert_eq!(Digest::from_bytes(&digest.to_bytes()[1..]), None);
    }
}
