//! Polls the status of the banks, beside that of the coordinators.
//!
//! Each `check_` method is a condition for [`wait_until_ready`](unanimo_harness::Processes::wait_until_ready),
//! whose error names what is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use reference_bank::BankName;
use reference_bank::wire::bank_client::BankClient;
use reference_bank::wire::{GetStatisticsReply, GetStatisticsRequest};
use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_harness::StatusClient;
use unanimo_proto::is_tls_required;
use unanimo_proto::v1::GetStatusRequest;
use unanimo_transport::{BadAddress, Connector, MAX_MESSAGE_BYTES, certificate_refused};

use super::role::Role;
use crate::counted;

/// Timeout of one status call. A paused process does not answer.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Polls the status of the processes. Clones share their connections.
#[derive(Clone)]
pub struct Observer {
    /// The status of the nodes.
    pub coordinators: StatusClient,
    banks: BTreeMap<Role, BankClient<Channel>>,
}

impl Observer {
    /// Connects to the processes at these addresses when first used.
    pub(super) fn new(
        nodes: Vec<(u64, String)>,
        banks: &BTreeMap<Role, String>,
        connector: &dyn Connector,
    ) -> Result<Self, BadAddress> {
        let mut clients = BTreeMap::new();
        for (&role, address) in banks {
            let Some(bank) = role.serves() else { continue };
            let client = BankClient::new(connector.participant_channel(&bank.participant(), address)?)
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES);
            clients.insert(role, client);
        }
        Ok(Self {
            coordinators: StatusClient::new(nodes, connector)?.with_timeout(TIMEOUT),
            banks: clients,
        })
    }

    /// A client of the `Bank` service at the bank's first process.
    pub fn bank(&self, bank: BankName) -> BankClient<Channel> {
        self.banks[&Role::bank(bank)].clone()
    }

    /// Clients of the `Bank` service at each process of a bank.
    pub(crate) fn processes_of(&self, bank: BankName) -> impl Iterator<Item = BankClient<Channel>> {
        let of_bank = self
            .banks
            .iter()
            .filter(move |(role, _)| role.serves() == Some(bank));
        of_bank.map(|(_, client)| client.clone())
    }

    /// There is a leader with which both banks have registered.
    pub async fn check_registered(&self) -> Result<(), String> {
        let banks = BankName::ALL.map(BankName::participant);
        let names = banks.each_ref().map(|bank| bank.as_str());
        self.coordinators.check_registered(&names).await.map(drop)
    }

    /// Every process of a bank answers. A restarted one does once it has recovered.
    pub async fn check_banks_answer(&self) -> Result<(), String> {
        for &role in self.banks.keys() {
            self.statistics(role).await?;
        }
        Ok(())
    }

    /// All processes answer, and no transaction is in flight or in doubt.
    pub async fn check_quiescent(&self) -> Result<(), String> {
        for node in self.coordinators.nodes() {
            let status = self.coordinators.status(node).await;
            status.ok_or_else(|| format!("{} does not answer", Role::Coordinator(node)))?;
        }
        self.coordinators.check_idle().await?;
        for &role in self.banks.keys() {
            let seen = self.statistics(role).await?;
            if seen.in_flight + seen.in_doubt > 0 {
                let branches = counted(seen.in_flight, "branch", "branches");
                return Err(format!(
                    "{role} has {branches} in flight, {} in doubt",
                    seen.in_doubt
                ));
            }
        }
        Ok(())
    }

    /// The counters of a process of a bank.
    pub async fn statistics(&self, role: Role) -> Result<GetStatisticsReply, String> {
        let mut client = self.banks[&role].clone();
        match timeout(TIMEOUT, client.get_statistics(GetStatisticsRequest {})).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(_)) | Err(_) => Err(format!("{role} does not answer")),
        }
    }

    /// Whether a process refuses this observer because the observer's certificate is rejected or missing.
    pub(super) async fn is_refused_by(&self, role: Role) -> bool {
        let error = match role {
            Role::Coordinator(node) => {
                let mut client = self.coordinators.admin(node);
                client.get_status(GetStatusRequest::default()).await.err()
            }
            Role::Bank(..) | Role::Database(_) => {
                let mut client = self.banks[&role].clone();
                client.get_statistics(GetStatisticsRequest {}).await.err()
            }
        };
        error.is_some_and(|error| certificate_refused(&error) || is_tls_required(&error))
    }
}
