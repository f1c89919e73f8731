//! The ids and the list of sagas, for operators.

use std::fmt;
use std::io;
use std::str::FromStr;

use serde_json::json;
use unanimo_messages::saga::{Instance, Sagas, Status};
use unanimo_messages::{BoxError, Database};

use crate::json::SagaObject;
use crate::letter::{LetterId, timestamp};
use crate::table::{LAST_WIDTH, WIDTH, cell};

/// Sagas fetched per query. The number is low, because the state of each saga may be many megabytes long.
const PAGE: u16 = 20;

/// Identifies a saga, or a dead letter or refused message that may be a saga's command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SagaId {
    Letter(LetterId),
    /// A saga, identified by the name of its kind and by its id. The id may contain slashes.
    Saga {
        name: String,
        id: String,
    },
}

impl fmt::Display for SagaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Letter(id) => write!(f, "{id}"),
            Self::Saga { name, id } => write!(f, "saga/{name}/{id}"),
        }
    }
}

impl FromStr for SagaId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let saga = text.strip_prefix("saga/").and_then(|saga| saga.split_once('/'));
        if let Some((name, id)) = saga {
            let (name, id) = (name.to_owned(), id.to_owned());
            return Ok(Self::Saga { name, id });
        }
        let letter = text.parse().map(Self::Letter);
        letter.map_err(|_| "expected a message id such as inbox/7 (see `list`), or saga/SAGA/ID with the columns of `sagas`")
    }
}

/// The columns of `sagas`.
pub(crate) const COLUMNS: [&str; 6] = ["SAGA", "ID", "STATUS", "STEP", "SINCE", "ERROR"];

/// Passes the sagas that have not ended, and the names of their kinds, to `show`, page by page, until it
/// returns false. Within a kind, the sagas that need an operator come first.
pub(crate) async fn read<D: Database + Clone>(
    database: &D,
    mut show: impl FnMut(&str, &[Instance]) -> io::Result<bool>,
) -> Result<(), BoxError> {
    for name in Sagas::names(database.clone()).await? {
        let sagas = Sagas::new(database.clone(), &name);
        for status in [Status::NeedsOperator, Status::Running, Status::Compensating] {
            let mut last = String::new();
            loop {
                let page = sagas.list(status, &last, PAGE).await?;
                let Some(end) = page.last() else { break };
                last.clone_from(&end.id);
                if !show(&name, &page)? {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

/// The current step for operators: `charge`, or `charge:compensation` while it is being compensated. No step
/// has a colon in its name.
pub(crate) fn step(saga: &Instance) -> String {
    match saga.reason {
        Some(_) => format!("{}:compensation", saga.step),
        None => saga.step.clone(),
    }
}

/// Fails unless the saga is at `expected`, the step that the operator named. `expected` may be omitted only
/// for a saga that needs an operator, because any other saga may have moved on.
pub(crate) fn check_step(id: &SagaId, saga: &Instance, expected: Option<&str>) -> Result<(), BoxError> {
    let step = step(saga);
    let is_expected = match expected {
        Some(expected) => expected == step,
        None => saga.status == Status::NeedsOperator,
    };
    // A saga without a step has ended. It passes this check, because `Sagas::skip` refuses it.
    if is_expected || saga.step.is_empty() {
        return Ok(());
    }
    Err(format!(
        "no step was skipped, because {id} is at the step {step}: to skip that step, run `unanimo messages skip {id} --step {step}`"
    )
    .into())
}

/// A saga in the columns of [`COLUMNS`].
pub(crate) fn row(name: &str, saga: &Instance) -> [String; COLUMNS.len()] {
    // The error of the last attempt is more useful than the reason for the compensation.
    let error = saga.error.as_deref().or(saga.reason.as_deref());
    [
        // Not truncated, because other commands take these two as their argument.
        cell(name, usize::MAX),
        cell(&saga.id, usize::MAX),
        status(saga).replace('_', " "),
        cell(&step(saga), WIDTH),
        timestamp(saga.since).date().to_string(),
        cell(error.unwrap_or_default(), LAST_WIDTH),
    ]
}

/// A saga as a JSON object. Scripts read it, so names and meanings must not change.
pub(crate) fn object<'a>(name: &str, saga: &'a Instance) -> SagaObject<'a> {
    let fields = json!({
        "saga": name,
        "id": saga.id,
        "status": status(saga),
        "step": saga.step,
        "since_unix_ms": timestamp(saga.since).unix_ms(),
        "compensated_because": saga.reason,
        "error": saga.error,
    });
    SagaObject::new(fields, &saga.state)
}

fn status(saga: &Instance) -> &'static str {
    match saga.status {
        Status::Running => "running",
        Status::Compensating => "compensating",
        Status::Finished => "finished",
        Status::Compensated => "compensated",
        Status::NeedsOperator => "needs_operator",
    }
}
