//! The SQL transaction in which a batch reserves: from its `begin` to its votes, and with a shared journal on
//! to its promises.

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use unanimo_core::table::Witness;
use unanimo_core::{Reason, RequestHash, Vote};
use unanimo_participant::database::reservations::{
    Member, NewPromise, Request, Setback, method_timeout, steps,
};
use unanimo_participant::{ResourceError, TransactionId, unless_deadlocked};
use unanimo_sql::postgres::driver::Driver;

use super::Reservations;
use super::statements::{
    FINISH, INSERT, LOCK_BRANCHES, SET_REQUESTS, array, commit, prepare, run, run_with_echo,
};
use crate::branch::branches::{Branch, Call};
use crate::branch::refusal::{end_reading, not_open, refuse};
use crate::branch::session::Session;
use crate::connections::failure::Failure;
use crate::reservation_table as table;

/// The result of a batch whose SQL transaction has ended, or is stored with its first branch.
type Attempt<T> = Result<Result<Vec<T>, Setback>, ResourceError>;

fn hexadecimal(request: RequestHash) -> String {
    hex::encode(request.as_bytes())
}

impl<R: 'static, D: Driver> Reservations<R, D> {
    /// Reserves in a new SQL transaction, which stays open if the journal is shared.
    pub(super) async fn reserve(&self, batch: &[Member], request: &Request) -> Attempt<Vote> {
        let sessions = self.database.sessions();
        let deadline = sessions.deadline();
        let Some((mut session, call)) = sessions.begin(batch[0].transaction, deadline).await? else {
            let reason = Reason::busy("all database connections are in use");
            return Ok(Err(Setback::RolledBack(reason)));
        };
        match self.lock_branches(&mut session, &batch[1..]).await {
            Ok(true) => {}
            Ok(false) => {
                session.rollback_or_kill(self.database.server()).await?;
                call.finish(None);
                return Ok(Err(Setback::Elsewhere));
            }
            Err(failure) => return self.roll_back(failure, session, vec![call]).await,
        }
        let mut own = self.steps(&mut session);
        let within = method_timeout(batch.len(), deadline.saturating_duration_since(Instant::now()));
        let reserving = async {
            let reserving = steps::reserve(&mut own, batch, request);
            // The members of a larger batch run alone after its lock timeout.
            match batch.len() {
                1 => unless_deadlocked(reserving).await,
                _ => Ok(reserving.await),
            }
        };
        let voted = timeout(within, reserving).await;
        let before_commit = own.before_commit();
        let votes = match voted.map_err(|_| sessions.timeout_error())? {
            Ok(Ok(votes)) => votes,
            Ok(Err(failure)) => return self.roll_back(failure, session, vec![call]).await,
            Err(deadlock) => {
                let application = session.application.clone();
                drop(session);
                self.database.server().end_connection(&application).await?;
                call.finish(None);
                return Ok(Err(Setback::RolledBack(deadlock)));
            }
        };
        if self.shared.service.may_commit(&votes) {
            let voters = batch.iter().zip(&votes);
            let accepted: Vec<&Member> = voters
                .filter(|(_, vote)| vote.is_yes())
                .map(|(one, _)| one)
                .collect();
            call.finish(None);
            let stored = self.store(session, &before_commit, &accepted).await?;
            return Ok(stored.map(|_| votes));
        }
        if votes.iter().all(|vote| matches!(vote, Vote::No { .. })) {
            session.rollback_or_kill(self.database.server()).await?;
        } else if let Err(failure) = end_reading(&mut session).await? {
            return self.roll_back(failure, session, vec![call]).await;
        } else {
            session.end();
        }
        call.finish(None);
        Ok(Ok(votes))
    }

    /// Prepares the session, and locks these branches against other processes, as its `begin` has locked the
    /// first one. False if another process has one of them.
    async fn lock_branches(&self, session: &mut Session<D>, others: &[Member]) -> Result<bool, Failure> {
        prepare(session, &[&INSERT, &FINISH]).await?;
        if others.is_empty() || !self.database.shares_journal() {
            return Ok(true);
        }
        prepare(session, &[&LOCK_BRANCHES]).await?;
        let names = &self.database.server().names;
        let keys = array(
            others
                .iter()
                .map(|one| names.lock_key(one.transaction).cast_signed()),
        );
        let lock = LOCK_BRANCHES.call(session.lease(), &[&keys]);
        Ok(run(session, &lock).await?.is_empty())
    }

    /// Inserts the rows of the reservations, which hold their operations. Commits, unless the journal is
    /// shared: the records of the promises have to be written before.
    async fn store(&self, mut session: Session<D>, before_commit: &str, batch: &[&Member]) -> Attempt<()> {
        let (server, application) = (self.database.server(), session.application.clone());
        let mut calls = self.calls(batch.iter().map(|one| one.transaction), &application);
        let parameters = [
            server.names.owner(),
            server.names.incarnation.to_string(),
            array(batch.iter().map(|one| one.transaction)),
            array(
                batch
                    .iter()
                    .map(|one| one.request.map(hexadecimal).unwrap_or_default()),
            ),
            array(batch.iter().map(|one| hex::encode(&one.operation))),
        ];
        let insert = INSERT.call(session.lease(), &parameters.each_ref().map(String::as_str));
        let statements = format!("{before_commit}; {insert}");
        if self.database.shares_journal() {
            if let Err(failure) = run_with_echo(&mut session, &statements).await {
                return self.roll_back(failure, session, calls).await;
            }
            calls.remove(0).finish(Some(Branch::Open(session)));
            calls.into_iter().for_each(|call| call.finish(None));
            return Ok(Ok(Vec::new()));
        }
        match commit(server, &mut session, &statements).await {
            Ok(()) => session.end(),
            // The commit may have succeeded although the reply was lost. The connection may still be
            // committing.
            Err(Failure::Unavailable(error)) => {
                drop(session);
                server.end_connection(&application).await?;
                let rewrite = table::rewrite(&server.names, batch[0].transaction);
                // In a larger batch the row could be that of an earlier reservation of its first member.
                if batch.len() > 1 || server.rows(&rewrite).await?.is_empty() {
                    return Err(ResourceError::unavailable(error));
                }
            }
            Err(failure) => return self.roll_back(failure, session, calls).await,
        }
        calls
            .into_iter()
            .for_each(|call| call.finish(Some(Branch::Promised)));
        Ok(Ok(Vec::new()))
    }

    /// Writes the records of the promises, and commits their reservations.
    pub(super) async fn commit_promises(&self, batch: &[NewPromise]) -> Attempt<Witness> {
        let database = &self.database;
        let transactions = || batch.iter().map(|one| one.member.transaction);
        let Some(mut session) = database.branches().take_open(batch[0].member.transaction) else {
            return Ok(Err(Setback::RolledBack(not_open())));
        };
        let application = session.application.clone();
        let calls = self.calls(transactions(), &application);
        let mut records = Vec::new();
        for NewPromise { member, record, .. } in batch {
            records.push(
                database
                    .journal()
                    .record(member.transaction, record.clone(), &application),
            );
        }
        let positions = join_all(records)
            .await
            .into_iter()
            .map(|recorded| recorded.position());
        let witnesses = match positions.collect() {
            Ok(witnesses) => witnesses,
            // Closes the connection. The write may have failed because the server is at its connection limit,
            // and idle connections in the operation pool would keep the server at that limit forever.
            Err(reason) => {
                session.run_rollback().await?;
                calls.into_iter().for_each(|call| call.finish(None));
                return Ok(Err(Setback::RolledBack(reason)));
            }
        };
        // A failure keeps the records. Without a reservation they have no effect, and they are deleted once
        // the watermark passes their transactions.
        if let Err(failure) = self.commit_with_requests(&mut session, batch).await {
            return self.roll_back(failure, session, calls).await;
        }
        calls.into_iter().for_each(|call| call.finish(None));
        session.end();
        Ok(Ok(witnesses))
    }

    async fn commit_with_requests(
        &self,
        session: &mut Session<D>,
        batch: &[NewPromise],
    ) -> Result<(), Failure> {
        let server = self.database.server();
        if batch.iter().all(|one| one.member.request == Some(one.request)) {
            return commit(server, session, "").await;
        }
        prepare(session, &[&SET_REQUESTS]).await?;
        let transactions = array(batch.iter().map(|one| one.member.transaction));
        let requests = array(batch.iter().map(|one| hexadecimal(one.request)));
        let set = SET_REQUESTS.call(
            session.lease(),
            &[&server.names.owner(), &transactions, &requests],
        );
        commit(server, session, &set).await
    }

    /// Records that these branches have a call on the connection with this name.
    fn calls(
        &self,
        transactions: impl Iterator<Item = TransactionId>,
        application: &str,
    ) -> Vec<Call<'_, D>> {
        let call = |transaction| self.database.branches().call(transaction, application.to_owned());
        transactions.map(call).collect()
    }

    /// Rolls back a batch that has failed. After an error its branches are interrupted.
    async fn roll_back<T>(
        &self,
        failure: Failure,
        session: Session<D>,
        mut calls: Vec<Call<'_, D>>,
    ) -> Attempt<T> {
        let has_ended = matches!(failure, Failure::Ended);
        let reason = refuse(self.database.server(), failure, session, calls.remove(0)).await?;
        calls.into_iter().for_each(|call| call.finish(None));
        Ok(Err(match has_ended {
            true => Setback::Ended(reason),
            false => Setback::RolledBack(reason),
        }))
    }
}
