//! R3: a branch votes Yes only with a durable Prepared record that names all members. Recovery restores the
//! branch's hold before the participant serves traffic, and only the decision releases the hold.

use unanimo_core::{BranchPhase, Vote};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::message::Reply;
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Promise;

impl Invariant for Promise {
    const NAME: &'static str = "R3 a Yes is a promise";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        if let Some((at, transaction, hash, Reply::Voted(Vote::Yes, _))) = event.sent_reply()
            && !history.has_promised(at, transaction, hash)
        {
            return Err("Yes sent without a durable Prepared record that names all members".to_owned());
        }
        match event {
            Event::Serving {
                without_hold: Some(_),
                ..
            } => Err("a promise has lost its hold".to_owned()),
            Event::BranchMoved { at, .. } if history.runs_from_a_copy(Node::Participant(*at)) => Ok(()),
            Event::BranchMoved {
                transaction,
                from: BranchPhase::Prepared(prepared),
                to,
                ..
            } => {
                let commits = history.commits(*transaction, prepared.request_hash);
                match to {
                    BranchPhase::Prepared(_) => Ok(()),
                    BranchPhase::Committing(_) if commits == Some(true) => Ok(()),
                    BranchPhase::Aborting { .. } if commits == Some(false) => Ok(()),
                    BranchPhase::Aborting { .. } if commits.is_none() && history.is_closed(*transaction) => {
                        Ok(())
                    }
                    _ => Err("a promise was released without its decision".to_owned()),
                }
            }
            _ => Ok(()),
        }
    }
}
