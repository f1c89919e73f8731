//! The file format of snapshots. A file is either complete and intact, or refused.
//!
//! | Part | Contents |
//! |---|---|
//! | 16 bytes | magic, format version |
//! | chunk | header: the cluster and the table's [`AppliedState`] |
//! | chunks | entries of the table, sorted by key |
//! | chunk | trailer: the number of entries, and a checksum over the checksums of the chunks before it |
//!
//! A chunk has a kind, a length, a checksum and a payload. The checksum is a CRC-32C over the other three.
//! Nothing follows the trailer.

use std::io;
use std::sync::Arc;

use prost::Message as _;
use unanimo_core::ClusterId;
use unanimo_journal::DiskFile;
use unanimo_proto::internal as wire;

use crate::raft::table::applied_state::AppliedState;

const MAGIC: [u8; 8] = *b"UNANSNAP";
const VERSION: u32 = 1;
const PREAMBLE_BYTES: u64 = 16;
const CHUNK_HEAD_BYTES: usize = 16;
/// A chunk is written once it has this size.
const CHUNK_BYTES: usize = 256 * 1024;
/// Leaves room for the entry that takes a chunk past `CHUNK_BYTES`. See [`entry_size`](crate::raft::entry_size)
/// for the size of the largest.
const MAX_CHUNK_BYTES: usize = CHUNK_BYTES + 128 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChunkKind {
    Header = 1,
    Entries = 2,
    Trailer = 3,
}

/// A key and its value.
pub(in crate::raft) type Pair = (Vec<u8>, Vec<u8>);

/// The bytes of an entry in the file: key and value, each with its length.
pub(in crate::raft) fn pair_bytes((key, value): &Pair) -> u64 {
    (2 * size_of::<u32>() + key.len() + value.len()) as u64
}

pub(in crate::raft) struct SnapshotWriter {
    file: Arc<dyn DiskFile>,
    offset: u64,
    pending: Vec<u8>,
    pairs: u64,
    /// Checksum over the checksums of the chunks so far.
    chain: u32,
}

impl SnapshotWriter {
    /// Writes the header into an empty file.
    pub(in crate::raft) fn begin(
        file: Arc<dyn DiskFile>,
        cluster: &ClusterId,
        state: &AppliedState,
    ) -> io::Result<Self> {
        let mut preamble = Vec::with_capacity(16);
        preamble.extend_from_slice(&MAGIC);
        preamble.extend_from_slice(&VERSION.to_le_bytes());
        preamble.extend_from_slice(&[0; 4]);
        file.write_at(&preamble, 0)?;
        let mut writer = Self {
            file,
            offset: PREAMBLE_BYTES,
            pending: Vec::new(),
            pairs: 0,
            chain: 0,
        };
        let header = wire::SnapshotHeader {
            cluster: cluster.to_string(),
            state: Some(state.to_wire()),
        };
        writer.write_chunk(ChunkKind::Header, &header.encode_to_vec())?;
        Ok(writer)
    }

    /// Adds an entry. Keys have to ascend.
    pub(in crate::raft) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        for part in [key, value] {
            let length = u32::try_from(part.len()).map_err(io::Error::other)?;
            self.pending.extend_from_slice(&length.to_le_bytes());
            self.pending.extend_from_slice(part);
        }
        self.pairs += 1;
        if self.pending.len() >= CHUNK_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// The length of the file so far.
    pub(in crate::raft) fn length(&self) -> u64 {
        self.offset
    }

    /// Writes the trailer and syncs the file. Returns its length.
    pub(in crate::raft) fn finish(mut self) -> io::Result<u64> {
        self.flush()?;
        let mut trailer = self.pairs.to_le_bytes().to_vec();
        trailer.extend_from_slice(&self.chain.to_le_bytes());
        self.write_chunk(ChunkKind::Trailer, &trailer)?;
        self.file.sync_all()?;
        Ok(self.offset)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.pending);
        if chunk.is_empty() {
            Ok(())
        } else {
            self.write_chunk(ChunkKind::Entries, &chunk)
        }
    }

    fn write_chunk(&mut self, kind: ChunkKind, payload: &[u8]) -> io::Result<()> {
        assert!(
            payload.len() <= MAX_CHUNK_BYTES,
            "snapshot chunk of {} bytes exceeds the limit",
            payload.len()
        );
        let mut chunk = Vec::with_capacity(CHUNK_HEAD_BYTES + payload.len());
        chunk.extend_from_slice(&(kind as u32).to_le_bytes());
        chunk.extend_from_slice(&(payload.len() as u64).to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&chunk), payload);
        chunk.extend_from_slice(&checksum.to_le_bytes());
        chunk.extend_from_slice(payload);
        self.file.write_at(&chunk, self.offset)?;
        self.offset += chunk.len() as u64;
        self.chain = crc32c::crc32c_append(self.chain, &checksum.to_le_bytes());
        Ok(())
    }
}

/// Reads a snapshot and verifies each chunk. Damage is `InvalidData`. Other errors come from the disk, or
/// from an unsupported level.
pub(in crate::raft) struct SnapshotReader {
    chunks: ChunkReader,
    cluster: ClusterId,
    state: AppliedState,
    pairs: u64,
    finished: bool,
}

fn damaged(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

impl SnapshotReader {
    /// Reads the header.
    pub(in crate::raft) fn open(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let mut chunks = ChunkReader::open(file)?;
        let (kind, payload) = chunks.next()?;
        if kind != ChunkKind::Header as u32 {
            return Err(damaged("the header is missing"));
        }
        let wrong = |error: &dyn std::fmt::Display| damaged(error.to_string());
        let header = wire::SnapshotHeader::decode(payload.as_slice()).map_err(|error| wrong(&error))?;
        let state = header.state.ok_or_else(|| damaged("the header has no state"))?;
        let state = AppliedState::from_wire(state).map_err(|error| wrong(&error))?;
        // Not `InvalidData`, because a snapshot written by a later version is intact and must not be
        // quarantined as damaged.
        state.check().map_err(io::Error::other)?;
        Ok(Self {
            chunks,
            cluster: ClusterId::new(&header.cluster).map_err(|error| wrong(&error))?,
            state,
            pairs: 0,
            finished: false,
        })
    }

    /// The cluster that the snapshot belongs to.
    pub(in crate::raft) fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// The state of the table.
    pub(in crate::raft) fn state(&self) -> &AppliedState {
        &self.state
    }

    /// The next entries; none after the trailer.
    pub(in crate::raft) fn next_pairs(&mut self) -> io::Result<Option<Vec<Pair>>> {
        if self.finished {
            return Ok(None);
        }
        let chain = self.chunks.chain;
        let (kind, payload) = self.chunks.next()?;
        if kind == ChunkKind::Entries as u32 {
            let pairs = entries_of(&payload)?;
            self.pairs += pairs.len() as u64;
            return Ok(Some(pairs));
        }
        let mut trailer = self.pairs.to_le_bytes().to_vec();
        trailer.extend_from_slice(&chain.to_le_bytes());
        let ChunkReader { offset, length, .. } = self.chunks;
        if kind != ChunkKind::Trailer as u32 || payload != trailer {
            return Err(damaged(format!(
                "unexpected chunk or mismatched trailer, ending at byte {offset}"
            )));
        }
        if offset != length {
            return Err(damaged(format!(
                "unexpected data after the trailer, at byte {offset}"
            )));
        }
        self.finished = true;
        Ok(None)
    }

    /// Verifies the whole file.
    pub(super) fn verify(mut self) -> io::Result<(ClusterId, AppliedState)> {
        while self.next_pairs()?.is_some() {}
        Ok((self.cluster, self.state))
    }
}

struct ChunkReader {
    file: Arc<dyn DiskFile>,
    length: u64,
    offset: u64,
    /// Checksum over the checksums of the chunks so far.
    chain: u32,
}

impl ChunkReader {
    fn open(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let length = file.length()?;
        if length < PREAMBLE_BYTES {
            return Err(damaged("too short for a snapshot"));
        }
        let mut preamble = [0; PREAMBLE_BYTES as usize];
        file.read_at(&mut preamble, 0)?;
        if preamble[..8] != MAGIC {
            return Err(damaged("not a snapshot"));
        }
        // An unknown format version counts as damage: no checksum covers the field, so the cause may be a
        // flipped bit. Later releases are recognised by the level in the header.
        if preamble[8..12] != VERSION.to_le_bytes() || preamble[12..] != [0; 4] {
            return Err(damaged(
                "the file has the format of another version of unanimo: use the version that wrote it",
            ));
        }
        Ok(Self {
            file,
            length,
            offset: PREAMBLE_BYTES,
            chain: 0,
        })
    }

    /// The next chunk's kind and payload.
    fn next(&mut self) -> io::Result<(u32, Vec<u8>)> {
        if self.length - self.offset < CHUNK_HEAD_BYTES as u64 {
            return Err(damaged(format!(
                "the file ends at byte {}, without a trailer",
                self.length
            )));
        }
        let mut head = [0; CHUNK_HEAD_BYTES];
        self.file.read_at(&mut head, self.offset)?;
        let [k0, k1, k2, k3, l0, l1, l2, l3, l4, l5, l6, l7, c0, c1, c2, c3] = head;
        let kind = u32::from_le_bytes([k0, k1, k2, k3]);
        let length = u64::from_le_bytes([l0, l1, l2, l3, l4, l5, l6, l7]);
        let checksum = u32::from_le_bytes([c0, c1, c2, c3]);
        let begin = self.offset + CHUNK_HEAD_BYTES as u64;
        let wrong = || {
            damaged(format!(
                "the chunk at byte {} is damaged",
                begin - CHUNK_HEAD_BYTES as u64
            ))
        };
        if length > MAX_CHUNK_BYTES as u64 || length > self.length - begin {
            return Err(wrong());
        }
        let mut payload = vec![0; usize::try_from(length).map_err(|_| wrong())?];
        self.file.read_at(&mut payload, begin)?;
        if crc32c::crc32c_append(crc32c::crc32c(&head[..12]), &payload) != checksum {
            return Err(wrong());
        }
        self.offset = begin + length;
        self.chain = crc32c::crc32c_append(self.chain, &checksum.to_le_bytes());
        Ok((kind, payload))
    }
}

fn entries_of(mut payload: &[u8]) -> io::Result<Vec<Pair>> {
    let mut pairs = Vec::new();
    while !payload.is_empty() {
        let key = take(&mut payload)?;
        let value = take(&mut payload)?;
        pairs.push((key, value));
    }
    Ok(pairs)
}

fn take(payload: &mut &[u8]) -> io::Result<Vec<u8>> {
    let wrong = || damaged("an entry is truncated");
    let (length, rest) = payload.split_first_chunk::<4>().ok_or_else(wrong)?;
    let (part, rest) = rest
        .split_at_checked(u32::from_le_bytes(*length) as usize)
        .ok_or_else(wrong)?;
    *payload = rest;
    Ok(part.to_vec())
}
