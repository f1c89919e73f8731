//! One payment, in each of the compared modes.

use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use futures::future::{join_all, try_join_all};
use rand::RngExt as _;
use thiserror::Error;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use unanimo_client::{Client, Outcome, SubmitError};
use unanimo_core::{Operation, ParticipantId};
use unanimo_proto::ErrorReason;

use super::{DirectCalls, PaymentResult};
use crate::bank::{JsonChange, to_escrow_operation, to_operation};
use crate::wire::bank_client::BankClient;
use crate::wire::{ChangePlainlyRequest, ChangeWithinRequest};

/// The usual timeout of a payment: long enough for many elections.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// How a payment is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PaymentMode {
    /// One plain call to each bank, in parallel. Each call is durable on its own, but the payment is not
    /// atomic.
    Baseline,
    /// A one-shot transaction, submitted with all operations.
    Unanimo,
    /// An interactive transaction: the application calls the banks itself, in parallel.
    Interactive,
    /// An interactive transaction that calls one bank after the other, always in the same order, so that it
    /// cannot deadlock.
    Ordered,
}

impl PaymentMode {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Unanimo => "unanimo",
            Self::Interactive => "interactive",
            Self::Ordered => "ordered",
        }
    }
}

/// The range of accounts that payments use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccountRange {
    /// The number of the first account.
    pub(crate) first: u32,
    /// Accounts at each bank.
    pub(crate) count: u32,
    /// Whether every payment debits the same (hot) account at the first bank.
    pub(crate) hot: bool,
}

/// A payment that is wrong in itself, or whose outcome the audit could not find out. It ends the run.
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
    #[error("a call within a transaction failed: {0}")]
    Within(Status),
}

/// Makes payments between all banks. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub(crate) struct Payer {
    pub(crate) client: Client,
    /// The participant id and the channel of each bank.
    pub(crate) banks: Vec<(ParticipantId, Channel)>,
    pub(crate) accounts: AccountRange,
    /// Whether the banks take the operations of an escrow, instead of their own.
    pub(crate) is_escrow: bool,
    /// If set, one-shot transactions bypass the client library.
    pub(crate) direct: Option<DirectCalls>,
    /// Whether each one-shot transaction of the client library has a random idempotency key.
    pub(crate) has_key: bool,
    /// The time for a payment, with all its calls and retries.
    pub(crate) timeout: Duration,
}

impl Payer {
    pub(crate) async fn pay(&self, mode: PaymentMode) -> Result<PaymentResult, PayError> {
        match mode {
            PaymentMode::Baseline => self.pay_plainly().await,
            PaymentMode::Unanimo => self.pay_one_shot().await,
            PaymentMode::Interactive | PaymentMode::Ordered => self.pay_interactively(mode).await,
        }
    }

    async fn pay_plainly(&self) -> Result<PaymentResult, PayError> {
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
                request.set_timeout(self.timeout);
                async move { bank.change_plainly(request).await }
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
            let id = self.client.new_transaction();
            // Boxed, so that the future of every other payment stays small.
            let submitted = Box::pin(timeout(self.timeout, direct.submit(id, branches))).await;
            return submitted
                .unwrap_or(Ok(PaymentResult::Unknown(id)))
                .map_err(PayError::Direct);
        }
        let mut branches = Vec::with_capacity(self.banks.len());
        for ((bank, _), (account, amount)) in self.banks.iter().zip(self.changes()) {
            let operation = match self.is_escrow {
                true => to_escrow_operation(account, amount),
                false => to_operation(account, amount).map_err(PayError::Invalid)?.encode(),
            };
            branches.push((bank.clone(), Operation::new(operation)));
        }
        if self.has_key {
            return Box::pin(self.pay_under_key(branches)).await;
        }
        let transaction = self.client.new_transaction();
        match self.client.submit(transaction, branches, self.timeout).await {
            Ok(decision) => Ok(PaymentResult::from(&decision)),
            Err(SubmitError::Unknown { .. }) => Ok(PaymentResult::Unknown(transaction)),
            Err(SubmitError::Refused { reason, .. }) if reason != ErrorReason::Malformed => {
                Ok(PaymentResult::Refused)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn pay_under_key(
        &self,
        branches: Vec<(ParticipantId, Operation)>,
    ) -> Result<PaymentResult, PayError> {
        let key = format!("{:032x}", rand::random::<u128>());
        let mut transaction = self.client.transaction(key).timeout(self.timeout);
        for (bank, operation) in branches {
            transaction = transaction.branch(bank.as_str(), operation);
        }
        Ok(match transaction.run().await? {
            Outcome::Committed(_) => PaymentResult::Committed,
            Outcome::Refused(_) | Outcome::Failed(_) => PaymentResult::Refused,
        })
    }

    async fn pay_interactively(&self, mode: PaymentMode) -> Result<PaymentResult, PayError> {
        let deadline = Instant::now() + self.timeout;
        let Ok(transaction) = self.client.begin(self.timeout).await else {
            return Ok(PaymentResult::Refused);
        };
        let mut calls = Vec::with_capacity(self.banks.len());
        for ((_, bank), (account, amount)) in self.banks.iter().zip(self.changes()) {
            let mut bank = BankClient::new(transaction.channel(bank.clone()));
            let request = ChangeWithinRequest { account, amount };
            calls.push(async move { bank.change_within(request).await.map(drop) });
        }
        let called = async {
            if mode == PaymentMode::Ordered {
                for call in calls {
                    call.await?;
                }
                return Ok(());
            }
            // Awaits all replies even after a failure, because an abort reaches only banks that have replied.
            join_all(calls).await.into_iter().collect::<Result<(), Status>>()
        };
        match timeout_at(deadline, called).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Err(PayError::Within(status)),
            // Dropping the transaction aborts it.
            Ok(Err(_)) | Err(_) => return Ok(PaymentResult::Refused),
        }
        let id = transaction.transaction();
        let remaining = deadline.saturating_duration_since(Instant::now());
        Ok(match transaction.commit(remaining).await {
            Ok(decision) => PaymentResult::from(&decision),
            Err(error) if error.is_definite() => PaymentResult::Refused,
            Err(_) => PaymentResult::Unknown(id),
        })
    }

    /// The account and the signed amount at each bank: the first bank pays all others.
    fn changes(&self) -> impl Iterator<Item = (u32, i64)> {
        let AccountRange { first, count, hot } = self.accounts;
        let others = self.banks.len() as i64 - 1;
        (0..=others).map(move |index| {
            let account = if hot && index == 0 {
                0
            } else {
                rand::rng().random_range(0..count)
            };
            (first + account, if index == 0 { -others } else { 1 })
        })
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
                accounts: AccountRange {
                    first: 10,
                    count: 5,
                    hot: true,
                },
                is_escrow: false,
                direct: None,
                has_key: false,
                timeout: TIMEOUT,
            };
            let changes: Vec<_> = payer.changes().collect();
            assert_eq!(changes.len(), members);
            assert_eq!(changes.iter().map(|(_, amount)| amount).sum::<i64>(), 0);
            assert_eq!(changes[0].0, 10);
            assert!(changes.iter().all(|&(account, _)| (10..15).contains(&account)));
        }
    }
}
