//! A private Prometheus server that evaluates the alert rules during a run without faults, in which no alert
//! may fire.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};
use unanimo_harness::PrometheusServer;
use unanimo_program::VERSION_AND_COMMIT;

use crate::workload::progress::Progress;

/// Grace period for alerts caused by process startup.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches the alerts of a run on a private Prometheus server.
pub(crate) struct AlertMonitor {
    prometheus: PrometheusServer,
    targets: usize,
}

impl AlertMonitor {
    /// Starts the server in this folder. It scrapes `targets` (each `host:port`) and evaluates the rules in
    /// the file `rules`.
    pub(crate) fn start(rules: &Path, folder: &Path, targets: &[String]) -> Result<Self, String> {
        let read = fs::read_to_string(rules);
        let text = read.map_err(|error| format!("cannot read {} (--alerts): {error}", rules.display()))?;
        let prometheus = PrometheusServer::start(&folder.join("prometheus"), targets, &text);
        Ok(Self {
            prometheus: prometheus.map_err(|error| error.to_string())?,
            targets: targets.len(),
        })
    }

    /// Watches until the load is over. Fails if an alert fires after the cluster has settled.
    pub(crate) async fn check_no_alert_fires(&self, progress: &Progress) -> Result<(), String> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while let Some(missing) = self.unsettled()? {
            if progress.now().over || Instant::now() >= deadline {
                return Err(format!("the cluster has not settled in time: {missing}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        progress.print_event(&format!("no alert is active at {VERSION_AND_COMMIT}"));
        while !progress.now().over {
            let firing = alerts_in(&self.prometheus, &["firing"])?;
            if !firing.is_empty() {
                return Err(format!("alerts fire in a healthy cluster: {firing:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Why the cluster has not settled yet: a process is not scraped, or an alert is still active. `None`
    /// once it has settled.
    fn unsettled(&self) -> Result<Option<String>, String> {
        let targets = query_api(&self.prometheus, "targets")?;
        let targets = targets["activeTargets"].as_array().into_iter().flatten();
        let scraped = targets.filter(|target| target["health"] == "up").count();
        if scraped < self.targets {
            return Ok(Some(format!(
                "{scraped} of {} processes are scraped",
                self.targets
            )));
        }
        let active = alerts_in(&self.prometheus, &["pending", "firing"])?;
        Ok((!active.is_empty()).then(|| format!("these alerts are active: {active:?}")))
    }
}

/// The alerts in one of these states, each as its name followed by the node, participant, consumer or
/// instance that it concerns.
pub fn alerts_in(prometheus: &PrometheusServer, states: &[&str]) -> Result<BTreeSet<String>, String> {
    let found = query_api(prometheus, "alerts")?;
    let alerts = found["alerts"].as_array().into_iter().flatten();
    let in_state = alerts.filter(|alert| states.iter().any(|state| alert["state"] == *state));
    let name = |alert: &Value| {
        let labels = &alert["labels"];
        let mut subjects = ["node", "participant", "consumer", "instance"].into_iter();
        let subject = subjects.find_map(|label| labels[label].as_str());
        let name = labels["alertname"].as_str().unwrap_or_default();
        format!("{name} {}", subject.unwrap_or_default())
    };
    Ok(in_state.map(name).collect())
}

/// Queries the Prometheus API, and returns the `data` field of the reply.
fn query_api(prometheus: &PrometheusServer, what: &str) -> Result<Value, String> {
    let reply = prometheus.get(&format!("/api/v1/{what}"));
    let reply = reply.ok_or("Prometheus does not answer")?;
    let mut reply: Value = serde_json::from_str(&reply).map_err(|error| format!("{error}: {reply}"))?;
    Ok(reply["data"].take())
}
