//! Resolves host names with the system's resolver, and caches the answers of slow lookups.
//!
//! A dead first name server delays every lookup by five seconds, but callers abandon a connection attempt
//! sooner. If each retry started from scratch, none would connect. Fast answers are not cached, so that a
//! changed record applies to the next connection.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::net::lookup_host;
use tokio::time::Instant;
use unanimo_trace::LogLimiter;

/// The duration from which a lookup counts as slow.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// How long the answer of a slow lookup is cached. Exceeds the callers' default backoffs.
const TTL: Duration = Duration::from_secs(15);

static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

/// The addresses of a host, with port 0. The lookup continues if the future is dropped, so that a retry can
/// use its answer.
pub async fn resolve_host(host: &str) -> io::Result<Vec<SocketAddr>> {
    let query = (host.to_owned(), 0);
    RESOLVER
        .resolve(host, async { Ok(lookup_host(query).await?.collect()) })
        .await
}

/// Caches addresses as if a slow lookup had returned them. For tests, which cannot slow down the system's
/// resolver.
#[doc(hidden)]
pub fn cache_addresses(host: &str, addresses: Vec<SocketAddr>) {
    RESOLVER.cache(host.to_owned(), addresses);
}

#[derive(Clone, Default)]
struct Resolver(Arc<Mutex<SlowLookups>>);

#[derive(Default)]
struct SlowLookups {
    /// The addresses of each host, with the time of their arrival.
    answers: HashMap<String, (Vec<SocketAddr>, Instant)>,
    log: LogLimiter,
}

impl Resolver {
    /// Concurrent calls do not share a lookup, because one lost packet would then delay every retry.
    async fn resolve(
        &self,
        host: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Some(addresses) = self.cached(host) {
            return Ok(addresses);
        }
        let (resolver, host) = (self.clone(), host.to_owned());
        let task = tokio::spawn(async move {
            let started = Instant::now();
            let answer = lookup.await;
            resolver.record(host, &answer, started.elapsed());
            answer
        });
        task.await?
    }

    fn cached(&self, host: &str) -> Option<Vec<SocketAddr>> {
        let answers = &mut self.lock().answers;
        answers.retain(|_, (_, arrived)| arrived.elapsed() < TTL);
        answers.get(host).map(|(addresses, _)| addresses.clone())
    }

    fn record(&self, host: String, answer: &io::Result<Vec<SocketAddr>>, took: Duration) {
        if took < SLOW_LOOKUP {
            return;
        }
        // Logged here, because the caller may have timed out, and then reports only the timeout.
        let due = self.lock().log.admit();
        if let Some(omitted) = due {
            let error = answer.as_ref().err().map(tracing::field::display);
            tracing::warn!(
                host,
                ?took,
                error,
                omitted,
                "slow DNS lookup delays new connections; check the name servers"
            );
        }
        if let Ok(addresses) = answer {
            self.cache(host, addresses.clone());
        }
    }

    fn cache(&self, host: String, addresses: Vec<SocketAddr>) {
        self.lock().answers.insert(host, (addresses, Instant::now()));
    }

    fn lock(&self) -> MutexGuard<'_, SlowLookups> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn address(last: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last], 0).into()]
    }

    async fn answer(after: Duration, last: u8) -> io::Result<Vec<SocketAddr>> {
        sleep(after).await;
        Ok(address(last))
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_uses_the_answer_of_an_abandoned_lookup_until_it_expires() {
        let resolver = Resolver::default();
        timeout(2 * SECOND, resolver.resolve("a", answer(5 * SECOND, 1)))
            .await
            .unwrap_err();
        sleep(4 * SECOND).await;
        let retry = async |host| resolver.resolve(host, answer(Duration::ZERO, 2)).await.unwrap();
        assert_eq!((retry("a").await, retry("b").await), (address(1), address(2)));
        sleep(TTL).await;
        assert_eq!(retry("a").await, address(2));
    }

    #[tokio::test(start_paused = true)]
    async fn fast_answers_and_errors_are_not_cached() {
        let resolver = Resolver::default();
        let fail = async {
            answer(5 * SECOND, 1)
                .await
                .and(Err(io::ErrorKind::TimedOut.into()))
        };
        resolver.resolve("a", fail).await.unwrap_err();
        for last in [2, 3] {
            assert_eq!(
                resolver.resolve("a", answer(SECOND / 10, last)).await.unwrap(),
                address(last)
            );
        }
    }
}
