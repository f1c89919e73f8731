//! Logins at the addresses of a database host, each with its own timeout.
//!
//! If one timeout covered the lookup and all addresses, no login would succeed with a dead first name server,
//! or with a first address that drops packets, as IPv6 behind a firewall does. The attempts do not overlap,
//! because a standby could win against a slow primary.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::seq::SliceRandom as _;
use tokio::time::{Instant, timeout};
use unanimo_values::causes;

use crate::resolver::resolve_host;

/// Timeout of a lookup. Each dead name server takes five seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses of a host, at least one, in the order of the attempts.
pub struct HostAddresses(Vec<SocketAddr>);

impl HostAddresses {
    /// Resolves a host name, or parses an IP address.
    ///
    /// # Errors
    ///
    /// The lookup has failed or timed out. The error names the host.
    pub async fn resolve(host: &str) -> io::Result<Self> {
        let cause = match timeout(LOOKUP_TIMEOUT, resolve_host(host)).await {
            Ok(Ok(addresses)) if addresses.is_empty() => "it has no address".to_owned(),
            Ok(Ok(addresses)) => return Ok(Self(addresses)),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no name server answered within {LOOKUP_TIMEOUT:?}"),
        };
        Err(io::Error::other(format!(
            "cannot resolve the host {host}: {cause}"
        )))
    }

    /// Randomizes the order, for load balancing.
    pub fn shuffle(&mut self) {
        self.0.shuffle(&mut rand::rng());
    }

    /// Returns the first login that succeeds. `log_in` needs a timeout. It gets None for a link-local
    /// address, which the driver has to resolve itself, because an `IpAddr` lacks the interface.
    ///
    /// # Errors
    ///
    /// The first error for which `is_final` is true; no further address is tried after it. Otherwise the
    /// quickest error that is not from the operating system, if any, so that a closed port or a timeout at
    /// one address does not hide a refused password at another.
    pub async fn connect<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
        self,
        log_in: impl Fn(Option<IpAddr>) -> F,
        is_final: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        let mut errors = Vec::new();
        for address in self.0 {
            let has_scope = matches!(address, SocketAddr::V6(address) if address.scope_id() != 0);
            let started = Instant::now();
            match log_in((!has_scope).then_some(address.ip())).await {
                Ok(connection) => return Ok(connection),
                Err(error) if is_final(&error) => return Err(error),
                Err(error) => errors.push((error, started.elapsed())),
            }
        }
        errors.sort_by_key(|(error, took)| (is_os_error(error), *took));
        Err(errors.swap_remove(0).0)
    }
}

fn is_os_error(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| cause.downcast_ref().and_then(io::Error::raw_os_error).is_some())
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Connects to addresses that behave as described. Returns the result, and the seconds that it took.
    async fn connect(behaviours: [&str; 2]) -> (Result<(), io::ErrorKind>, u64) {
        let (addresses, started) = (
            vec!["[::1]:0".parse().unwrap(), "127.0.0.1:0".parse().unwrap()],
            Instant::now(),
        );
        let log_in = async |address: Option<IpAddr>| match behaviours[usize::from(address.unwrap().is_ipv4())]
        {
            "silent" => {
                sleep(Duration::from_secs(5)).await;
                Err(io::ErrorKind::TimedOut.into())
            }
            "closed" => Err(io::Error::from_raw_os_error(111)),
            "denies" => Err(io::ErrorKind::PermissionDenied.into()),
            "full" => Err(io::ErrorKind::QuotaExceeded.into()),
            _ => Ok(()),
        };
        let result = HostAddresses(addresses)
            .connect(log_in, |error| error.kind() == io::ErrorKind::QuotaExceeded)
            .await;
        (result.map_err(|error| error.kind()), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_address_neither_blocks_another_nor_hides_its_error() {
        let denied = Err(io::ErrorKind::PermissionDenied);
        for (behaviours, expected) in [
            (["silent", "accepts"], (Ok(()), 5)),
            (["closed", "accepts"], (Ok(()), 0)),
            (["closed", "denies"], (denied, 0)),
            (["denies", "closed"], (denied, 0)),
            (["silent", "denies"], (denied, 5)),
        ] {
            assert_eq!(connect(behaviours).await, expected, "{behaviours:?}");
        }
    }

    #[tokio::test]
    async fn only_a_final_error_ends_the_attempts() {
        assert_eq!(
            connect(["full", "accepts"]).await.0,
            Err(io::ErrorKind::QuotaExceeded)
        );
        assert_eq!(connect(["denies", "accepts"]).await.0, Ok(()));
    }

    #[tokio::test]
    async fn a_link_local_address_is_left_to_the_driver() {
        let addresses = HostAddresses(vec!["[fe80::1%2]:0".parse().unwrap()]);
        let given = addresses
            .connect(async |address| io::Result::Ok(address), |_| false)
            .await;
        assert_eq!(given.unwrap(), None);
    }
}
