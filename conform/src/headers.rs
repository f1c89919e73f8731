//! The values of the headers `unanimo-context` and `unanimo-branch`: fields that are separated by `;`, and a tag.

use sha2::{Digest, Sha256};

use crate::Result;
use crate::http::Reply;

pub(crate) const CONTEXT: &str = "unanimo-context";
pub(crate) const CALL: &str = "unanimo-call";
pub(crate) const PATH: &str = "unanimo-path";
pub(crate) const BRANCH: &str = "unanimo-branch";

fn append_tag(header: &str, fields: &str) -> String {
    let hash = Sha256::digest(format!("{header}\n{fields}"));
    format!("{fields};{}", hex::encode(&hash[..8]))
}

fn split_tagged<'a>(header: &str, value: &'a str) -> Result<Vec<&'a str>> {
    let (fields, _) = value.rsplit_once(';').unwrap_or_default();
    ensure!(
        append_tag(header, fields) == value,
        "the tag is wrong in {header}: {value}"
    );
    Ok(fields.split(';').collect())
}

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) cluster: String,
    pub(crate) transaction: String,
    pub(crate) deadline: u64,
    pub(crate) remaining_ms: u64,
}

impl Context {
    pub(crate) fn parse(value: &str) -> Result<Self> {
        let ["1", cluster, transaction, deadline, remaining_ms] = split_tagged(CONTEXT, value)?[..] else {
            return Err(format!("the context has the wrong fields: {value}").into());
        };
        Ok(Self {
            cluster: cluster.to_owned(),
            transaction: transaction.to_owned(),
            deadline: deadline.parse()?,
            remaining_ms: remaining_ms.parse()?,
        })
    }

    pub(crate) fn encode(&self) -> String {
        let Self {
            cluster,
            transaction,
            deadline,
            remaining_ms,
        } = self;
        append_tag(
            CONTEXT,
            &format!("1;{cluster};{transaction};{deadline};{remaining_ms}"),
        )
    }

    /// Returns the report of a service that has changed nothing.
    pub(crate) fn untouched(&self, call: &str) -> String {
        append_tag(
            BRANCH,
            &format!("3;{};{};;;untouched;{call};;", self.cluster, self.transaction),
        )
    }
}

/// A report, without what all reports of a transaction share.
#[derive(Debug, PartialEq)]
pub(crate) enum Report {
    Ticket {
        participant: String,
        ticket: String,
        call: String,
    },
    Replied {
        status: u16,
        call: String,
    },
    Failure {
        cause: String,
        text: String,
    },
    Untouched {
        call: String,
    },
}

impl Report {
    /// Checks that the reply has one `unanimo-branch`, with intact reports about this transaction, and returns them.
    pub(crate) fn parse_all(reply: &Reply, context: &Context) -> Result<Vec<Self>> {
        let [branch] = reply.headers(BRANCH)[..] else {
            return Err(format!("the reply has not exactly one {BRANCH}: {reply}").into());
        };
        branch
            .split(',')
            .map(|report| Self::parse(report.trim(), context))
            .collect()
    }

    fn parse(value: &str, context: &Context) -> Result<Self> {
        let fields = split_tagged(BRANCH, value)?;
        let is_ours = fields.get(1..3) == Some(&[&context.cluster, &context.transaction]);
        ensure!(
            is_ours,
            "the report is not about transaction {}: {value}",
            context.transaction
        );
        ensure!(
            value.bytes().all(|byte| byte.is_ascii_graphic()),
            "the report is not percent-encoded: {value}"
        );
        Ok(match fields[..] {
            ["4", _, _, participant, ticket, "joined", call] => Self::Ticket {
                participant: participant.into(),
                ticket: ticket.into(),
                call: call.into(),
            },
            ["5", _, _, "", status, "replied", call] => Self::Replied {
                status: status.parse()?,
                call: call.into(),
            },
            ["3", _, _, _, cause, "refused", _, text, _] => Self::Failure {
                cause: cause.into(),
                text: text.into(),
            },
            ["3", _, _, "", "", "untouched", call, "", ""] => Self::Untouched { call: call.into() },
            _ => return Err(format!("the report has no form of the contract: {value}").into()),
        })
    }
}
