//! Handles the messages of a saga's topic: its own commands, and messages of services.
//!
//! One SQL transaction contains the mark of a message, the effects of a step, the saga's row and its next
//! command. So after a crash either all of them are committed, or the message is redelivered. A saga always
//! has one command in flight, except while it waits for a message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use unanimo_sql::loan::{Isolation, Lender, Loan};
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::{BoxError, Database, with_timeout};

use super::Saga;
use super::command::Command;
use super::plan::after;
use super::record::{Record, Status, now};
use super::state::{decode, encode};
use super::step::{Action, Progress};
use super::tables;
use crate::consumer::{PermanentError, guard};
use crate::dead_letters::{command_ordering_key, excerpt, is_retry_requested};
use crate::inbox::{Inbox, Mark};
use crate::message::Message;

/// Timeout for checking whether a failed step has committed. The check waits for the step's session, which
/// may still be running a statement.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of an attempt at a step, with the saga's new state.
type StepResult = Result<(Progress, Bytes), BoxError>;

/// Runs the steps of a saga in one process.
pub(super) struct Worker<D: Database, S> {
    pub(super) saga: Arc<Saga<D::Connection, S>>,
    pub(super) lender: Lender<D>,
    pub(super) inbox: Inbox,
    pub(super) step_timeout: Duration,
}

impl<D: Database, S: Serialize + DeserializeOwned + Send + 'static> Worker<D, S> {
    /// Handles a message. This is the consumer's handler.
    pub(super) async fn handle(&self, message: &Message) -> Result<(), BoxError> {
        let Some((loan, mut record)) = self.open(message).await? else {
            return Ok(());
        };
        let plan = &self.saga.plan;
        let command = Command::read(message);
        // The steps ahead do not matter to a saga that is cancelled. Any other message waits for a process
        // that has them.
        if !matches!(command, Some((Command::Compensate, _)))
            && let Err(error) = plan.check_steps(&record)
        {
            loan.roll_back().await;
            return Err(error);
        }
        match command {
            Some((Command::Run, _)) if plan.is_key_expired(&record, now()) => {
                return self.stop_late_call(loan, record).await;
            }
            Some((Command::Run, _)) => return self.run(message, loan, record).await,
            Some((Command::Skip, _)) => plan.finish(&mut record, now())?,
            Some((Command::Compensate, _)) if record.status == Status::Running => {
                plan.fail(&mut record, "saga cancelled by an operator".to_owned(), now());
            }
            // The saga is being compensated already.
            Some((Command::Compensate, _)) => {}
            None => {
                let mut state = decode(&record.state)?;
                self.saga.receive(&mut state, message)?;
                record.state = encode(&state)?;
            }
        }
        record.revision = match command {
            Some(_) => record.next_command_revision(),
            None => record.revision + 1,
        };
        self.save(loan, record, false).await
    }

    /// Begins an SQL transaction that marks the message and locks its saga. None if the message has been
    /// handled, or is an outdated command.
    async fn open(&self, message: &Message) -> Result<Option<(Loan<D::Connection>, Record)>, BoxError> {
        let (saga, id) = (&self.saga.name, &message.key);
        let mut loan = self.lender.begin(Isolation::Default).await?;
        let command = Command::read(message);
        if self.inbox.once(loan.connection(), message).await? {
            let found = tables::lock(loan.connection(), saga, id).await?;
            match found {
                Some(record)
                    if command.is_none_or(|(command, revision)| record.accepts(command, revision)) =>
                {
                    return Ok(Some((loan, record)));
                }
                // The command is ahead of the saga, so the database has lost commits. The broker will not
                // redeliver the command for the stored revision, so the worker sends a new one.
                Some(record)
                    if !record.is_over()
                        && command.is_some_and(|(_, revision)| revision > record.revision) =>
                {
                    tracing::warn!(
                        %saga, %id, step = %record.step,
                        "saga is behind its command, as after a restore of the database; resuming at the stored step: repeat any lost \
                         `skip` or `compensate` command"
                    );
                    Command::Run
                        .send(loan.connection(), saga, id, record.revision)
                        .await?;
                }
                // The saga has a higher revision by now, or its record was deleted.
                _ if command.is_some() => {}
                _ => {
                    return Err(format!(
                        "there is no saga {saga} with the id {id:?}, which is the key of the message {}",
                        message.kind
                    )
                    .into());
                }
            }
        } else if let Some((Command::Run, revision)) = command
            && is_retry_requested(loan.connection(), saga, &command_ordering_key(id)).await?
        {
            // The command is already marked, possibly because the step committed the transaction itself, so a
            // requested retry needs a new copy of the command. An automatic retry or a redelivery sends no
            // copy, because it must not repeat the step.
            Command::Run.send(loan.connection(), saga, id, revision).await?;
        }
        loan.commit().await?;
        Ok(None)
    }

    /// Runs the current step or its compensation, and commits the result.
    async fn run(
        &self,
        message: &Message,
        loan: Loan<D::Connection>,
        record: Record,
    ) -> Result<(), BoxError> {
        let plan = &self.saga.plan;
        let is_call = matches!(plan.action(&record)?, Some(Action::Call(_)));
        let (mut attempt, loan) = self.attempt(loan, &record).await?;
        let is_late = now() >= plan.deadline(&record);
        if let Some(loan) = loan {
            match self.conclude(loan, record.clone(), attempt, is_late).await {
                Ok(()) => return Ok(()),
                Err(error) => attempt = Err(error),
            }
        }
        let is_retried = attempt.is_err() && !is_late;
        if !is_retried && let Some((loan, current)) = self.open(message).await? {
            // After lost commits the saga can reach the same revision again with a different step or state.
            if !current.is_same_attempt(&record) {
                let step = record.step;
                return Err(format!("the saga has changed during the step {step}, as after a failover; the step's result is discarded").into());
            }
            return self.conclude(loan, current, attempt, is_late).await;
        }
        if !is_call {
            match with_timeout(CHECK_TIMEOUT, self.lock_if_committed(message, &record)).await {
                Ok(Some(loan)) => return self.stop_committed(loan, record, is_late).await,
                Ok(None) => {}
                Err(error) => tracing::warn!(
                    saga = %self.saga.name, id = %record.id, step = %record.step, error = %redacted_chain(&*error),
                    "cannot check whether a failed step has committed its own transaction; if it has, the step repeats within twelve hours"
                ),
            }
        }
        match is_retried {
            true => attempt.map(drop),
            // A message or an operator has changed the saga, or only the reply to the commit was lost.
            false => Ok(()),
        }
    }

    /// Stops a locked saga until an operator intervenes, because its call could take effect twice. After the
    /// deadline, abandons the step instead.
    async fn stop_late_call(&self, loan: Loan<D::Connection>, record: Record) -> Result<(), BoxError> {
        if now() >= self.saga.plan.deadline(&record) {
            let reason = format!("step {} timed out", record.step);
            return self.conclude(loan, record, Err(reason.into()), true).await;
        }
        loan.roll_back().await;
        let (saga, id) = (&self.saga.name, &record.id);
        let key = record.call_keys(saga).call;
        Err(PermanentError(format!(
            "the call is not retried, because the external service may have forgotten its idempotency key {key} (Step::key_lifetime): ask \
             the service whether the call has taken effect; if it has, skip saga/{saga}/{id}, and otherwise retry it with --repeat-call"
        ))
        .into())
    }

    /// Locks the saga if its step has committed the transaction itself: the command is marked, but the saga
    /// has not changed.
    async fn lock_if_committed(
        &self,
        message: &Message,
        record: &Record,
    ) -> Result<Option<Loan<D::Connection>>, BoxError> {
        let mut loan = self.lender.begin(Isolation::Default).await?;
        if self.inbox.mark(loan.connection(), &Mark::from(message)).await? {
            return Ok(None);
        }
        let current = tables::lock(loan.connection(), &self.saga.name, &record.id).await?;
        let is_unchanged = current.is_some_and(|current| current.revision == record.revision);
        Ok(is_unchanged.then_some(loan))
    }

    /// Stops a locked saga until an operator intervenes, because a retry would repeat the effects that its
    /// step has committed. After the deadline, abandons the step instead.
    async fn stop_committed(
        &self,
        loan: Loan<D::Connection>,
        mut record: Record,
        is_late: bool,
    ) -> Result<(), BoxError> {
        let problem = format!(
            "the step {} has committed its own transaction, for example with DDL on MariaDB",
            record.step
        );
        record.add_effect();
        if is_late {
            return self.conclude(loan, record, Err(problem.into()), is_late).await;
        }
        let (saga, id) = (&self.saga.name, &record.id);
        // The saga stops even if the database fails here.
        let remedy = match tables::commit_effects(loan, saga, &record).await {
            Ok(()) => format!("skip, retry or compensate saga/{saga}/{id}"),
            Err(error) => format!(
                "skip or retry saga/{saga}/{id}; compensate may omit the step, because its effect could not be stored: {}",
                redacted_chain(&*error)
            ),
        };
        Err(PermanentError(format!(
            "{problem}: check its effects and fix its code, then {remedy}"
        ))
        .into())
    }

    /// Applies the result of an attempt to a locked saga, and commits. If `attempt` is an error, the saga
    /// abandons the step.
    async fn conclude(
        &self,
        loan: Loan<D::Connection>,
        mut record: Record,
        attempt: StepResult,
        is_late: bool,
    ) -> Result<(), BoxError> {
        let plan = &self.saga.plan;
        let is_waiting = matches!(attempt, Ok((Progress::Waiting, _))) && !is_late;
        match attempt {
            Ok((progress, state)) => {
                record.state = state;
                match progress {
                    Progress::Done => plan.finish(&mut record, now())?,
                    Progress::Failed { reason } => {
                        plan.fail(&mut record, excerpt(&reason).into_owned(), now());
                    }
                    Progress::Waiting => {
                        record.add_effect();
                        if is_late {
                            let reason = format!("step {} timed out", record.step);
                            plan.fail(&mut record, reason, now());
                        }
                    }
                }
            }
            Err(error) => plan.fail(&mut record, excerpt(&redacted_chain(&*error)).into_owned(), now()),
        }
        record.revision = record.next_command_revision();
        self.save(loan, record, is_waiting).await
    }

    /// Runs the current step or its compensation once. Returns the connection if its transaction continues.
    async fn attempt(
        &self,
        mut loan: Loan<D::Connection>,
        record: &Record,
    ) -> Result<(StepResult, Option<Loan<D::Connection>>), BoxError> {
        let mut state: S = decode(&record.state)?;
        let (progress, loan) = match self.saga.plan.action(record)? {
            None => (Ok(Progress::Done), Some(loan)),
            Some(Action::Transaction(run)) => {
                let running = async {
                    let progress = run(loan.lend(), &mut state).await?;
                    if !matches!(progress, Progress::Failed { .. }) {
                        loan.take_back().await?;
                    }
                    Ok(progress)
                };
                let progress = guard("the step", self.step_timeout, running).await;
                (progress, Some(loan))
            }
            Some(Action::Call(run)) => {
                // No locks are held during the call.
                loan.roll_back().await;
                let keys = record.call_keys(&self.saga.name);
                let running = async { run(keys, &mut state).await };
                let progress = guard("the step", self.step_timeout, running).await;
                (progress, None)
            }
        };
        // A state that cannot be stored counts as an error of the step.
        let attempt = progress.and_then(|progress| match progress {
            Progress::Done | Progress::Waiting => Ok((progress, encode(&state)?)),
            Progress::Failed { reason } if record.status == Status::Compensating => {
                let step = &record.step;
                Err(format!("the compensation of the step {step} has failed: {reason}").into())
            }
            Progress::Failed { .. } => Ok((progress, record.state.clone())),
        });
        match (&attempt, loan) {
            (Ok((Progress::Failed { .. }, _)), Some(loan)) => loan.roll_back().await,
            (Ok(_), loan) => return Ok((attempt, loan)),
            // A statement may still be running. Closing the connection rolls back without waiting for it.
            (Err(_), _) => {}
        }
        Ok((attempt, None))
    }

    /// Commits a change of a saga, with its next command.
    async fn save(
        &self,
        mut loan: Loan<D::Connection>,
        mut record: Record,
        is_waiting: bool,
    ) -> Result<(), BoxError> {
        let saga = &self.saga;
        saga.plan.update_manifest(&mut record);
        let due = match record.is_over() {
            true => after(record.since, saga.retention),
            false => saga.plan.due(&record, is_waiting, now()),
        };
        tables::update(loan.connection(), &saga.name, &record, due).await?;
        if !is_waiting && !record.is_over() {
            Command::Run
                .send(loan.connection(), &saga.name, &record.id, record.revision)
                .await?;
        }
        loan.commit().await
    }
}
