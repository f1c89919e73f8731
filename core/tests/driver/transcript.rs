//! Events as lines of text.

use std::collections::BTreeMap;
use std::fmt;

use unanimo_core::table::{Command, CommandResult, Witness};
use unanimo_core::{Operation, Record, RequestHash, TransactionId};

use super::Cluster;
use super::event::{BranchEvent, Event, TransactionEvent};
use super::message::{Envelope, Message};
use super::names::{Member, NodeRun, name};

#[derive(Debug, Default)]
pub(crate) struct Transcript {
    pub(crate) lines: Vec<String>,
    /// The requests under each id, in the order of submission.
    requests: BTreeMap<TransactionId, Vec<RequestHash>>,
}

impl Transcript {
    pub(crate) fn add(&mut self, cluster: &Cluster, event: &Event<'_>) {
        if let Event::Transaction(_, id, TransactionEvent::Submitted(hash)) = event {
            let known = self.requests.entry(*id).or_default();
            if !known.contains(hash) {
                known.push(*hash);
            }
        }
        self.lines.extend(self.line(cluster, event));
    }

    fn line(&self, cluster: &Cluster, event: &Event<'_>) -> Option<String> {
        Some(match event {
            Event::Remark(text) => text.to_string(),
            Event::Sent(envelope) => self.envelope(envelope),
            Event::Delivered(envelope) => {
                let (from, to) = ends(envelope);
                format!("{to} ← {from} {}", self.message(envelope))
            }
            Event::Undeliverable(envelope, why) => {
                format!(
                    "{} does not receive {}: {why}",
                    ends(envelope).1,
                    self.message(envelope)
                )
            }
            Event::Transaction(at, id, event) => return self.transaction_line(*at, *id, event),
            Event::Branch(at, id, event) => branch_line(*at, *id, event),
            Event::Proposed(proposal) => {
                format!("{} proposes {}", proposal.by, self.command(&proposal.command))
            }
            Event::ProposalLost(proposal) => {
                format!(
                    "table never gets {} of {}",
                    self.command(&proposal.command),
                    proposal.by
                )
            }
            Event::Applied { proposal, result, .. } => self.result_line(&proposal.command, result),
            Event::NodeCrashed(at) => format!("{at} crashes"),
            Event::ParticipantCrashed { at, kept, lost } => {
                let mut line = format!("{at} crashes");
                if !kept.is_empty() {
                    line += &format!(", keeping unsynced {}", record_list(kept));
                }
                if !lost.is_empty() {
                    line += &format!(", losing {}", record_list(lost));
                }
                line
            }
            Event::OldCopyRestored(at) => {
                let records = cluster.participant(*at).journal.durable();
                format!("{at} disk is an old copy: {}", record_list(records))
            }
            Event::RecoveryFailed(at, contradiction) => format!("{at} ALARM: {contradiction}"),
            // The line of the table shows the reply.
            Event::RegistrationAnswered(..) => return None,
        })
    }

    fn transaction_line(
        &self,
        at: NodeRun,
        id: TransactionId,
        event: &TransactionEvent<'_>,
    ) -> Option<String> {
        let (request, id) = (|hash: &RequestHash| self.request(id, *hash), name(id));
        Some(match event {
            TransactionEvent::Submitted(_) => return None,
            TransactionEvent::Postponed(hash) => {
                format!(
                    "{at} keeps {} waiting: it runs another request of that id",
                    request(hash)
                )
            }
            TransactionEvent::Adopted(hash) => format!("{at} adopts {}", request(hash)),
            TransactionEvent::Moved {
                request_hash,
                from,
                to,
            } => match from {
                Some(from) => format!("{at} {}: {from} ⇒ {to}", request(request_hash)),
                None => format!("{at} {}: {to}", request(request_hash)),
            },
            TransactionEvent::DeadlineFired => format!("{at} deadline of {id} fires"),
            TransactionEvent::AbortRequested => format!("{at} ← initiator Abort {id}"),
            TransactionEvent::Answered(hash, decision) => {
                format!("{at} → initiator {} {decision}", request(hash))
            }
            TransactionEvent::Mismatch(hash) => {
                format!("{at} → initiator {} refused: request mismatch", request(hash))
            }
            TransactionEvent::KeyMismatch(key, owner) => {
                let owner = name(*owner);
                format!("{at} → initiator {id} Mismatch: {owner} has the key {key} for another request")
            }
            TransactionEvent::Expired => format!("{at} → initiator {id} Expired"),
            TransactionEvent::Ignored(why) => format!("{at} {id} ignores it: {why:?}"),
            TransactionEvent::Alarm(violation) => format!("{at} {id} ALARM: {violation}"),
        })
    }

    /// The name of a request: its transaction's name plus one `'` for each earlier request under that id, or
    /// plus `?` if it is unknown.
    fn request(&self, id: TransactionId, hash: RequestHash) -> String {
        let known = self.requests.get(&id);
        match known.and_then(|known| known.iter().position(|other| *other == hash)) {
            Some(before) => format!("{}{}", name(id), "'".repeat(before)),
            None => format!("{}?", name(id)),
        }
    }

    pub(crate) fn envelope(&self, envelope: &Envelope) -> String {
        let (from, to) = ends(envelope);
        format!("{from} → {to} {}", self.message(envelope))
    }

    fn message(&self, envelope: &Envelope) -> String {
        let id = envelope.transaction;
        let request = |hash: &RequestHash| self.request(id, *hash);
        let suffix =
            |witness: &Option<Witness>| witness.map_or(String::new(), |one| format!(" {}", place(one)));
        match &envelope.message {
            Message::Prepare {
                request_hash,
                operation,
                ..
            } => {
                let operation = operation.as_ref().map_or("without operation", text);
                format!("Prepare {} {operation}", request(request_hash))
            }
            Message::Commit { request_hash } => format!("Commit {}", request(request_hash)),
            Message::Abort { request_hash } => format!("Abort {}", request(request_hash)),
            Message::Answered { request_hash, answer } => {
                format!("Answered {} {answer:?}", request(request_hash))
            }
            Message::Voted {
                request_hash,
                vote,
                witness,
            } => {
                format!("Voted {} {vote}{}", request(request_hash), suffix(witness))
            }
            Message::Applied => format!("Applied {}", name(id)),
            Message::Acknowledged { witness } => format!("Acknowledged {}{}", name(id), suffix(witness)),
            Message::Inquire { request_hash, .. } => format!("Inquire {}", request(request_hash)),
        }
    }

    pub(crate) fn command(&self, command: &Command) -> String {
        let names = |ids: &[TransactionId]| list(ids.iter().copied().map(name));
        match command {
            Command::Decide(proposal) => {
                format!(
                    "{} {}",
                    self.request(proposal.transaction, proposal.request_hash),
                    proposal.decision
                )
            }
            Command::Acknowledge { transactions, .. } => format!("{} Acknowledged", names(transactions)),
            Command::Register {
                participant,
                registration,
            } => {
                let (addresses, witness) = (&registration.addresses, place(registration.witness));
                format!("registration of {participant} at {addresses} as {witness}")
            }
            Command::Advance(horizon) => {
                let (time, closed) = (horizon.time.unix_ms(), horizon.watermark.timestamp().unix_ms());
                format!("cluster time {time}, closed before {closed}")
            }
            Command::Forget { transactions } => format!("{} forgotten", names(transactions)),
            Command::Bind { key, binding, .. } => {
                format!(
                    "key {key} of {}",
                    self.request(binding.transaction, binding.request_hash)
                )
            }
            other => format!("{other:?}"),
        }
    }

    fn result_line(&self, command: &Command, result: &CommandResult) -> String {
        let proposed = self.command(command);
        match (command, result) {
            (Command::Decide(proposal), CommandResult::Decided(record)) => {
                let held = format!(
                    "{} {}",
                    self.request(proposal.transaction, record.request_hash),
                    record.decision
                );
                match held == proposed {
                    true => format!("table holds {held}"),
                    false => format!("table keeps {held} against {proposed}"),
                }
            }
            (Command::Bind { binding, .. }, CommandResult::Bound(kept)) if binding != kept => {
                let kept = self.request(kept.transaction, kept.request_hash);
                format!("table keeps {kept} against {proposed}")
            }
            (_, CommandResult::Expired { .. }) => format!("table refuses {proposed}: it is closed"),
            (_, CommandResult::Superseded { participants }) => {
                format!(
                    "table refuses {proposed}: {} restarted after the vote",
                    list(participants)
                )
            }
            (_, CommandResult::Outdated { known }) => {
                let (witness, addresses) = (place(known.witness), &known.addresses);
                format!("table refuses the {proposed}: it knows {witness} at {addresses}")
            }
            _ => format!("table holds {proposed}"),
        }
    }
}

fn branch_line(at: Member, id: TransactionId, event: &BranchEvent<'_>) -> String {
    let id = name(id);
    match event {
        BranchEvent::Moved { from, to } => format!("{at} {id}: {from} ⇒ {to}"),
        BranchEvent::JoinRequested(operation) => format!("{at} ← application Join {id} {}", text(operation)),
        BranchEvent::NotAdmitted(refusal) => format!("{at} refuses {id}: {refusal:?}"),
        BranchEvent::PromiseMissing => format!("{at} rm lacks the promise of {id}"),
        BranchEvent::WorkStarted(work) => format!("{at} rm starts to {work} {id}"),
        BranchEvent::CommitVisible => format!("{at} rm commit {id}: visible"),
        BranchEvent::WorkFinished(work, result) => format!("{at} rm {work} {id}: {result}"),
        BranchEvent::HoldsRestored => format!("{at} rm restores the holds of {id}"),
        BranchEvent::Ignored(why) => format!("{at} {id} ignores it: {why:?}"),
        BranchEvent::Alarm(violation) => format!("{at} {id} refuses it, ALARM: {violation}"),
    }
}

/// Formats nothing until it is displayed, because the model discards remarks.
pub(super) fn record_list(records: &[Record]) -> impl fmt::Display {
    let line = |record: &Record| match record {
        Record::Started { generation, .. } => format!("Started {generation}"),
        Record::Registered { generation, .. } => format!("Registered {generation}"),
        Record::Closed { below, .. } => format!("Closed {below}"),
        Record::Prepared(transaction, _) => format!("Prepared {}", name(*transaction)),
        Record::Committed { transaction, .. } => format!("Committed {}", name(*transaction)),
        Record::Aborted { transaction, .. } => format!("Aborted {}", name(*transaction)),
    };
    fmt::from_fn(move |f| f.write_str(&list(records.iter().map(line))))
}

/// The sender and the receiver.
fn ends(envelope: &Envelope) -> (&dyn fmt::Display, &dyn fmt::Display) {
    match envelope.message.is_for_node() {
        true => (&envelope.member, &envelope.node),
        false => (&envelope.node, &envelope.member),
    }
}

fn place(witness: Witness) -> String {
    format!("{}{}", witness.generation, witness.position)
}

fn text(operation: &Operation) -> &str {
    str::from_utf8(operation.as_bytes()).expect("operations are text")
}

fn list(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(", ")
}
