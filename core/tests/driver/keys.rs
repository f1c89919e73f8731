//! Requests under idempotency keys (R12).

use unanimo_core::coordinator::{
    Freshness, KeyResolution, KeyStep, KeyedRequest, Refusal, bind_key, resolve_key,
};
use unanimo_core::table::{Command, KeyBinding};
use unanimo_core::{IdempotencyKey, Limits, Request, TransactionId};

use super::Driver;
use super::coordinator::Submission;
use super::event::TransactionEvent;
use super::names::name;

impl Driver<'_> {
    /// An initiator submits a request under a key.
    pub(crate) fn submit_with_key(
        &mut self,
        node: usize,
        id: TransactionId,
        key: &IdempotencyKey,
        request: &Request,
    ) {
        self.report(node, id, TransactionEvent::Submitted(request.hash()));
        let client_key = key.clone().into();
        let keyed = KeyedRequest::only(&client_key, id, request);
        let rules = self.cluster.rules(node, request.members());
        match bind_key(&rules, &keyed, Freshness::Confirmed) {
            Ok(KeyStep::Bound(bound)) => self.submit_bound(node, id, key, request, &bound),
            Ok(KeyStep::Bind { binding, .. }) => {
                let (key, after) = (key.clone(), None);
                self.propose(node, Command::Bind { key, binding, after });
                let waiting = &mut self.cluster.node_mut(node).awaiting_binding;
                waiting.insert((id, request.hash()), request.branches().clone());
            }
            step @ (Ok(KeyStep::ReadBarrier | KeyStep::AwaitRelease(_)) | Err(_)) => unreachable!("{step:?}"),
        }
    }

    /// The table has applied the binding that this node proposed, or has kept an earlier one.
    pub(super) fn handle_binding(
        &mut self,
        node: usize,
        key: &IdempotencyKey,
        proposed: &KeyBinding,
        bound: &KeyBinding,
    ) {
        let waiting = &mut self.cluster.node_mut(node).awaiting_binding;
        // The result of a duplicate proposal finds no request.
        if let Some(operations) = waiting.remove(&(proposed.transaction, proposed.request_hash)) {
            let request = Request::new(operations, Limits::default()).unwrap();
            self.submit_bound(node, proposed.transaction, key, &request, bound);
        }
    }

    /// Runs a request if its key is bound to it.
    fn submit_bound(
        &mut self,
        node: usize,
        id: TransactionId,
        key: &IdempotencyKey,
        request: &Request,
        bound: &KeyBinding,
    ) {
        let client_key = key.clone().into();
        let keyed = KeyedRequest::only(&client_key, id, request);
        let (at, owner) = (self.cluster.node(node).run, bound.transaction);
        let rules = self.cluster.rules(node, request.members());
        match resolve_key(&rules, bound, &keyed) {
            Ok(KeyResolution::Run) => {
                if id != owner {
                    let (owner, id) = (name(owner), name(id));
                    self.remark(format_args!(
                        "{at} continues {owner} for {id}, because it has the key {key}"
                    ));
                }
                self.submit(node, owner, request, Submission::AtOnce);
            }
            Err(Refusal::Mismatch { .. }) => self.report(node, id, TransactionEvent::KeyMismatch(key, owner)),
            other => unreachable!("no test forgets a transaction with a key: {other:?}"),
        }
    }
}
