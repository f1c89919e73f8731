//! A synchronous standby that never answers, so that commits wait until they are cancelled.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use std::pin::pin;

use tokio_postgres::{Client, NoTls, connect};

use crate::wait_until;

/// Makes the commits of a PostgreSQL server wait for a standby that does not exist.
pub struct AbsentStandby(Client);

impl AbsentStandby {
    /// Returns once the server's commits wait for the standby.
    pub async fn require(url: &str) -> Self {
        let (standby, probe) = (Self(open(url).await), open(url).await);
        standby.set_names("absent").await;
        // The setting takes effect asynchronously, so the probe commits until it blocks.
        let write = "create table standby_probe (); drop table standby_probe";
        tokio::select! {
            () = async { while probe.batch_execute(write).await.is_ok() {} } => panic!("a commit failed"),
            () = standby.select_waiting("pid") => {}
        }
        // The `select` returns only after the blocked commit. Its result is ignored, because a repeated
        // cancellation may make it fail.
        let _ = standby.cancel_waits(probe.batch_execute("select")).await;
        standby
    }

    /// Runs a call, and cancels each of its waits for the standby.
    pub async fn cancel_waits<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let result = loop {
            tokio::select! {
                result = &mut call => break result,
                () = self.select_waiting("pg_cancel_backend(pid)") => {}
            }
        };
        // A query that is still in flight could cancel the caller's next wait.
        self.0.batch_execute("select").await.unwrap();
        result
    }

    /// Lets commits proceed without the standby.
    pub async fn remove(self) {
        self.set_names("").await;
    }

    async fn set_names(&self, names: &str) {
        let set = format!("alter system set synchronous_standby_names = '{names}'");
        for statement in [&set, "select pg_reload_conf()"] {
            self.0.batch_execute(statement).await.unwrap();
        }
    }

    /// Evaluates an expression for the waiting sessions, once there is one.
    async fn select_waiting(&self, expression: &str) {
        let query = format!("select {expression} from pg_stat_activity where wait_event = 'SyncRep'");
        wait_until("a commit waits for the standby", async || {
            self.0.execute(&query, &[]).await.unwrap() > 0
        })
        .await;
    }
}

async fn open(url: &str) -> Client {
    let (client, connection) = connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}
