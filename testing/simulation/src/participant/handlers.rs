//! The service's handlers of nested calls.
//!
//! A nested transaction is a chain of services. The operation of a call lists the move of its receiver, and
//! then those of the services behind it: `-3 p2=+3 p4=read`. A handler first calls the next service, then
//! joins its own move, and replies with the receipts of both. The network may repeat each of these calls, and
//! every copy runs the handler.

use unanimo_core::{
    BranchInput, JoinAnswer, JoinRequest, Operation, Receipt, Receipts, RequestHash, TransactionId,
};

use crate::counters::Sometimes;
use crate::message::{Message, Reply};
use crate::node::{Node, Sender};
use crate::rng::Rng;
use crate::state::Handler;
use crate::world::World;

impl World {
    /// Runs the handler for a copy of a numbered call. The run has a call number of the simulator, for its
    /// nested call and for its own join.
    pub(super) fn start_handler(&mut self, node_index: usize, sender: Sender, mut join: Message) {
        let mut nested = join.clone();
        self.calls += 1;
        let run = self.calls;
        let (call, request) = join.join_mut();
        let outer_call = std::mem::replace(call, run);
        let text = String::from_utf8_lossy(request.operation.as_bytes()).into_owned();
        let (own, behind) = text.split_once(' ').unwrap_or((&text, ""));
        request.operation = Operation::new(own.to_owned());
        let Some(id) = &mut request.id else { return };
        id.generation = self.participants[node_index].process;
        let mut receipt = Receipt::new(id.generation);
        receipt.calls.insert(id.call.clone(), 1);
        let handler = Handler {
            sender,
            call: outer_call,
            join: Some(join),
            receipts: [(self.ids[node_index].clone(), receipt)].into(),
        };
        self.participants[node_index].handlers.insert(run, handler);
        let Some((Ok(next), moves)) = behind
            .split_once('=')
            .map(|(next, moves)| (next.parse::<Node>(), moves))
        else {
            return self.continue_handler(node_index, run, Receipts::new());
        };
        let (call, request) = nested.join_mut();
        (*call, request.operation) = (run, Operation::new(moves.to_owned()));
        // Two runs of a handler need not make the same calls. If their numbers differ, the next service joins
        // both, and only its receipt shows that.
        let number = Rng::of(self.schedule.seed, "nested call", run).between(1, 2) as u32;
        if let Some(id) = &mut request.id
            && let Ok(inner) = [id.call.parts(), &[number]].concat().try_into()
        {
            id.call = inner;
        }
        self.send(Node::Participant(node_index as u8), next, nested);
    }

    /// Handles the reply to a nested call.
    pub(super) fn handle_nested_reply(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        run: u64,
        reply: Reply,
    ) {
        let handler = self.participants[node_index].handlers.get(&run);
        match reply {
            // The handler has had the reply to another copy of its call.
            _ if handler.is_none_or(|handler| handler.join.is_none()) => {}
            Reply::Reported(receipts) => self.continue_handler(node_index, run, receipts),
            failure => self.end_handler(node_index, transaction, run, failure),
        }
    }

    /// Joins the handler's own move.
    fn continue_handler(&mut self, node_index: usize, run: u64, behind: Receipts) {
        if let Some(handler) = self.participants[node_index].handlers.get_mut(&run)
            && let Some(join) = handler.join.take()
        {
            handler.receipts.extend(behind);
            let sender = handler.sender;
            self.receive_input(node_index, sender, join);
        }
    }

    /// Replies to the handler's caller, after its own join has ended or its nested call has failed.
    pub(super) fn end_handler(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        run: u64,
        reply: Reply,
    ) {
        let Some(handler) = self.participants[node_index].handlers.remove(&run) else {
            return;
        };
        let reply = match reply {
            Reply::Joined(Some((_, JoinAnswer::Joined))) => Reply::Reported(handler.receipts),
            Reply::Joined(Some((_, JoinAnswer::Repeated))) => {
                self.observer.sometimes(Sometimes::RepeatedCallRefused);
                reply
            }
            failure => failure,
        };
        let message = Message::Replied {
            transaction,
            request_hash: RequestHash::NONE,
            call: handler.call,
            reply,
        };
        self.reply(Node::Participant(node_index as u8), handler.sender, message);
    }
}

impl Message {
    /// The simulator's number of the call, and its request.
    fn join_mut(&mut self) -> (&mut u64, &mut JoinRequest) {
        match self {
            Self::Input {
                call,
                input: BranchInput::Join(request),
                ..
            } => (call, request),
            other => unreachable!("a handler runs only for a join: {other:?}"),
        }
    }
}
