//! Messages from before the inbox's window.
//!
//! If the time in a message's id is older than the kept marks, a missing mark does not show that the message
//! is new. A consumer sets such a message aside, and runs its handler only at an operator's word. Without a
//! consumer the inbox refuses the message.

use std::sync::LazyLock;
use std::time::SystemTime;

use unanimo_sql::BoxError;
use unanimo_sql::check::{ACCEPT, is_accepted};

use super::mark::{Mark, day, day_in_id};
use super::{Inbox, findings};

/// The name with which [`ACCEPT`] lets late messages count as new.
const LATE_MESSAGES: &str = "late_messages";

static IS_ACCEPTED: LazyLock<bool> = LazyLock::new(|| is_accepted(LATE_MESSAGES));

impl Inbox {
    /// Whether the time in a message's id is so old that the mark of an earlier delivery may be deleted. The
    /// margin allows for a server whose clock is a day ahead.
    pub(crate) fn is_late(&self, id: &str) -> bool {
        let first_kept = day(SystemTime::now()) - self.window - 1;
        day_in_id(id).is_some_and(|day| day < first_kept)
    }

    /// Whether a message with this id needs an operator if it has no mark.
    pub(crate) fn needs_operator(&self, id: &str) -> bool {
        self.is_late(id) && !*IS_ACCEPTED
    }

    /// Fails for a late message that no consumer has let through. For a mark in an operation, its initiator
    /// has decided.
    pub(super) fn refuse_late(&self, mark: &Mark) -> Result<(), BoxError> {
        match mark.local_id().is_some_and(|id| self.needs_operator(id)) && !findings::is_in_handler() {
            true => Err(late_error(
                "Use the inbox in the task of a Consumer's handler, where an operator decides",
            )
            .into()),
            false => Ok(()),
        }
    }
}

/// The error for a late message without a mark. `remedy` is a sentence about this one message.
pub(crate) fn late_error(remedy: &str) -> String {
    format!(
        "the message's id is older than the inbox's window, so it is unknown whether the message was handled. {remedy}. To handle all \
         such messages as new, add {LATE_MESSAGES} to the environment variable {ACCEPT}"
    )
}
