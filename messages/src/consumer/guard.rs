//! Runs a service's code. Panics and timeouts become errors.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::timeout;
use unanimo_core::panic_text;
use unanimo_sql::BoxError;

/// Runs `work` for at most `limit`. The error for a panic or a timeout contains `name`.
pub(crate) async fn guard<T>(
    name: &str,
    limit: Duration,
    work: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    match timeout(limit, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(done)) => done,
        Ok(Err(panic)) => Err(format!("{name} panicked: {}", panic_text(&*panic)).into()),
        Err(_) => Err(format!("{name} took longer than {limit:?}, and was cancelled").into()),
    }
}
