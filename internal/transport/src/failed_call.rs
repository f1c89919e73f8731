//! What a failed call proves about its connection.
//!
//! A call that fails without a reply may have taken effect. Sometimes the causes of its error prove that it
//! has not, because it never left this process or the server never read it. Only then may a client report a
//! definite error (R13).
//!
//! A reply may also show that the connection leads to the wrong process, so that it has to be replaced.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::Instant;
use tonic::{Code, Status};
use unanimo_core::causes;
use unanimo_proto::{ErrorReason, reason_of};

/// Marks a call that was never sent.
#[derive(Clone, Copy, Debug, Error)]
#[error("the call was not sent")]
struct UnsentCall;

/// The error of a call that was cancelled before it was sent. See [`never_sent`].
pub fn not_sent(message: impl Into<String>) -> Status {
    let mut status = Status::unavailable(message);
    status.set_source(Arc::new(UnsentCall));
    status
}

/// Whether the call was never sent, for example because no connection could be made: it started nothing.
pub fn never_sent(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| {
        let of_hyper = cause.downcast_ref::<hyper_util::client::legacy::Error>();
        cause.is::<tonic::ConnectError>()
            || cause.is::<UnsentCall>()
            || of_hyper.is_some_and(|error| error.is_connect())
    })
}

/// Whether the server has processed no message of the call: it was [`never_sent`], or a graceful shutdown of
/// its connection has refused it (RFC 9113, section 8.7).
///
/// The server may have seen the headers, because hyper also reports a `GOAWAY` that arrives between the
/// headers and the body. So this proves nothing about a method that acts before it has read a message.
pub fn never_processed(status: &Status) -> bool {
    let is_refused = |error: &h2::Error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    };
    never_sent(status)
        || causes(status).any(|cause| {
            // hyper cancels only requests whose body it has not sent.
            cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
                || cause.downcast_ref().is_some_and(is_refused)
        })
}

/// The minimum age at which a misdirected connection is replaced. Limits the rate of reconnects while an
/// address stays wrong.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the call reached the wrong process, which may be any gRPC server. A host name is resolved only for
/// a new connection, so the existing one stays misdirected even after a stale DNS record is corrected.
pub fn is_misdirected(error: &Status) -> bool {
    error.code() == Code::Unimplemented
        || matches!(
            reason_of(error),
            Some(ErrorReason::WrongTarget | ErrorReason::WrongCluster)
        )
}

/// The time since a connection was made.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionAge(Instant);

impl ConnectionAge {
    /// The age of a new connection.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Whether the connection is old enough to be replaced if it is [misdirected](is_misdirected).
    pub fn allows_reconnect(&self) -> bool {
        self.0.elapsed() >= RECONNECT_INTERVAL
    }
}
