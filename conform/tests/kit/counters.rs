//! The test participant of `docs/reference/conformance.md`, on the Rust library, with defects on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::{env, fs};

use serde_json::Value;
use unanimo_participant::{
    Bytes, ClusterId, Durable, Output, Participant, ParticipantId, ParticipantOptions,
};
use unanimo_participant::{Preparation, Reason, ResourceError, ResourceManager, TransactionId};
use unanimo_participant::{parse_operation, refusal_reason};

/// The variable that names the defect.
pub(crate) const DEFECT: &str = "COUNTERS_DEFECT";

#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Add(String),
    Refuse(Value),
}

struct Counters {
    file: PathBuf,
    defect: String,
    state: Mutex<State>,
}

struct State {
    /// The transactions that have added to each counter.
    commits: BTreeMap<String, BTreeSet<String>>,
    locks: BTreeMap<TransactionId, Bytes>,
}

impl Counters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }
}

impl ResourceManager for Counters {
    async fn prepare(&self, id: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        let counter = match parse_operation(&operation) {
            Ok(Operation::Add(counter)) => counter,
            Ok(Operation::Refuse(value)) => return Ok(Reason::refuse(value).into()),
            Err(error) => return Ok(refusal_reason(&error).into()),
        };
        let mut state = self.state();
        if state.locks.values().any(|locked| *locked == counter) {
            return Ok(Reason::busy("the counter is locked").into());
        }
        let value = state.commits.get(&counter).map_or(0, BTreeSet::len) + 1;
        let redo = Bytes::from(counter);
        state.locks.insert(id, redo.clone());
        Ok(Preparation::YesWith {
            redo,
            result: Output::new(value.to_string()),
        })
    }

    async fn commit(&self, id: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let mut state = self.state();
        state
            .commits
            .entry(String::from_utf8_lossy(&redo).into())
            .or_default()
            .insert(id.to_string());
        // The kit kills the process but cuts no power, so a rename is durable enough.
        let new = self.file.with_extension("new");
        let json = serde_json::to_vec(&state.commits).map_err(ResourceError::failed)?;
        fs::write(&new, json)
            .and_then(|()| fs::rename(new, &self.file))
            .map_err(ResourceError::failed)?;
        state.locks.remove(&id);
        Ok(Durable::Already)
    }

    async fn abort(&self, id: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        if self.defect != "abort" {
            self.state().locks.remove(&id);
        }
        Ok(())
    }

    async fn restore(&self, id: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        if self.defect != "restore" {
            self.state().locks.insert(id, redo);
        }
        Ok(())
    }
}

#[tokio::main]
pub(crate) async fn serve() -> Result<(), Box<dyn Error>> {
    let folder = PathBuf::from(env::var("CONFORM_FOLDER")?);
    let file = folder.join("counters.json");
    let commits = if file.exists() {
        serde_json::from_slice(&fs::read(&file)?)?
    } else {
        BTreeMap::new()
    };
    let state = Mutex::new(State {
        commits,
        locks: BTreeMap::new(),
    });
    let counters = Counters {
        file,
        defect: env::var(DEFECT).unwrap_or_default(),
        state,
    };
    let options = ParticipantOptions::new(
        ClusterId::new(&env::var("UNANIMO_CLUSTER")?)?,
        ParticipantId::new(&env::var("CONFORM_PARTICIPANT")?)?,
        format!("127.0.0.1:{}", env::var("CONFORM_PORT")?),
        [env::var("UNANIMO_COORDINATORS")?],
        folder.join("participant"),
    );
    let participant = Participant::spawn(options, counters).await?;
    Ok(participant.shutdown_after(std::future::pending::<()>()).await?)
}
