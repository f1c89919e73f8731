//! One payment, in each of the compared modes.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use rand::RngExt as _;
use serde::Serialize;
use thiserror::Error;
use tonic::transport::Channel;
use tonic::{Request, Status};
use unanimo_client::{CallError, Client, CommitError, SubmitError};
use unanimo_core::{Decision, Operation, ParticipantId};

use super::DirectCalls;
use crate::bank::{JsonChange, to_operation};
use crate::wire::bank_client::BankClient;
use crate::wire::{ChangePlainlyRequest, ChangeWithinRequest};

/// Timeout of a payment: long enough for many elections.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a payment is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum PaymentMode {
    /// One plain call to each bank, in parallel. Each call is durable on its own, but the payment is not
    /// atomic.
    Baseline,
    /// One plain call to each bank, whose database prepares the change before it commits it (`PREPARE
    /// TRANSACTION`). Nothing coordinates the banks. Requires banks that use a database.
    Prepared,
    /// A one-shot transaction, submitted with all operations.
    Unanimo,
    /// An interactive transaction: the application calls the banks itself.
    Interactive,
}

impl PaymentMode {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Prepared => "prepared",
            Self::Unanimo => "unanimo",
            Self::Interactive => "interactive",
        }
    }
}

/// The range of accounts that payments use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccountRange {
    /// Accounts at each bank.
    pub(crate) count: u32,
    /// Whether every payment debits the same (hot) account at the first bank.
    pub(crate) hot: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PaymentResult {
    /// Committed at every bank.
    Committed,
    /// Refused, without effect at any bank.
    Refused,
}

/// A payment whose outcome is unknown, or that could not be started. It ends the run.
#[derive(Debug, Error)]
pub(crate) enum PayError {
    #[error("a payment has an invalid change: {0}")]
    Invalid(Status),
    #[error("a plain call to a bank failed: {0}")]
    Plain(Status),
    /// A one-shot transaction failed.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error("a direct call to the leader failed: {0}")]
    Direct(unanimo_postgres::BoxError),
    #[error("a transaction could not begin: {0}")]
    Begin(#[from] CallError),
    #[error("a call within a transaction failed: {0}")]
    Within(Status),
    /// The commit of an interactive transaction failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
}

/// Makes payments between all banks. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub(crate) struct Payer {
    pub(crate) client: Client,
    /// The participant id and the channel of each bank.
    pub(crate) banks: Vec<(ParticipantId, Channel)>,
    pub(crate) accounts: AccountRange,
    /// If set, one-shot transactions bypass the client library.
    pub(crate) direct: Option<DirectCalls>,
}

impl Payer {
    pub(crate) async fn pay(&self, mode: PaymentMode) -> Result<PaymentResult, PayError> {
        match mode {
            PaymentMode::Baseline | PaymentMode::Prepared => self.pay_plainly(mode).await,
            PaymentMode::Unanimo => self.pay_one_shot().await,
            PaymentMode::Interactive => self.pay_interactively().await,
        }
    }

    async fn pay_plainly(&self, mode: PaymentMode) -> Result<PaymentResult, PayError> {
        let id = self.client.new_transaction().as_u128().to_be_bytes();
        let id = Bytes::copy_from_slice(&id);
        let calls = self
            .banks
            .iter()
            .zip(self.changes())
            .map(|((_, bank), (account, amount))| {
                let mut bank = BankClient::new(bank.clone());
                let mut request = Request::new(ChangePlainlyRequest {
                    id: id.clone(),
                    account,
                    amount,
                });
                request.set_timeout(TIMEOUT);
                async move {
                    match mode {
                        PaymentMode::Prepared => bank.change_in_two_phases(request).await,
                        _ => bank.change_plainly(request).await,
                    }
                }
            });
        try_join_all(calls).await.map_err(PayError::Plain)?;
        Ok(PaymentResult::Committed)
    }

    async fn pay_one_shot(&self) -> Result<PaymentResult, PayError> {
        if let Some(direct) = &self.direct {
            let names = self.banks.iter().map(|(bank, _)| bank.as_str());
            let changes = self
                .changes()
                .map(|(account, amount)| JsonChange { account, amount });
            let branches = names.zip(changes).collect();
            // Boxed, so that the future of every other payment stays small.
            let submitted = Box::pin(direct.submit(self.client.new_transaction(), branches));
            return submitted.await.map_err(PayError::Direct);
        }
        let mut branches = Vec::with_capacity(self.banks.len());
        for ((bank, _), (account, amount)) in self.banks.iter().zip(self.changes()) {
            let operation = to_operation(account, amount).map_err(PayError::Invalid)?;
            branches.push((bank.clone(), Operation::new(operation.encode())));
        }
        let transaction = self.client.new_transaction();
        let decision = self.client.submit(transaction, branches, TIMEOUT).await?;
        Ok(PaymentResult::from(&decision))
    }

    async fn pay_interactively(&self) -> Result<PaymentResult, PayError> {
        let transaction = self.client.begin(TIMEOUT).await?;
        let calls = self
            .banks
            .iter()
            .zip(self.changes())
            .map(|((_, bank), (account, amount))| {
                let mut bank = BankClient::new(transaction.channel(bank.clone()));
                let request = ChangeWithinRequest { account, amount };
                async move { bank.change_within(request).await }
            });
        try_join_all(calls).await.map_err(PayError::Within)?;
        let decision = transaction.commit(TIMEOUT).await?;
        Ok(PaymentResult::from(&decision))
    }

    /// The account and the signed amount at each bank: the first bank pays all others.
    fn changes(&self) -> impl Iterator<Item = (u32, i64)> {
        let AccountRange { count, hot } = self.accounts;
        let others = self.banks.len() as i64 - 1;
        (0..=others).map(move |index| {
            let account = if hot && index == 0 {
                0
            } else {
                rand::rng().random_range(0..count)
            };
            (account, if index == 0 { -others } else { 1 })
        })
    }
}

impl From<&Decision> for PaymentResult {
    fn from(decision: &Decision) -> Self {
        if decision.is_commit() {
            Self::Committed
        } else {
            Self::Refused
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_transport::{Connector as _, TcpConnector};

    use super::*;

    #[tokio::test]
    async fn a_payment_creates_no_money() {
        for members in [2, 3, 10] {
            let channel = TcpConnector::default().channel("127.0.0.1:1").unwrap();
            let bank = |index| (format!("bank-{index}").parse().unwrap(), channel.clone());
            let payer = Payer {
                client: Client::connect("test".parse().unwrap(), ["127.0.0.1:1"]).unwrap(),
                banks: (0..members).map(bank).collect(),
                accounts: AccountRange { count: 5, hot: true },
                direct: None,
            };
            let changes: Vec<_> = payer.changes().collect();
            assert_eq!(changes.len(), members);
            assert_eq!(changes.iter().map(|(_, amount)| amount).sum::<i64>(), 0);
            assert_eq!(changes[0].0, 0);
            assert!(changes.iter().all(|&(account, _)| account < 5));
        }
    }
}
