//! Replays messages to participants and coordinators, some of them to wrong receivers, before and after a
//! restart of a participant. Includes messages of old transactions.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::Instant;

use super::answers::{Answers, MessageAnswer};
use super::recorded_calls::{Message, RecordedCall, RecordedCalls, SharedCalls};
use super::{FIRST_CALL_TIMEOUT, participants, to_coordinators, to_participants};
use crate::cluster::{Cluster, Member};
use crate::late::{DeliveryKind, KnownOutcome, LateAnswers};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

/// Recorded calls that are replayed in one round.
const ROUND: usize = 60;
/// Transactions whose messages are replayed to coordinators in one round.
const REPLAYED_TRANSACTIONS: usize = 8;
/// A retention short enough for transactions to expire during a run.
const WINDOW: Duration = Duration::from_secs(20);
/// Timeout for the first transaction to expire at every participant. Far above [`WINDOW`], because expiry
/// follows cluster time, which stops during elections and falls behind on a busy machine.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct Replay {
    after_forgetting: bool,
    shared: SharedCalls,
    /// The shared recorded calls, while this fault is active.
    call_log: RecordedCalls,
    answers: Answers,
    /// The summary of the current round's replies.
    latest: Option<String>,
}

impl Replay {
    /// Replays messages of retained transactions.
    pub(super) fn while_retained(shared: SharedCalls) -> Self {
        Self {
            after_forgetting: false,
            shared,
            call_log: RecordedCalls::default(),
            answers: Answers::default(),
            latest: None,
        }
    }

    /// Replays messages of transactions that may have expired everywhere.
    pub(super) fn after_forgetting(shared: SharedCalls) -> Self {
        Self {
            after_forgetting: true,
            ..Self::while_retained(shared)
        }
    }

    fn choose(&self, cluster: &Cluster, random: &mut StdRng) -> Vec<RecordedCall> {
        let recorded = self.call_log.recorded();
        let eligible: Vec<&RecordedCall> = recorded
            .iter()
            .filter(|recorded| {
                !self.after_forgetting || self.call_log.is_closed(cluster, recorded.transaction)
            })
            .collect();
        eligible.sample(random, ROUND).copied().cloned().collect()
    }

    /// Waits for a recorded Commit to replay. A timeout is not an error.
    async fn wait_for_commit(&mut self, cluster: &Cluster) -> Result<(), NemesisError> {
        let within = if self.after_forgetting {
            EXPIRY_TIMEOUT
        } else {
            FIRST_CALL_TIMEOUT
        };
        let deadline = Instant::now() + within;
        loop {
            self.call_log.refresh(cluster).await?;
            let ready = |recorded: &RecordedCall| {
                recorded.message.method() == "Commit"
                    && (!self.after_forgetting || self.call_log.is_closed(cluster, recorded.transaction))
            };
            if self.call_log.recorded().iter().any(ready) || Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn to_participants(
        &self,
        cluster: &Cluster,
        chosen: &[RecordedCall],
        random: &mut StdRng,
    ) -> Result<Answers, NemesisError> {
        let mut envelopes = Vec::new();
        for recorded in chosen {
            let Some(process) = cluster.process(recorded.to) else {
                continue;
            };
            envelopes.extend(to_participants::duplicates(
                &self.call_log,
                process,
                recorded,
                DeliveryKind::Again,
                random,
            ));
            envelopes.extend(to_participants::contradiction(&self.call_log, process, recorded));
            if random.random_bool(0.3) {
                envelopes.extend(to_participants::misdirect(cluster, recorded));
            }
        }
        let replies = to_participants::send(cluster, envelopes, random).await?;
        Ok(count_replies(cluster, replies).await)
    }

    async fn to_coordinators(
        &self,
        cluster: &Cluster,
        chosen: &[RecordedCall],
        random: &mut StdRng,
    ) -> Result<Answers, NemesisError> {
        let watermark = to_coordinators::watermark(cluster).await;
        let prepares = chosen
            .iter()
            .filter(|recorded| matches!(recorded.message, Message::Prepare(_)));
        let mut envelopes: Vec<_> = prepares
            .take(REPLAYED_TRANSACTIONS)
            .flat_map(|recorded| to_coordinators::about(&self.call_log, recorded, watermark))
            .collect();
        envelopes.extend(to_coordinators::earlier_registrations(cluster).await);
        let replies = to_coordinators::send(cluster, &envelopes, random).await?;
        Ok(count_replies(cluster, replies).await)
    }

    /// Sends the messages of one round. Returns the description of the fault.
    async fn replay_round(
        &mut self,
        cluster: &mut Cluster,
        random: &mut StdRng,
    ) -> Result<String, NemesisError> {
        self.latest = None;
        self.wait_for_commit(cluster).await?;
        let chosen = self.choose(cluster, random);
        let mut answers = self.to_participants(cluster, &chosen, random).await?;
        answers.merge(self.to_coordinators(cluster, &chosen, random).await?);
        let number = random.random_range(1..=participants(cluster).len() as u64);
        let restarted = Member::Participant(number);
        // Fetches the participant's recorded calls first, because the kill would lose them.
        self.call_log.refresh(cluster).await?;
        cluster.kill_together(&[restarted])?;
        cluster.start_process(restarted)?;
        cluster.note_healed();
        cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
        let chosen: Vec<RecordedCall> = self
            .choose(cluster, random)
            .into_iter()
            .chain(chosen)
            .filter(|recorded| recorded.to == restarted)
            .collect();
        answers.merge(self.to_participants(cluster, &chosen, random).await?);
        self.latest = answers
            .has_reply_to_recorded(self.after_forgetting)
            .then(|| answers.summary())
            .flatten();
        self.answers.merge(answers);
        let recorded = self.call_log.recorded().len();
        Ok(format!(
            "replayed some of {recorded} recorded calls, also to wrong receivers; then killed and restarted {restarted}, and \
             replayed some to it"
        ))
    }
}

/// Reads the watermark after the replies, because a transaction may expire while its messages are in flight.
async fn count_replies(cluster: &Cluster, mut replies: Vec<MessageAnswer>) -> Answers {
    let watermark = to_coordinators::watermark(cluster).await;
    for reply in &mut replies {
        reply.about.forgotten |= reply.about.ended != KnownOutcome::Open && reply.transaction < watermark;
    }
    let mut answers = Answers::default();
    answers.add(replies);
    answers
}

impl Fault for Replay {
    fn name(&self) -> &'static str {
        match self.after_forgetting {
            false => "replay-messages",
            true => "replay-after-forgetting",
        }
    }

    fn retention(&self) -> Option<Duration> {
        self.after_forgetting.then_some(WINDOW)
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        // The fault is complete when `begin` returns; this pause lets its consequences appear.
        Duration::from_millis(random.random_range(100..500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            self.shared.swap(&mut self.call_log);
            let begun = self.replay_round(cluster, random).await;
            self.shared.swap(&mut self.call_log);
            begun
        }
        .boxed()
    }

    fn end<'a>(&'a mut self, _: &'a mut Cluster) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move { Ok(self.latest.take().map(FaultEffect::from)) }.boxed()
    }

    /// Fetches recorded calls throughout the run, because the earliest transactions expire first, and a
    /// participant loses its recorded calls when it is killed.
    fn collect_data<'a>(&'a mut self, cluster: &'a Cluster) -> BoxFuture<'a, ()> {
        async move {
            if !self.after_forgetting {
                return;
            }
            self.shared.swap(&mut self.call_log);
            if let Err(error) = self.call_log.refresh(cluster).await {
                tracing::debug!(%error, "cannot fetch recorded calls");
            }
            self.shared.swap(&mut self.call_log);
        }
        .boxed()
    }

    fn answers(&self) -> Vec<LateAnswers> {
        self.answers.of(self.name())
    }
}
