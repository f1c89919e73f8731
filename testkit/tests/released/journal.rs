//! The released items of `unanimo-journal`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, task, thread};

use unanimo_journal::{
    AppendError, Disk, DiskFile, Ending, Failed, FrameKind, FrameStanding, InspectedFrame, InspectedSegment, Inspection, Journal, Known,
    Lose, OpenError, Options, ReadError, RealDisk, Replay, RunningWriter, Sequence, SimulatedDisk, Step, Unread, Writer, Writing,
};
use unanimo_participant::Bytes;

use crate::{AutoTraits, any, has_type};

fn append_error() {
    variants!(AppendError {
        TooLarge { journal: &'static str, length: usize, max: usize },
        Full { journal: &'static str, queued: usize, max: usize },
        Closed { journal: &'static str },
        Failed(Failed),
        ..
    });
    implements!(AppendError: Clone + Error + Send + Sync + Unpin);
    implements!(AppendError: From<Failed>);
    let _: fn(&AppendError) -> bool = AppendError::is_definite;
}

fn disk<T: Disk>() {
    implements!(T: Send + Sync + 'static);
    let _: &dyn Disk;
    let _: fn(&T) -> io::Result<Vec<String>> = T::list;
    let _: fn(&T, &str) -> io::Result<Arc<dyn DiskFile>> = T::create;
    let _: fn(&T, &str) -> io::Result<Arc<dyn DiskFile>> = T::open;
    let _: fn(&T, &str, &str) -> io::Result<()> = T::rename;
    let _: fn(&T, &str) -> io::Result<()> = T::remove;
    let _: fn(&T) -> io::Result<()> = T::sync_directory;

    struct Minimal;
    impl Disk for Minimal {
        fn list(&self) -> io::Result<Vec<String>> { any() }
        fn create(&self, _: &str) -> io::Result<Arc<dyn DiskFile>> { any() }
        fn open(&self, _: &str) -> io::Result<Arc<dyn DiskFile>> { any() }
        fn rename(&self, _: &str, _: &str) -> io::Result<()> { any() }
        fn remove(&self, _: &str) -> io::Result<()> { any() }
        fn sync_directory(&self) -> io::Result<()> { any() }
    }
}

fn disk_file<T: DiskFile>() {
    implements!(T: Send + Sync + 'static);
    let _: &dyn DiskFile;
    let _: fn(&T) -> io::Result<u64> = T::length;
    let _: fn(&T, &mut [u8], u64) -> io::Result<()> = T::read_at;
    let _: fn(&T, &[u8], u64) -> io::Result<()> = T::write_at;
    let _: fn(&T) -> io::Result<()> = T::sync_data;
    let _: fn(&T) -> io::Result<()> = T::sync_all;

    struct Minimal;
    impl DiskFile for Minimal {
        fn length(&self) -> io::Result<u64> { any() }
        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<()> { any() }
        fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> { any() }
        fn sync_data(&self) -> io::Result<()> { any() }
        fn sync_all(&self) -> io::Result<()> { any() }
    }
}

fn ending() {
    variants!(Ending {
        Empty,
        Sealed { last: Sequence, file: String, offset: u64 },
        Open { last: Sequence, file: String, offset: u64 },
        Torn { last: Sequence, file: String, offset: u64 },
        Damaged { last: Sequence, file: String, offset: u64, proven: Sequence, proof_file: String, proof_offset: u64 },
        Headless,
    });
    implements!(Ending: Clone + Debug + Display + Eq + AutoTraits);
}

fn failed() {
    implements!(Failed: Clone + Error + Send + Sync + Unpin);
    let _: fn(&Failed) -> &'static str = Failed::operation;
    let _: fn(&Failed) -> &str = Failed::file;
    let _: fn(&Failed) -> io::ErrorKind = Failed::kind;
    let _: fn(&Failed) -> Option<i32> = Failed::raw_os_error;
}

fn frame_kind() {
    variants!(FrameKind { Begin, Record, Truncation, Release, Seal, .. });
    implements!(FrameKind: Copy + Debug + Eq + AutoTraits);
}

fn frame_standing() {
    variants!(FrameStanding { Valid, Stray, Invalid });
    implements!(FrameStanding: Copy + Debug + Eq + AutoTraits);
}

fn inspect_function() {
    let _: fn(&dyn Disk) -> io::Result<Inspection> = unanimo_journal::inspect;
}

fn inspected_frame() {
    fields!(InspectedFrame {
        offset: u64,
        kind: Option<FrameKind>,
        sequence: Sequence,
        durable_before: Sequence,
        position: Option<Sequence>,
        length: u64,
        preview: Vec<u8>,
        standing: FrameStanding,
    });
    implements!(InspectedFrame: Clone + Debug + Display + AutoTraits);
}

fn inspected_segment() {
    fields!(InspectedSegment {
        file: String,
        number: u64,
        length: u64,
        header_fault: Option<String>,
        frames: Vec<InspectedFrame>,
        tail: Option<u64>,
        leftover: Option<Range<u64>>,
    });
    implements!(InspectedSegment: Clone + Debug + Display + AutoTraits);
}

fn inspection() {
    fields!(Inspection { segments: Vec<InspectedSegment>, ending: Ending, problems: Vec<String> });
    implements!(Inspection: Clone + Debug + Display + AutoTraits);
}

fn journal() {
    implements!(Journal: Clone + Debug + Send + Sync + Unpin);
    let _: fn(Arc<dyn Disk>, Options, &mut Replay<'_>) -> Result<(Journal, Writer), OpenError> = Journal::open;
    let _: fn(Arc<dyn Disk>, Options, Option<&Known<'_>>, &mut Replay<'_>) -> Result<(Journal, Writer, Unread), OpenError> = Journal::open_as_known;
    fn append(a: &Journal, b: impl Into<Bytes>, c: impl FnOnce(Result<(), Failed>) + Send + 'static) -> Result<Sequence, AppendError> {
        Journal::append(a, b, c)
    }
    fn append_patiently(a: &Journal, b: impl Into<Bytes>, c: impl FnOnce(Result<(), Failed>) + Send + 'static)
        -> Result<Sequence, AppendError> { Journal::append_patiently(a, b, c) }
    let _: fn(&Journal) = Journal::hurry;
    fn append_lazily(a: &Journal, b: impl Into<Bytes>) -> Result<Sequence, AppendError> { Journal::append_lazily(a, b) }
    fn append_durable(a: &Journal, b: impl Into<Bytes>)
        -> Result<(Sequence, impl Future<Output = Result<(), Failed>> + Send + 'static), AppendError> { Journal::append_durable(a, b) }
    fn truncate_after(a: &Journal, b: Sequence, c: impl Into<Bytes>, d: impl FnOnce(Result<(), Failed>) + Send + 'static)
        -> Result<Sequence, AppendError> { Journal::truncate_after(a, b, c, d) }
    let _: fn(&Journal, Sequence) = Journal::release_before;
    let _: fn(&Journal, Sequence) -> Result<Bytes, ReadError> = Journal::read;
    let _: fn(&Journal) -> Sequence = Journal::first;
    let _: fn(&Journal) -> Sequence = Journal::next;
    let _: fn(&Journal) -> Sequence = Journal::durable;
    let _: fn(&Journal) -> usize = Journal::queued_bytes;
    fn on_failure(a: &Journal, b: impl FnOnce(Failed) + Send + 'static) { Journal::on_failure(a, b) }
    fn on_durable(a: &Journal, b: impl Fn() + Send + Sync + 'static) { Journal::on_durable(a, b) }
    let _: fn(&Journal) = Journal::close;
}

fn known<'a>() {
    fields!(Known {
        from: Sequence,
        also: BTreeSet<Sequence>,
        released: Sequence,
        landmark: Sequence,
        recognise: &'a dyn Fn(&[u8]) -> bool,
    });
    implements!(Known<'static>: Unpin);
}

fn lose() {
    variants!(Lose { Nothing, Data });
    implements!(Lose: Copy + Debug + Eq + AutoTraits);
}

fn open_error() {
    variants!(OpenError {
        Options { journal: &'static str, reason: String },
        Disk(Failed),
        ForeignFile { journal: &'static str, file: String },
        MissingSegment { journal: &'static str, file: String, reason: String, repair: &'static str },
        UnusableSegment { journal: &'static str, file: String, reason: String, repair: &'static str },
        Damaged { journal: &'static str, file: String, offset: u64, last_good: Sequence, proven: Sequence, proof_file: String, proof_offset: u64, repair: &'static str },
        Unfamiliar { journal: &'static str, sequence: Sequence },
        Refused { journal: &'static str, sequence: Sequence, source: Box<dyn Error + Send + Sync> },
        ..
    });
    implements!(OpenError: Error + Send + Sync + Unpin);
    implements!(OpenError: From<Failed>);
}

fn options() {
    fields!(Options {
        name: &'static str,
        repair: &'static str,
        segment_bytes: u64,
        max_record_bytes: u32,
        max_queued_bytes: usize,
        max_group_bytes: usize,
        reads_back: bool,
        patience: Duration,
    });
    implements!(Options: Clone + Debug + Eq + AutoTraits);
    let _: fn(&'static str) -> Options = Options::new;
}

fn read_error() {
    variants!(ReadError {
        ReplayedOnly { journal: &'static str, sequence: Sequence },
        NotYet { journal: &'static str, sequence: Sequence, next: Sequence },
        Released { journal: &'static str, sequence: Sequence, first: Sequence },
        Truncated { journal: &'static str, sequence: Sequence },
        Damaged { journal: &'static str, sequence: Sequence, file: String, offset: u64 },
        Disk { journal: &'static str, sequence: Sequence, file: String, source: io::Error },
        ..
    });
    implements!(ReadError: Error + Send + Sync + Unpin);
}

fn real_disk() {
    implements!(RealDisk: Debug + Disk + AutoTraits);
    fn open(a: impl Into<PathBuf>) -> io::Result<RealDisk> { RealDisk::open(a) }
    fn open_read_only(a: impl Into<PathBuf>) -> io::Result<RealDisk> { RealDisk::open_read_only(a) }
}

fn replay<'a>() {
    has_type::<Box<dyn FnMut(Sequence, &[u8]) -> Result<(), Box<dyn Error + Send + Sync>> + 'a>>(any::<Box<Replay<'a>>>());
}

fn running_writer() {
    variants!(RunningWriter { Thread(thread::JoinHandle<()>), Task(tokio::task::JoinHandle<()>) });
    implements!(RunningWriter: Debug + Send + Sync + Unpin);
    let _: fn(Writer, Writing) -> io::Result<RunningWriter> = RunningWriter::start;
    fn ended(a: RunningWriter) -> impl Future<Output = ()> + Send { RunningWriter::ended(a) }
}

fn sequence() {
    implements!(Sequence: Copy + Debug + Default + Display + Hash + Ord + AutoTraits);
    const _: Sequence = Sequence::BEFORE_FIRST;
    const _: Sequence = Sequence::FIRST;
    const fn new(a: u64) -> Sequence { Sequence::new(a) }
    const fn get(a: Sequence) -> u64 { Sequence::get(a) }
    const fn next(a: Sequence) -> Sequence { Sequence::next(a) }
    const fn previous(a: Sequence) -> Sequence { Sequence::previous(a) }
}

fn simulated_disk() {
    implements!(SimulatedDisk: Clone + Debug + Default + Disk + AutoTraits);
    const _: i32 = SimulatedDisk::EIO;
    const _: i32 = SimulatedDisk::ENOSPC;
    let _: fn() -> SimulatedDisk = SimulatedDisk::new;
    let _: fn(&SimulatedDisk, u64) = SimulatedDisk::crash;
    let _: fn(&SimulatedDisk) = SimulatedDisk::crash_losing_everything;
    let _: fn(&SimulatedDisk) = SimulatedDisk::power_on;
    let _: fn(&SimulatedDisk, u64) = SimulatedDisk::power_off_at_operation;
    let _: fn(&SimulatedDisk, u64, Lose) = SimulatedDisk::fail_nth_sync;
    let _: fn(&SimulatedDisk, u64, i32) = SimulatedDisk::fail_nth_write;
    let _: fn(&SimulatedDisk) -> u64 = SimulatedDisk::operations;
    let _: fn(&SimulatedDisk) -> u64 = SimulatedDisk::syncs;
    let _: fn(&SimulatedDisk) -> u64 = SimulatedDisk::writes;
    let _: fn(&SimulatedDisk, &str, u64, u8) = SimulatedDisk::flip_bit;
    let _: fn(&SimulatedDisk, &str, u64) = SimulatedDisk::truncate;
    let _: fn(&SimulatedDisk, &str, &[u8]) = SimulatedDisk::put;
    let _: fn(&SimulatedDisk, &str) -> Option<Vec<u8>> = SimulatedDisk::contents;
    let _: fn(&SimulatedDisk) -> SimulatedDisk = SimulatedDisk::fork;
}

fn step() {
    variants!(Step { Wrote { records: usize, durable: bool }, Kept, Sealed, Idle, Closed, Failed, .. });
    implements!(Step: Copy + Debug + Eq + AutoTraits);
}

fn unread() {
    implements!(Unread: Send + Sync + Unpin);
    let _: fn(&mut Unread, &Journal) -> Result<bool, OpenError> = Unread::check_next;
}

fn writer() {
    implements!(Writer: Send + Unpin);
    let _: fn(Writer) -> io::Result<thread::JoinHandle<()>> = Writer::spawn;
    let _: fn(Writer) = Writer::run;
    let _: fn(&mut Writer, &mut task::Context<'_>) -> task::Poll<()> = Writer::poll_work;
    let _: fn(&mut Writer) -> Step = Writer::step;
}

fn writing() {
    variants!(Writing { Threads, Tasks, SlowTasks(Duration) });
    implements!(Writing: Copy + Debug + Default + Eq + AutoTraits);
}
