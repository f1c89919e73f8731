//! Connects to the first of several hosts that answers.
//!
//! `tokio-postgres` tries the next host only after an error, so a frozen server that accepts connections
//! would block all later hosts.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rand::seq::SliceRandom as _;
use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode};

pub(super) fn count_hosts(config: &Config) -> usize {
    config.get_hosts().len().max(config.get_hostaddrs().len())
}

/// One configuration for each host, in the order of the attempts. If the lists of hosts, addresses and ports
/// do not match in length, the configuration is returned whole, so that the driver reports the mismatch.
pub(super) fn split_hosts(config: &Config) -> Vec<Config> {
    let (hosts, addresses, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
    let count = hosts.len();
    if count < 2 || ![0, count].contains(&addresses.len()) || ![0, 1, count].contains(&ports.len()) {
        return vec![config.clone()];
    }
    let single = |(index, host): (usize, &Host)| {
        let mut single = without_hosts(config);
        match host {
            Host::Tcp(name) => single.host(name),
            // The server refuses TLS on a Unix socket. An address in `hostaddr` replaces the socket.
            Host::Unix(folder) if addresses.is_empty() => single.host_path(folder).ssl_mode(SslMode::Disable),
            Host::Unix(folder) => single.host_path(folder),
        };
        if let Some(address) = addresses.get(index) {
            single.hostaddr(*address);
        }
        if let Some(port) = ports.get(index).or(ports.first()) {
            single.port(*port);
        }
        single
    };
    let mut singles: Vec<Config> = hosts.iter().enumerate().map(single).collect();
    if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
        singles.shuffle(&mut rand::rng());
    }
    singles
}

/// The first host and its port, for error messages.
pub(super) fn host_name(config: &Config) -> String {
    let host = config.get_hosts().first().map(|host| match host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(folder) => folder.display().to_string(),
    });
    let port = config.get_ports().first().unwrap_or(&5432);
    format!("{} port {port}", host.unwrap_or_default())
}

/// Copies all settings except hosts, addresses and ports, because a `Config` cannot remove a host.
fn without_hosts(config: &Config) -> Config {
    let mut copy = Config::new();
    copy.ssl_mode(config.get_ssl_mode())
        .ssl_negotiation(config.get_ssl_negotiation())
        .keepalives(config.get_keepalives())
        .keepalives_idle(config.get_keepalives_idle())
        .target_session_attrs(config.get_target_session_attrs())
        .channel_binding(config.get_channel_binding())
        .load_balance_hosts(config.get_load_balance_hosts());
    config.get_user().map(|user| copy.user(user));
    config.get_password().map(|password| copy.password(password));
    config.get_dbname().map(|name| copy.dbname(name));
    config.get_options().map(|options| copy.options(options));
    config
        .get_application_name()
        .map(|name| copy.application_name(name));
    config
        .get_connect_timeout()
        .map(|time| copy.connect_timeout(*time));
    config
        .get_tcp_user_timeout()
        .map(|time| copy.tcp_user_timeout(*time));
    config
        .get_keepalives_interval()
        .map(|time| copy.keepalives_interval(time));
    config
        .get_keepalives_retries()
        .map(|count| copy.keepalives_retries(count));
    copy
}

/// Hedged attempts: the next starts after an error or after `delay`, and earlier ones continue, because their
/// host may only be slow. Returns the first success, or else all errors.
pub(super) async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    delay: Duration,
) -> Result<T, Vec<E>> {
    let (mut waiting, mut running) = (attempts.into_iter(), FuturesUnordered::new());
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next());
        match timeout(delay, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_host_keeps_all_settings() {
        let settings = "user=u password=p dbname=d options=o application_name=n sslmode=require sslnegotiation=direct \
                        connect_timeout=1 tcp_user_timeout=2 keepalives=0 keepalives_idle=3 keepalives_interval=4 keepalives_retries=5 \
                        target_session_attrs=read-write channel_binding=require";
        let config = |hosts: &str| format!("{settings} {hosts}").parse::<Config>().unwrap();
        for (hosts, expected) in [
            (
                "host=a,/b port=1",
                ["host=a port=1", "host=/b port=1 sslmode=disable"].as_slice(),
            ),
            (
                "host=a,/b hostaddr=::1,::2 port=1,2",
                &["host=a hostaddr=::1 port=1", "host=/b hostaddr=::2 port=2"],
            ),
            ("host=a,b port=1,2,3", &["host=a,b port=1,2,3"]),
        ] {
            let expected: Vec<Config> = expected.iter().map(|hosts| config(hosts)).collect();
            assert_eq!(split_hosts(&config(hosts)), expected, "{hosts}");
        }
    }
}
