//! Each final balance equals the initial one plus its committed transfers, and no account is ever overdrawn.

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Conservation;

impl Invariant for Conservation {
    const NAME: &'static str = "conservation";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Settled {
                balance, expected, ..
            } if balance != expected => Err(format!("the account has {balance} instead of {expected}")),
            Event::WorkDone { balance, .. } if *balance < 0 => {
                Err("the account is overdrawn, although the amount was held".to_owned())
            }
            _ => Ok(()),
        }
    }
}
