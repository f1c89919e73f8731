//! Operator commands: membership changes, leadership transfers and restarts.

use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::Instant;
use unanimo_coordinator::{ClusterOperator, Operator, OperatorError};
use unanimo_core::TransactionId;
use unanimo_harness::StartOptions;
use unanimo_proto::v1::GetStatusReply;

use super::{Caller, Cluster, ClusterError, ConnectionsError, Member};

/// Timeout of a node's start.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout of a graceful shutdown. A node waits a few seconds for transactions that are still collecting
/// votes, for a new leader to take over, and for its tasks.
const EXIT_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout of a membership change. The last attempt may additionally take an operator's full timeout.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout of a leadership transfer. A failed attempt takes 2 to 3 s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout of an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(180);

impl Cluster {
    /// Adds a node under a new id, as an operator does, and waits until it is a voter.
    /// [`remove_oldest`](Self::remove_oldest) has to follow, because the cluster has one node more than its
    /// layout.
    pub async fn add_node(&mut self) -> Result<u64, ClusterError> {
        let node = self.layout.replaced + self.layout.coordinators + 1;
        let member = Member::Coordinator(node);
        let address = self
            .topology
            .add(member)
            .map_err(|source| ClusterError::Unusable {
                what: format!("an address for {member}"),
                source,
            })?;
        self.add_disk(member)?;
        if let Some(certificates) = &self.certificates {
            certificates.add_node(node).map_err(ConnectionsError::from)?;
        }
        self.addresses.add(member, address.clone());
        self.start_new(member, true)?;
        self.wait_until_new(node, START_TIMEOUT).await?;
        let add = |operator: Operator| {
            let address = address.clone();
            async move { operator.add_node(node, address).await }
        };
        self.retry_membership_change(node, true, add).await?;
        Ok(node)
    }

    /// Removes the oldest node permanently, after another was added, and stops its process. Returns its id
    /// and exit status. Clients receive the new addresses immediately, participants at their next start.
    pub async fn remove_oldest(&mut self) -> Result<(u64, ExitStatus), ClusterError> {
        let node = self.layout.replaced + 1;
        let member = Member::Coordinator(node);
        let remove = |operator: Operator| async move { operator.remove_node(node).await };
        self.retry_membership_change(node, false, remove).await?;
        self.layout.replaced += 1;
        self.addresses.remove(member);
        self.terminate(member)?;
        let ended = self.wait_for_exit(member, EXIT_TIMEOUT).await?;
        self.processes.remove(member);
        self.former.push(member);
        self.changes.send_replace(self.addresses.clone());
        for number in 1..=self.layout.participants {
            for member in self.processes_at(Member::Participant(number)) {
                self.set_program(member, false)?;
            }
        }
        Ok((node, ended))
    }

    /// Tells the cluster that an operator has applied a decision at a participant by hand.
    pub async fn settle(&self, participant: Member, transaction: TransactionId) -> Result<(), ClusterError> {
        let connector = self.connections().connector(&Caller::Operator, "the nodes");
        let connector = connector.map_err(OperatorError::from)?;
        let operator = ClusterOperator::new(connector, self.addresses.coordinators());
        let reason = "rolled back by hand".to_owned();
        operator
            .settle(transaction, participant.to_string(), reason)
            .await?;
        Ok(())
    }

    fn operator(&self, node: u64) -> Result<Operator, OperatorError> {
        let address = self.addresses.of(Member::Coordinator(node));
        let connector = self.connections().connector(&Caller::Operator, address)?;
        Operator::over(connector.as_ref(), address)
    }

    /// Retries a membership change until the leader's status shows it. A real operator also has to retry
    /// after a leader change, or while the new node catches up.
    async fn retry_membership_change<F>(
        &self,
        node: u64,
        is_addition: bool,
        call: impl Fn(Operator) -> F,
    ) -> Result<(), ClusterError>
    where
        F: Future<Output = Result<(), OperatorError>>,
    {
        let deadline = Instant::now() + MEMBERSHIP_TIMEOUT;
        let mut was_accepted = false;
        loop {
            let leader = self.wait_for_leader(LEADER_TIMEOUT).await?;
            if let Some(status) = self.status(leader).await {
                let known = status.nodes.iter().find(|known| known.node == node);
                let done = match is_addition {
                    true => known.is_some_and(|known| known.voter),
                    false => known.is_none(),
                };
                if done {
                    return Ok(());
                }
                if was_accepted && Instant::now() >= deadline {
                    return Err(ClusterError::TimedOut {
                        what: format!("the accepted membership change of {}", Member::Coordinator(node)),
                        within: MEMBERSHIP_TIMEOUT,
                    });
                }
            }
            let operator = self.operator(leader)?;
            match call(operator).await {
                Ok(()) => was_accepted = true,
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(error) => tracing::warn!(%error, node, "operator call failed; retrying"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Transfers leadership to another node, as an operator does, and waits until that node is the leader.
    /// Retries if the command is lost and the leader does not change.
    pub async fn transfer_leader(&self, to: u64) -> Result<GetStatusReply, ClusterError> {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        loop {
            if let Some(status) = self.status(to).await.filter(|status| status.ready) {
                return Ok(status);
            }
            let leader = self.wait_for_leader(LEADER_TIMEOUT).await?;
            if leader != to {
                let operator = self.operator(leader)?;
                match operator.transfer_leader(to).await {
                    Ok(()) => {}
                    Err(error) if Instant::now() >= deadline => return Err(error.into()),
                    Err(error) => tracing::warn!(%error, to, "operator call failed; retrying"),
                }
            }
            if Instant::now() >= deadline {
                return Err(ClusterError::TimedOut {
                    what: format!("the leadership transfer to {}", Member::Coordinator(to)),
                    within: TRANSFER_TIMEOUT,
                });
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Restarts a process gracefully with its current arguments. Returns the exit status.
    pub async fn restart(&mut self, member: Member) -> Result<ExitStatus, ClusterError> {
        self.restart_with(member, &StartOptions::default()).await
    }

    /// As [`restart`](Self::restart), with options that apply to this start only.
    pub async fn restart_with(
        &mut self,
        member: Member,
        options: &StartOptions,
    ) -> Result<ExitStatus, ClusterError> {
        self.terminate(member)?;
        let ended = self.wait_for_exit(member, EXIT_TIMEOUT).await?;
        self.start_with_options(member, options)?;
        Ok(ended)
    }

    /// Waits until a newly started node reports `waiting_to_form`. If the cluster adds the node earlier, the
    /// node concludes that it has lost its disk, and exits.
    async fn wait_until_new(&self, node: u64, within: Duration) -> Result<(), ClusterError> {
        let deadline = Instant::now() + within;
        while !self
            .status(node)
            .await
            .is_some_and(|status| status.waiting_to_form)
        {
            if Instant::now() >= deadline {
                return Err(ClusterError::TimedOut {
                    what: format!("the start of the new node {}", Member::Coordinator(node)),
                    within,
                });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}
