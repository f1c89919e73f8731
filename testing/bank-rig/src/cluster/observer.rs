//! Polls the status of the processes.

use std::collections::BTreeMap;
use std::time::Duration;

use reference_bank::BankName;
use reference_bank::wire::bank_client::BankClient;
use reference_bank::wire::{GetStatisticsReply, GetStatisticsRequest};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use unanimo_harness::StatusClient;
use unanimo_proto::is_tls_required;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest};
use unanimo_transport::{BadAddress, Connector, MAX_MESSAGE_BYTES, certificate_refused};

use crate::cluster::{Addresses, Role};
use crate::counted;

/// Timeout of one status call. A killed process does not answer.
const TIMEOUT: Duration = Duration::from_millis(300);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls the status of the processes. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Observer {
    coordinators: StatusClient,
    banks: BTreeMap<Role, BankClient<Channel>>,
}

impl Observer {
    /// Connects to the processes at these addresses when first used.
    pub fn new(addresses: &Addresses, connector: &dyn Connector) -> Result<Self, BadAddress> {
        let nodes = addresses.nodes().into_iter().zip(addresses.coordinators());
        let bank = |(name, role): (BankName, Role)| {
            let channel = connector.participant_channel(&name.participant(), addresses.of(role))?;
            let client = BankClient::new(channel);
            let client = client.max_decoding_message_size(MAX_MESSAGE_BYTES);
            Ok((role, client.max_encoding_message_size(MAX_MESSAGE_BYTES)))
        };
        Ok(Self {
            coordinators: StatusClient::new(nodes, connector)?.with_timeout(TIMEOUT),
            banks: BankName::ALL
                .into_iter()
                .flat_map(|name| {
                    addresses
                        .processes_of(name)
                        .into_iter()
                        .map(move |role| (name, role))
                })
                .map(bank)
                .collect::<Result<_, BadAddress>>()?,
        })
    }

    /// A client of the `Bank` service at the bank's first process.
    pub fn bank(&self, bank: BankName) -> BankClient<Channel> {
        self.banks[&Role::Bank(bank)].clone()
    }

    /// Clients of the `Bank` service at each process of a bank.
    pub fn processes_of(&self, bank: BankName) -> impl Iterator<Item = BankClient<Channel>> {
        let of_bank = self.banks.iter().filter(move |(role, _)| match role {
            Role::Bank(of) | Role::AdditionalBankProcess(of, _) => *of == bank,
            Role::Coordinator(_) => false,
        });
        of_bank.map(|(_, client)| client.clone())
    }

    /// The status of the leader, if there is one that accepts transactions.
    pub async fn leader(&self) -> Option<GetStatusReply> {
        self.coordinators.leader().await
    }

    /// The time from `since` until a leader accepts transactions. None if that takes longer than `limit`.
    pub async fn until_leader(&self, since: Instant, limit: Duration) -> Option<Duration> {
        while since.elapsed() < limit {
            if self.leader().await.is_some() {
                return Some(since.elapsed());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Whether there is a leader with which both banks have registered.
    pub async fn is_ready(&self) -> bool {
        let Some(leader) = self.leader().await else {
            return false;
        };
        let registered = |bank: &BankName| {
            leader
                .participants
                .iter()
                .any(|known| known.participant == bank.to_string())
        };
        BankName::ALL.iter().all(registered)
    }

    /// Whether every coordinator's log has all entries that the leader has applied. Only then is it safe to
    /// kill a coordinator.
    pub async fn all_coordinators_caught_up(&self) -> bool {
        self.coordinators.all_caught_up().await
    }

    /// Whether every bank process answers. Only then is it safe to kill one. A restarted process answers once
    /// it has recovered.
    pub async fn all_banks_answer(&self) -> bool {
        for &role in self.banks.keys() {
            if self.statistics(role).await.is_none() {
                return false;
            }
        }
        true
    }

    /// Ok if all processes answer and no transaction is in flight or in doubt. The error names the first
    /// unmet condition.
    pub async fn check_quiescent(&self) -> Result<(), String> {
        for node in self.coordinators.nodes() {
            if self.coordinators.status(node).await.is_none() {
                return Err(format!("{} does not answer", Role::Coordinator(node)));
            }
        }
        match self.leader().await {
            Some(leader) if leader.in_flight + leader.completing > 0 => {
                return Err(format!(
                    "the leader has {} transactions in flight and {} decisions to deliver",
                    leader.in_flight, leader.completing
                ));
            }
            Some(_) => {}
            None => return Err("there is no leader".to_owned()),
        }
        for &bank in self.banks.keys() {
            match self.statistics(bank).await {
                Some(statistics) if statistics.in_flight + statistics.in_doubt > 0 => {
                    return Err(format!(
                        "{bank} has {} in flight, {} in doubt",
                        counted(statistics.in_flight, "branch", "branches"),
                        statistics.in_doubt
                    ));
                }
                Some(_) => {}
                None => return Err(format!("{bank} does not answer")),
            }
        }
        Ok(())
    }

    /// The counters of a process of a bank, if it answers.
    pub async fn statistics(&self, role: Role) -> Option<GetStatisticsReply> {
        let mut client = self.banks[&role].clone();
        let reply = timeout(TIMEOUT, client.get_statistics(GetStatisticsRequest {})).await;
        Some(reply.ok()?.ok()?.into_inner())
    }

    /// Whether a process refuses this observer because the observer's certificate is rejected or missing.
    pub async fn is_refused_by(&self, role: Role) -> bool {
        let error = match role {
            Role::Coordinator(node) => {
                let mut client = self.coordinators.admin(node);
                client.get_status(GetStatusRequest::default()).await.err()
            }
            Role::Bank(_) | Role::AdditionalBankProcess(..) => {
                let mut client = self.banks[&role].clone();
                client.get_statistics(GetStatisticsRequest {}).await.err()
            }
        };
        error.is_some_and(|error| certificate_refused(&error) || is_tls_required(&error))
    }
}
