//! Sends a saga a command at a step's deadline, or if its last command was lost. Deletes ended sagas after
//! their retention.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_sql::{
    BoxError, Connection as _, Database, DatabasePool, Sql as _, Value, begin_read_committed,
    with_default_timeout,
};

use super::Saga;
use super::command::Command;
use super::operators::send_command;
use super::plan::{RESEND_TIMEOUT, after};
use super::record::now;
use super::tables;
use crate::dead_letters::{command_ordering_key, connections, is_blocked};
use crate::outage::Outage;

/// Interval at which a process looks for sagas that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a process applies its step timeouts to stored sagas. Processes of an earlier version may
/// still store sagas after this process has started.
const APPLY_LIMITS_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum sagas in one query.
const BATCH: i64 = 1000;

pub(super) struct SagaTimer<D: Database, S> {
    saga: Arc<Saga<D::Connection, S>>,
    pool: DatabasePool<D>,
}

impl<D: Database, S> SagaTimer<D, S> {
    pub(super) fn new(saga: Arc<Saga<D::Connection, S>>, database: D) -> Self {
        let pool = connections(database);
        Self { saga, pool }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self) {
        let outage = Outage::new(
            &self.saga.name,
            "the table of sagas is unavailable or missing (saga_tables); step timeouts are delayed",
        );
        let mut limits_due = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let mut applied = Ok(());
            if limits_due <= Instant::now() {
                applied = self.apply_limits().await;
                if applied.is_ok() {
                    limits_due = Instant::now() + APPLY_LIMITS_INTERVAL;
                }
            }
            let woken = self.wake().await;
            outage.note(applied.and(woken));
        }
    }

    /// Applies this version's deadlines to the sagas that another version has stored with a later deadline,
    /// or with none.
    async fn apply_limits(&self) -> Result<(), BoxError> {
        for step in &self.saga.plan.0 {
            if let Some(limit) = step.limit {
                while self.apply_limit(&step.name, limit).await? {}
            }
        }
        Ok(())
    }

    async fn apply_limit(&self, step: &str, limit: Duration) -> Result<bool, BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.start().await?;
            let has_more = tables::apply_limit(&mut lease.connection, &self.saga.name, step, limit).await?;
            self.pool.finish(lease).await?;
            Ok(has_more)
        })
        .await
    }

    async fn wake(&self) -> Result<(), BoxError> {
        let due = [
            Value::Text(&self.saga.name),
            Value::Integer(now()),
            Value::Integer(BATCH),
        ];
        let mut woken = Ok(());
        for row in self.pool.query(&tables::DUE, &due).await? {
            let one = self.wake_one(&row.text(0).unwrap_or_default()).await;
            // An error of one saga does not delay the others.
            woken = woken.and(one);
        }
        woken.and(self.forget().await)
    }

    async fn wake_one(&self, id: &str) -> Result<(), BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let sql = &mut lease.connection;
            let (saga, now) = (&self.saga.name, now());
            let dialect = sql.dialect();
            let due = [Value::Text(saga), Value::Text(id), Value::Integer(now)];
            begin_read_committed(sql).await?;
            let rows = sql.query(tables::LOCK_DUE.text(dialect), &due).await?;
            if let Some(record) = rows.first().map(tables::read).transpose()? {
                let next = [Value::Integer(after(now, RESEND_TIMEOUT)), due[0], due[1]];
                sql.execute(tables::SET_DUE.text(dialect), &next).await?;
                let is_late = self.saga.plan.deadline(&record) <= now;
                // If the saga's commands are blocked, the last one was not lost, but has failed.
                if is_late || !is_blocked(sql, saga, &command_ordering_key(id)).await? {
                    send_command(sql, saga, &record, Command::Run).await?;
                }
            }
            sql.commit().await?;
            lease.release();
            Ok(())
        })
        .await
    }

    /// Deletes up to 1000 ended sagas with one statement, because a statement for each could fall behind the
    /// load.
    async fn forget(&self) -> Result<(), BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.start().await?;
            tables::forget(&mut lease.connection, &self.saga.name, now()).await?;
            self.pool.finish(lease).await
        })
        .await
    }
}
