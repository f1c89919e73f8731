//! Today's code opens what each release has stored, and continues its work. The tests read none of the
//! libraries' tables, so they hold across any migration.

mod messages;
mod transactions;

use std::fs;
use std::path::{Path, PathBuf};

use crate::facts::Facts;
use crate::servers::Server;
use crate::write::dump::NEW_SESSION;

const RELEASES: [&str; 1] = ["f678d421"];

fn file(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(release).join(name)
}

fn facts(release: &str) -> Facts {
    serde_json::from_slice(&fs::read(file(release, "facts.json")).unwrap()).unwrap()
}

/// Loads a release's dump into an empty server, and prepares its transactions.
async fn load(release: &str, server: Server) -> Server {
    let dump = fs::read_to_string(file(release, server.file())).unwrap();
    for part in dump.split(NEW_SESSION) {
        server.query(part).await;
    }
    assert!(!server.prepared().await.is_empty());
    server
}
