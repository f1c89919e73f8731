//! Runs a service's code. Panics and timeouts become errors.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::timeout;

use crate::sql::BoxError;

/// Runs `work` for at most `limit`. The error for a panic or a timeout contains `name`.
pub(crate) async fn guard<T>(
    name: &str,
    limit: Duration,
    work: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    match timeout(limit, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(done)) => done,
        Ok(Err(panic)) => Err(format!("{name} panicked: {}", text_of(&*panic)).into()),
        Err(_) => Err(format!("{name} took longer than {limit:?}, and was cancelled").into()),
    }
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("without a message")
}
