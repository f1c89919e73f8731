//! The reports in `unanimo-branch` that an SDK writes, and Rust only reads or passes on.
//!
//! ```text
//! 4;cluster;transaction;participant;ticket;joined;call;tag
//! 5;cluster;transaction;;status;replied;call;tag
//! ```
//!
//! Form 4 names a [ticket](unanimo_core::ticket). Form 5 has the bare status of a nested call, so that an SDK
//! need not judge its reply.

use http::StatusCode;
use unanimo_core::ticket::Ticket;
use unanimo_core::{CallNumber, ClusterId, ParticipantId, TransactionId};

use crate::context::{open, seal};
use crate::{BRANCH_KEY, BadContext};

fn malformed(field: &'static str) -> BadContext {
    let key = BRANCH_KEY;
    BadContext::Malformed { key, field }
}

/// A ticket that a call has prepared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TicketReport {
    pub(crate) cluster: ClusterId,
    pub(crate) participant: ParticipantId,
    pub(crate) ticket: Ticket,
    pub(crate) call: CallNumber,
}

impl TicketReport {
    pub(crate) const FORM: &str = "4";

    pub(crate) fn from_wire(report: &str) -> Result<Self, BadContext> {
        let [cluster, transaction, participant, ticket, state, call] = open(BRANCH_KEY, Self::FORM, report)?;
        let ticket: Ticket = ticket.parse().map_err(|_| malformed("ticket"))?;
        if transaction.parse() != Ok(ticket.transaction()) {
            return Err(malformed("transaction"));
        }
        if state != "joined" {
            return Err(malformed("state"));
        }
        Ok(Self {
            cluster: cluster.parse().map_err(|_| malformed("cluster"))?,
            participant: participant.parse().map_err(|_| malformed("participant"))?,
            ticket,
            call: call.parse().map_err(|_| malformed("call"))?,
        })
    }

    pub(crate) fn to_wire(&self) -> String {
        let fields = [
            self.cluster.as_str(),
            &self.ticket.transaction().to_string(),
            self.participant.as_str(),
            &self.ticket.to_string(),
            "joined",
            &self.call.to_string(),
        ];
        seal(BRANCH_KEY, Self::FORM, &fields)
    }
}

/// The status of a call that a handler has made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StatusReport {
    pub(crate) cluster: ClusterId,
    pub(crate) transaction: TransactionId,
    /// None if the call had no reply.
    pub(crate) status: Option<StatusCode>,
    pub(crate) call: CallNumber,
}

impl StatusReport {
    pub(crate) const FORM: &str = "5";

    pub(crate) fn from_wire(report: &str) -> Result<Self, BadContext> {
        let [cluster, transaction, _, status, _, call] = open(BRANCH_KEY, Self::FORM, report)?;
        let status = (status != "0").then(|| status.parse()).transpose();
        Ok(Self {
            cluster: cluster.parse().map_err(|_| malformed("cluster"))?,
            transaction: transaction.parse().map_err(|_| malformed("transaction"))?,
            status: status.map_err(|_| malformed("status"))?,
            call: call.parse().map_err(|_| malformed("call"))?,
        })
    }
}
