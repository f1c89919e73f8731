//! Fail-stop of a replica: the first storage error or panic is latched and reported to the process, which has
//! to exit (R10).

use std::any::Any;
use std::fmt::Display;
use std::future::Future;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures::FutureExt as _;
use thiserror::Error;
use tokio::sync::watch;
use unanimo_core::mutants::{self, Mutant};

/// Why a replica has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Cause {
    /// The content of the disk or the table is unknown.
    #[error("{0}")]
    Storage(String),
    /// A task that the node needs has panicked.
    #[error("{task} panicked: {message}")]
    Panic { task: &'static str, message: String },
}

/// Keeps the first cause; later ones are its consequences.
#[derive(Clone)]
pub(super) struct NodeFailure {
    first: Arc<watch::Sender<Option<Cause>>>,
}

impl NodeFailure {
    pub(super) fn new() -> Self {
        Self {
            first: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Reports a storage error. May be called from any thread.
    pub(super) fn report(&self, reason: impl Display) {
        self.latch(Cause::Storage(reason.to_string()));
    }

    fn latch(&self, cause: Cause) {
        self.first.send_if_modified(|first| {
            if first.is_some() {
                return false;
            }
            tracing::error!(reason = %cause, "replica failed and stopped");
            *first = Some(cause);
            true
        });
    }

    /// Runs a task that the node needs. A panic in it fails the replica.
    pub(super) fn supervise<F: Future>(
        &self,
        task: &'static str,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let failure = self.clone();
        AssertUnwindSafe(future)
            .catch_unwind()
            .map(move |ended| match ended {
                Ok(output) => output,
                Err(panic) => {
                    if !mutants::is_on(Mutant::M32) {
                        let message = message_of(&*panic);
                        failure.latch(Cause::Panic { task, message });
                    }
                    resume_unwind(panic)
                }
            })
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<Cause>> {
        self.first.subscribe()
    }

    pub(super) fn reason(&self) -> Option<String> {
        self.first.borrow().as_ref().map(Cause::to_string)
    }
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no message").to_owned()
}
