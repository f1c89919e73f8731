//! Holds some calls to a participant and delivers them later out of order: after their transactions have
//! progressed, and possibly after a restart of the participant.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::answers::Answers;
use super::recorded_calls::{Message, RecordedCall, RecordedCalls, members_of};
use super::tap_calls::call_tap;
use super::{FIRST_CALL_TIMEOUT, TIMEOUT, channels, to_participants};
use crate::cluster::{CLUSTER, Caller, Cluster, Member};
use crate::late::{DeliveryKind, LateAnswers};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};
use crate::tap::HoldRequest;
use crate::tap::tap_client::TapClient;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Hold {
    holding: Option<ActiveHold>,
    answers: Answers,
}

struct ActiveHold {
    at: Member,
    /// Randomises the order of delivery.
    random: StdRng,
    restart: bool,
    call_log: RecordedCalls,
    held: Vec<RecordedCall>,
}

impl Fault for Hold {
    fn name(&self) -> &'static str {
        "hold-messages"
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(300..1500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let at = Member::Participant(random.random_range(1..=cluster.layout().participants));
            let hold = HoldRequest {
                prepares: random.random_range(1..6),
                commits: random.random_range(1..6),
                aborts: random.random_range(0..4),
                silent: random.random_bool(0.5),
            };
            let (restart, random) = (random.random_bool(0.4), StdRng::from_rng(random));
            let mut holding = ActiveHold {
                at,
                random,
                restart,
                call_log: RecordedCalls::default(),
                held: Vec::new(),
            };
            send_hold(cluster, at, hold).await?;
            let deadline = Instant::now() + FIRST_CALL_TIMEOUT;
            while holding.held.is_empty() && Instant::now() < deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
                holding.collect_held(cluster).await?;
            }
            self.holding = Some(holding);
            Ok(format!(
                "{at} holds the Prepares of up to {} transactions, {} Commits and {} Aborts, {}; they are delivered later{}",
                hold.prepares,
                hold.commits,
                hold.aborts,
                if hold.silent { "without a reply" } else { "and replies Unavailable" },
                if restart { ", after a kill and restart" } else { "" },
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(mut holding) = self.holding.take() else {
                return Ok(None);
            };
            holding.collect_held(cluster).await?;
            holding.abort_some(cluster).await?;
            holding.collect_held(cluster).await?;
            // Stops holding further calls.
            send_hold(cluster, holding.at, HoldRequest::default()).await?;
            cluster.note_healed();
            holding.collect_held(cluster).await?;
            if holding.restart {
                cluster.kill_together(&[holding.at])?;
                cluster.start_process(holding.at)?;
                cluster.note_healed();
                cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            }
            let Some(process) = cluster.process(holding.at) else {
                return Ok(None);
            };
            let answers = holding.deliver_late(cluster, process).await?;
            let summary = answers.summary();
            self.answers.merge(answers);
            Ok(summary
                .map(|summary| format!("{} held; delivered late: {summary}", holding.held.len()).into()))
        }
        .boxed()
    }

    fn answers(&self) -> Vec<LateAnswers> {
        self.answers.of(self.name())
    }
}

impl ActiveHold {
    async fn collect_held(&mut self, cluster: &Cluster) -> Result<(), NemesisError> {
        for recorded in super::recorded_calls::take(cluster, self.at).await? {
            if recorded.held {
                self.held.push(recorded);
            } else {
                self.call_log.add(recorded);
            }
        }
        Ok(())
    }

    /// Sends the held calls to this process, with retries until it replies to one. Returns the replies of all
    /// attempts.
    async fn deliver_late(&mut self, cluster: &Cluster, process: u32) -> Result<Answers, NemesisError> {
        let deadline = Instant::now() + FIRST_CALL_TIMEOUT;
        let mut answers = Answers::default();
        loop {
            let mut envelopes = Vec::new();
            for recorded in &self.held {
                envelopes.extend(to_participants::duplicates(
                    &self.call_log,
                    process,
                    recorded,
                    DeliveryKind::Late,
                    &mut self.random,
                ));
            }
            answers.add(to_participants::send(cluster, envelopes, &mut self.random).await?);
            if self.held.is_empty() || answers.summary().is_some() || Instant::now() >= deadline {
                return Ok(answers);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Aborts some transactions before their Prepare arrives, as if their initiators had timed out. Committed
    /// ones are unaffected.
    async fn abort_some(&mut self, cluster: &Cluster) -> Result<(), NemesisError> {
        let other = |error: &dyn std::fmt::Display| NemesisError::Other(error.to_string());
        let name = CLUSTER
            .parse()
            .map_err(|error: unanimo_core::IdError| other(&error))?;
        let client = cluster.client(name).map_err(|error| other(&error))?;
        let mut transactions = BTreeSet::new();
        for recorded in &self.held {
            if let Message::Prepare(prepare) = &recorded.message
                && self.random.random_bool(0.6)
            {
                transactions.insert((recorded.transaction, members_of(prepare)));
            }
        }
        // Ignores the results: the held Prepare arrives late whether or not the abort succeeds.
        let aborts = transactions
            .iter()
            .map(|(transaction, members)| client.abort(transaction.0, members, TIMEOUT));
        let _ = futures::future::join_all(aborts).await;
        Ok(())
    }
}

/// Selects the calls to hold, at every process of a participant.
pub(crate) async fn send_hold(cluster: &Cluster, at: Member, hold: HoldRequest) -> Result<(), NemesisError> {
    for channel in channels(cluster, &Caller::Client, at)? {
        let send = |request| {
            let mut tap = TapClient::new(channel.clone());
            async move { tap.hold(request).await }
        };
        call_tap(at, hold, send).await?;
    }
    Ok(())
}
