//! Marker files in the data folder that record a node's progress in joining a cluster.

use std::io;
use std::sync::Arc;

use unanimo_journal::Disk;

use super::LocalNode;

#[derive(Clone, Copy, Debug)]
pub(super) enum Marker {
    /// The node has confirmed with its peers that it is new.
    Waiting,
    /// The node is part of a cluster, or has answered a member.
    Formed,
}

impl Marker {
    fn file(self) -> &'static str {
        match self {
            Self::Waiting => "waiting-to-form",
            Self::Formed => "formed",
        }
    }
}

/// The markers of one data folder.
pub(super) struct Markers {
    folder: Arc<dyn Disk>,
    /// The text in each file, for operators.
    text: String,
}

impl Markers {
    pub(super) fn new(folder: Arc<dyn Disk>, local: &LocalNode) -> Self {
        let text = format!("cluster {} node {}\n", local.cluster, local.id);
        Self { folder, text }
    }

    pub(super) fn has(&self, marker: Marker) -> io::Result<bool> {
        let files = self.folder.list()?;
        Ok(files.iter().any(|name| name == marker.file()))
    }

    /// Makes a marker durable.
    pub(super) fn write(&self, marker: Marker) -> io::Result<()> {
        self.writer(marker)()
    }

    /// Returns a function that makes a marker durable.
    pub(super) fn writer(&self, marker: Marker) -> impl FnOnce() -> io::Result<()> + Send + 'static {
        let (folder, text) = (Arc::clone(&self.folder), self.text.clone());
        move || {
            let file = match folder.create(marker.file()) {
                // Syncs the directory anyway, because the process that created the marker may have crashed
                // before doing so.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return folder.sync_directory(),
                created => created?,
            };
            file.write_at(text.as_bytes(), 0)?;
            file.sync_all()?;
            folder.sync_directory()
        }
    }
}
