//! Waits until a participant can take part in a transaction.

use tokio::time::sleep;

use super::Participant;
use crate::ReadyError;

impl Participant {
    /// Resolves when the cluster has registered this process, so that the next transaction is not refused.
    /// The participant has to be [served](Self::serve), too, or no coordinator reaches it.
    ///
    /// # Errors
    ///
    /// [`ReadyError::Stopped`] if the participant has stopped, for example because the cluster refuses it.
    /// [`ReadyError::TimedOut`] after [`ready_within`](crate::ParticipantOptions::ready_within), with the
    /// last error of the registration. The participant then keeps trying, and this call may be repeated.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        let (options, lifecycle) = (self.options(), self.lifecycle());
        // All are cancel-safe.
        tokio::select! {
            biased;
            reason = lifecycle.stopped() => Err(ReadyError::Stopped(reason)),
            () = lifecycle.ready() => Ok(()),
            () = sleep(options.ready_within) => Err(ReadyError::TimedOut {
                participant: options.name.clone(),
                waited: options.ready_within,
                coordinators: options.coordinators.clone(),
                last_error: lifecycle.registration_error(),
            }),
        }
    }
}
