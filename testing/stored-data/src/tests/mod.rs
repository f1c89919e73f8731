//! Today's code opens what each release has stored, and continues its work. The tests read none of the
//! libraries' tables, so they hold across any migration.

mod answers;
mod messages;
mod tickets;
mod transactions;

use std::fs;
use std::path::{Path, PathBuf};

use unanimo_harness::Flavor;

use crate::facts::Facts;
use crate::servers::{Login, Server, name_of};
use crate::write::dump::{LOGIN, NEW_SESSION};

const RELEASES: [&str; 2] = [FIRST, "1b5fe91a7"];

/// This release has neither results, attempts, escrow nor tickets, and does not run on MySQL.
const FIRST: &str = "f678d421";

/// The releases that run on the flavor [under test](Flavor::under_test).
fn releases() -> impl Iterator<Item = &'static str> {
    RELEASES
        .into_iter()
        .filter(|release| *release != FIRST || Flavor::under_test() == Flavor::MariaDb)
}

fn file(release: &str, name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(release);
    match release {
        FIRST => folder.join(name),
        _ => folder.join(name_of(Flavor::under_test())).join(name),
    }
}

fn facts(release: &str) -> Facts {
    serde_json::from_slice(&fs::read(file(release, "facts.json")).unwrap()).unwrap()
}

/// Loads a release's dump into an empty server, and prepares its transactions.
async fn load(release: &str, server: Server) -> Server {
    let dump = fs::read_to_string(file(release, &server.file())).unwrap();
    for part in dump.split(NEW_SESSION) {
        let login = part
            .strip_prefix(LOGIN)
            .and_then(|rest| rest.lines().next()?.split_once('@'));
        let login = login.map_or(server.admin(), |(user, database)| Login { user, database });
        server.query_as(login, part).await;
    }
    assert!(!server.prepared().await.is_empty());
    server
}
