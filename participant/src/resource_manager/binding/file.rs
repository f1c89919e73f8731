//! The folder's side of a binding: one line of text beside the journal's segments, replaced atomically.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use thiserror::Error;
use unanimo_journal::Disk;

use super::table::{BINDINGS, Binding};
use crate::DiskExecutor;
use crate::blocking::run_blocking;

const NAME: &str = "binding";
const TEMPORARY_NAME: &str = "binding.new";

/// Longer than any valid file.
const MAX_BYTES: u64 = 128;

#[derive(Debug, Error)]
pub(super) enum BindingFileError {
    #[error("cannot read or write journal/{NAME} in the data folder")]
    Io(#[from] io::Error),
    #[error(
        "journal/{NAME} in the data folder is damaged, or has the format of a later version: to bind the folder again, delete \
         the file and this participant's row in {BINDINGS}"
    )]
    Malformed,
}

pub(crate) struct BindingFile {
    disk: Arc<dyn Disk>,
    executor: DiskExecutor,
}

impl BindingFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, executor: DiskExecutor) -> Self {
        Self { disk, executor }
    }

    /// None if the folder has no binding.
    pub(super) async fn read(&self) -> Result<Option<Binding>, BindingFileError> {
        let disk = Arc::clone(&self.disk);
        let read = move || {
            let file = match disk.open(NAME) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                opened => opened?,
            };
            let mut bytes = vec![0; file.length()?.min(MAX_BYTES) as usize];
            file.read_at(&mut bytes, 0)?;
            parse(&bytes).map(Some).ok_or(BindingFileError::Malformed)
        };
        run_blocking(self.executor, read).await
    }

    /// Returns when the binding is durable.
    pub(super) async fn write(&self, binding: Binding) -> Result<(), BindingFileError> {
        let disk = Arc::clone(&self.disk);
        let write = move || {
            match disk.remove(TEMPORARY_NAME) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed?,
            }
            let file = disk.create(TEMPORARY_NAME)?;
            file.write_at(encode(binding).as_bytes(), 0)?;
            file.sync_all()?;
            disk.rename(TEMPORARY_NAME, NAME)?;
            Ok(disk.sync_directory()?)
        };
        run_blocking(self.executor, write).await
    }
}

fn encode(Binding { folder, version }: Binding) -> String {
    let fields = format!("format=1 folder={folder} version={version}");
    format!("{fields} crc32c={:08x}\n", crc32c::crc32c(fields.as_bytes()))
}

fn parse(bytes: &[u8]) -> Option<Binding> {
    let fields = str::from_utf8(bytes).ok()?.strip_prefix("format=1 folder=")?;
    let (folder, version) = fields.split_once(" crc32c=")?.0.split_once(" version=")?;
    let binding = Binding {
        folder: folder.parse().ok()?,
        version: version.parse().ok()?,
    };
    (encode(binding).as_bytes() == bytes).then_some(binding)
}
