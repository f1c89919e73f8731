//! Requests under idempotency keys (R12).

use unanimo_core::coordinator::{self, Freshness, KeyResolution, KeyStep, Refusal, bind_key, resolve_key};
use unanimo_core::table::{Command, KeyBinding};
use unanimo_core::{IdempotencyKey, Request, TransactionId};

use super::World;
use super::coordinator::Rules;
use super::names::transaction_name;

#[derive(Clone, Debug)]
pub(crate) struct KeyedRequest {
    pub(crate) key: IdempotencyKey,
    pub(crate) transaction: TransactionId,
    pub(crate) request: Request,
}

impl World {
    /// An initiator submits a request under a key.
    pub(crate) fn submit_with_key(&mut self, node: usize, asked: KeyedRequest) {
        self.names.learn(asked.transaction, asked.request.hash());
        let table = self.table_with(asked.request.members());
        let rules = Rules::new(&table, self.coordinator(node));
        let key = asked.key.clone().into();
        match bind_key(
            &rules,
            &coordinator::KeyedRequest::only(&key, asked.transaction, &asked.request),
            Freshness::Confirmed,
        ) {
            Ok(KeyStep::Bound(binding)) => self.submit_bound(node, &asked, &binding),
            Ok(KeyStep::Bind { binding, .. }) => {
                let key = asked.key.clone();
                self.propose(
                    self.coordinator(node).node_run,
                    Command::Bind {
                        key,
                        binding,
                        after: None,
                    },
                );
                self.coordinator_mut(node).awaiting_binding.push(asked);
            }
            step @ (Ok(KeyStep::ReadBarrier | KeyStep::AwaitRelease(_)) | Err(_)) => unreachable!("{step:?}"),
        }
    }

    /// The table has applied the binding that this node proposed for a transaction, or has kept an earlier
    /// one.
    pub(crate) fn handle_binding(&mut self, node: usize, proposed_for: TransactionId, binding: &KeyBinding) {
        let waiting = &mut self.coordinator_mut(node).awaiting_binding;
        let index = waiting.iter().position(|asked| asked.transaction == proposed_for);
        let asked = waiting.remove(index.expect("a request waits for each proposed binding"));
        self.submit_bound(node, &asked, binding);
    }

    fn submit_bound(&mut self, node: usize, asked: &KeyedRequest, binding: &KeyBinding) {
        let rules = Rules::new(self.raft.table(), self.coordinator(node));
        let key = asked.key.clone().into();
        let resolved = resolve_key(
            &rules,
            binding,
            &coordinator::KeyedRequest::only(&key, asked.transaction, &asked.request),
        );
        let (at, key) = (self.coordinator(node).node_run, &asked.key);
        let (name, bound) = (
            transaction_name(asked.transaction),
            transaction_name(binding.transaction),
        );
        match resolved {
            Ok(KeyResolution::Run) => {
                if name != bound {
                    self.remark(format!(
                        "{at} continues {bound} for {name}, because it has the key {key}"
                    ));
                }
                self.submit(node, binding.transaction, &asked.request, false);
            }
            Err(Refusal::Mismatch { .. }) => {
                self.remark(format!(
                    "{at} → initiator {name} Mismatch: {bound} has the key {key} for another request"
                ));
            }
            other => unreachable!("scripts forget nothing: {other:?}"),
        }
    }
}
