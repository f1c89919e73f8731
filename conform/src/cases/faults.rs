//! Processes that stop or are killed. The runner starts them again before the next case.

use nix::sys::signal::Signal::{SIGKILL, SIGTERM};

use crate::rig::{Rig, Role};
use crate::runner::Subject;
use crate::transaction::Decision::{Abort, Commit};
use crate::transaction::Transaction;
use crate::{PATIENCE, Result, poll, random_id};

pub(super) async fn no_agent(rig: &mut Rig) -> Result {
    rig.stop(Role::FirstAgent, SIGTERM).await?;
    rig.stop(Role::SecondAgent, SIGTERM).await?;
    // The server may take a moment to notice that an agent's connection has closed.
    let (id, transaction, call) = poll(PATIENCE, async || {
        let id = random_id();
        let mut transaction = Transaction::begin(rig).await?;
        let call = transaction.work("insert", &id).await?;
        if call.expect_ticket().is_ok() {
            transaction.decide(Abort).await?;
            return Err(format!("a join still succeeds: {}", call.reply).into());
        }
        Ok((id, transaction, call))
    })
    .await?;
    let outcome = transaction.end(Commit).await?;
    outcome.expect_abort()?.expect("cause", "failed")?;
    ensure!(
        outcome.message().contains("unanimo agent"),
        "the outcome is {}; the reply was {}",
        outcome.0,
        call.reply
    );
    rig.start_missing().await?;
    rig.audit(&[&id], None).await
}

pub(super) async fn agent_killed(rig: &mut Rig) -> Result {
    // The node may prefer either agent.
    for agent in [Role::FirstAgent, Role::SecondAgent] {
        rig.start_missing().await?;
        let id = random_id();
        let mut transaction = Transaction::begin(rig).await?;
        transaction.work("insert", &id).await?.expect_ticket()?;
        rig.stop(agent, SIGKILL).await?;
        transaction.decide(Commit).await?;
        rig.audit(&[&id], Some(1)).await?;
    }
    Ok(())
}

pub(super) async fn service_killed(rig: &mut Rig) -> Result {
    let (committed, aborted) = (random_id(), random_id());
    let (mut first, mut second) = (Transaction::begin(rig).await?, Transaction::begin(rig).await?);
    first.work("insert", &committed).await?.expect_ticket()?;
    second.work("insert", &aborted).await?.expect_ticket()?;
    rig.stop(Role::Service, SIGKILL).await?;
    first.decide(Commit).await?;
    second.decide(Abort).await?;
    rig.settle().await?;
    ensure!(
        rig.database.row(&committed).await? == Some(1),
        "the row of the commit is missing"
    );
    ensure!(
        rig.database.row(&aborted).await?.is_none(),
        "the row of the abort exists"
    );
    Ok(())
}

pub(super) async fn nothing_left(rig: &Rig) -> Result {
    rig.settle().await?;
    let tickets = rig.tickets().await?;
    ensure!(
        tickets.is_empty(),
        "earlier cases have left these tickets, which cannot be rolled back: {tickets:?}"
    );
    Ok(())
}
