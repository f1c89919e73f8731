//! The released items of `unanimo-table`.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use unanimo_table::{
    BackgroundWriter, Batch, CheckpointStep, CheckpointWriter, Checkpointer, Entry, MAX_BATCH_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    MemoryTable, Opened, PackedTable, Part, SledOptions, SledTable, Table, TableError, WriteBackStep, WriteBackTable,
};

use crate::{AutoTraits, any, has_type};

fn background_writer() {
    implements!(BackgroundWriter: Debug + Send + Unpin + UnwindSafe + RefUnwindSafe);
    let _: fn(BackgroundWriter) -> io::Result<thread::JoinHandle<()>> = BackgroundWriter::spawn;
    let _: fn(BackgroundWriter) = BackgroundWriter::run;
    let _: fn(&mut BackgroundWriter) -> WriteBackStep = BackgroundWriter::step;
}

fn batch() {
    implements!(Batch: Clone + Debug + Default + Eq + AutoTraits);
    let _: fn() -> Batch = Batch::new;
    fn put(a: &mut Batch, b: impl AsRef<[u8]>, c: impl Into<Vec<u8>>) -> &mut Batch { Batch::put(a, b, c) }
    fn remove(a: &mut Batch, b: impl AsRef<[u8]>) -> &mut Batch { Batch::remove(a, b) }
    let _: fn(&Batch) -> usize = Batch::len;
    let _: fn(&Batch) -> bool = Batch::is_empty;
    let _: fn(&Batch) -> usize = Batch::bytes;
    fn changes(a: &Batch) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> { Batch::changes(a) }
}

fn checkpoint_step() {
    variants!(CheckpointStep { Idle, Written { callers: usize }, Failed, Closed });
    implements!(CheckpointStep: Copy + Debug + Eq + AutoTraits);
}

fn checkpoint_writer() {
    implements!(CheckpointWriter: Debug + Send + Sync + Unpin);
    let _: fn(CheckpointWriter) -> io::Result<thread::JoinHandle<()>> = CheckpointWriter::spawn;
    let _: fn(CheckpointWriter) = CheckpointWriter::run;
    let _: fn(&mut CheckpointWriter) -> CheckpointStep = CheckpointWriter::step;
}

fn checkpointer() {
    implements!(Checkpointer: Clone + Debug + AutoTraits);
    let _: fn(Arc<dyn Table>) -> (Checkpointer, CheckpointWriter) = Checkpointer::new;
    fn durable(a: &Checkpointer, b: impl FnOnce(Result<(), TableError>) + Send + 'static) { Checkpointer::durable(a, b) }
    fn durable_soon(a: &Checkpointer, b: impl FnOnce(Result<(), TableError>) + Send + 'static) { Checkpointer::durable_soon(a, b) }
    fn wait_durable(a: &Checkpointer) -> impl Future<Output = Result<(), TableError>> + Send + 'static { Checkpointer::wait_durable(a) }
    fn on_failure(a: &Checkpointer, b: impl FnOnce(TableError) + Send + 'static) { Checkpointer::on_failure(a, b) }
    let _: fn(&Checkpointer) = Checkpointer::close;
}

fn constants() {
    const _: usize = MAX_BATCH_BYTES;
    const _: usize = MAX_KEY_BYTES;
    const _: usize = MAX_VALUE_BYTES;
}

fn entry() {
    has_type::<(Vec<u8>, Vec<u8>)>(any::<Entry>());
}

fn memory_table() {
    implements!(MemoryTable: Clone + Debug + Default + Table + AutoTraits);
    let _: fn() -> MemoryTable = MemoryTable::new;
    let _: fn(&MemoryTable, u64) -> usize = MemoryTable::crash;
    let _: fn(&MemoryTable) = MemoryTable::fail_next_checkpoint;
    let _: fn(&MemoryTable) = MemoryTable::fail_next_apply;
    let _: fn(&MemoryTable) -> u64 = MemoryTable::checkpoints;
}

fn opened() {
    fields!(Opened { table: SledTable, set_aside: Option<PathBuf> });
    implements!(Opened: Debug + Send + Sync + Unpin);
}

fn packed_table() {
    implements!(PackedTable: Debug + Table + Send + Sync + Unpin);
    let _: fn(Arc<dyn Table>) -> PackedTable = PackedTable::new;
}

fn part() {
    variants!(Part { Key, Value, Batch });
    implements!(Part: Copy + Debug + Display + Eq + AutoTraits);
}

fn sled_options() {
    fields!(SledOptions { name: &'static str, cache_bytes: u64 });
    implements!(SledOptions: Clone + Debug + AutoTraits);
    const _: u64 = SledOptions::DEFAULT_CACHE_BYTES;
    let _: fn(&'static str) -> SledOptions = SledOptions::new;
}

fn sled_table() {
    implements!(SledTable: Debug + Table + Send + Sync + Unpin);
    fn open(a: impl AsRef<Path>, b: SledOptions) -> Result<Opened, TableError> { SledTable::open(a, b) }
    let _: fn(&SledTable) -> Result<(), TableError> = SledTable::rebuilt;
}

fn table<T: Table>() {
    implements!(T: Send + Sync + 'static);
    let _: &dyn Table;
    let _: fn(&T, &[u8]) -> Result<Option<Vec<u8>>, TableError> = T::get;
    let _: fn(&T, Batch) -> Result<(), TableError> = T::apply;
    let _: fn(&T, &[u8], Option<&[u8]>, usize) -> Result<Vec<Entry>, TableError> = T::scan;
    let _: fn(&T) -> Result<(), TableError> = T::checkpoint;

    struct Minimal;
    impl Table for Minimal {
        fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, TableError> { any() }
        fn apply(&self, _: Batch) -> Result<(), TableError> { any() }
        fn scan(&self, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Entry>, TableError> { any() }
        fn checkpoint(&self) -> Result<(), TableError> { any() }
    }
}

fn table_error() {
    variants!(TableError {
        TooLarge { part: Part, bytes: usize, limit: usize },
        EmptyKey,
        Failed { table: &'static str, operation: &'static str, reason: Arc<str> },
        Closed,
        Locked { directory: PathBuf },
        OtherTable { directory: PathBuf, expected: String, found: String },
        NotATable { directory: PathBuf, entry: String },
        Open { operation: &'static str, path: PathBuf, reason: Arc<str> },
        ..
    });
    implements!(TableError: Clone + Error + AutoTraits);
    let _: fn(&TableError) -> bool = TableError::is_definite;
}

fn write_back_step() {
    variants!(WriteBackStep { Idle, Written { keys: usize }, Failed, Closed });
    implements!(WriteBackStep: Copy + Debug + Eq + AutoTraits);
}

fn write_back_table() {
    implements!(WriteBackTable: Debug + Table + Send + Sync + Unpin);
    let _: fn(Arc<dyn Table>) -> (WriteBackTable, BackgroundWriter) = WriteBackTable::new;
}
