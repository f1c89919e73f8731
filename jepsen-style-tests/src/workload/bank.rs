//! Transfers between accounts at one to five participants, and audits. No balance may become negative, and
//! every audit of all accounts has to find the same total.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::money::{self, ACCOUNTS};
use super::{ClientCrash, ClientRequest, PercentChoice, Request, Work, Workload};
use crate::cluster::Layout;
use crate::history::{Call, Step, Style};

/// Maximum number of members in a transfer.
const MAX_MEMBERS: usize = 5;
/// Percentage of each kind of operation. The rest are one-shot transfers.
const REFUSED: u32 = 6;
const LOCAL: u32 = 10;
const INTERACTIVE: u32 = 12;
const UNANSWERED: u32 = 2;
const AFTER_BEGIN: u32 = 1;
/// One out of this many operations is an audit. It locks all accounts, and stalls the other clients for about
/// a second, so more frequent audits would mostly replace transfers by lock timeouts.
const AUDIT_ONE_IN: u32 = 400;
/// The client crashes in one out of this many operations, and its locks are held until the deadline. This is
/// kept rare, because those locks block other clients.
const CRASH_ONE_IN: u32 = 400;
/// At the first participant, one in this many choices is forced to the hot account.
const HOT_IN: u32 = 16;

/// The bank workload. Some transfers exceed every balance, and some clients crash. The first account of the
/// first participant is the hot one.
pub(super) struct Bank;

struct BankClient {
    layout: Layout,
    random: StdRng,
}

impl Workload for Bank {
    fn name(&self) -> &'static str {
        "bank"
    }

    fn opening(&self, layout: Layout) -> Vec<Step> {
        money::opening(layout)
    }

    fn client(&self, layout: Layout, _: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(BankClient { layout, random })
    }

    fn final_call(&self, layout: Layout) -> Option<Call> {
        Some(audit(layout))
    }
}

impl Work for BankClient {
    fn next(&mut self) -> Request {
        if self.random.random_ratio(1, CRASH_ONE_IN) {
            return Request::One(
                ClientRequest::from(self.interactive_transfer()).crash(ClientCrash::AfterCalls),
            );
        }
        if self.random.random_ratio(1, AUDIT_ONE_IN) {
            return audit(self.layout).into();
        }
        let mut choice = PercentChoice::draw(&mut self.random);
        if choice.is(REFUSED) {
            self.refused_transfer().into()
        } else if choice.is(LOCAL) {
            self.local_transfer().into()
        } else if choice.is(INTERACTIVE) {
            self.interactive_transfer().into()
        } else if choice.is(UNANSWERED) {
            Request::One(self.unanswered_transfer())
        } else if choice.is(AFTER_BEGIN) {
            Request::One(ClientRequest::from(self.interactive_transfer()).crash(ClientCrash::AfterBegin))
        } else {
            let steps = self.transfer();
            money::transact(Style::OneShot, steps).into()
        }
    }
}

/// Reads all accounts in one transaction.
pub(super) fn audit(layout: Layout) -> Call {
    let read = money::accounts(layout).map(money::read);
    money::transact(Style::Interactive, read.collect())
}

impl BankClient {
    /// A transfer between two to five participants.
    fn transfer(&mut self) -> Vec<Step> {
        let amount = money::amount(&mut self.random);
        money::transfer(&self.some_accounts(), amount)
    }

    /// A transfer that the payer's participant refuses.
    fn refused_transfer(&mut self) -> Call {
        let amount = money::too_much(&mut self.random);
        money::transact(Style::OneShot, money::transfer(&self.some_accounts(), amount))
    }

    /// A transfer within one participant.
    fn local_transfer(&mut self) -> Call {
        let names = self.layout.names();
        let name = &names[self.random.random_range(0..names.len())];
        let mut numbers: Vec<u64> = (0..ACCOUNTS).collect();
        numbers.shuffle(&mut self.random);
        let pair: Vec<_> = numbers[..2]
            .iter()
            .map(|number| (name.clone(), money::account(*number)))
            .collect();
        let amount = money::amount(&mut self.random);
        let style = match self.random.random() {
            true => Style::OneShot,
            false => Style::Interactive,
        };
        money::transact(style, money::transfer(&pair, amount))
    }

    /// An interactive transfer that reads each account before changing it. Participants are sorted by name to
    /// avoid deadlocks.
    fn interactive_transfer(&mut self) -> Call {
        let mut moves = self.transfer();
        moves.sort_by(|one, other| one.participant.cmp(&other.participant));
        let steps = moves.into_iter().flat_map(|step| {
            let read = money::read((step.participant.clone(), step.cell.clone()));
            [read, step]
        });
        money::transact(Style::Interactive, steps.collect())
    }

    /// A transfer whose client does not wait for the outcome.
    fn unanswered_transfer(&mut self) -> ClientRequest {
        let call = match self.random.random() {
            true => money::transact(Style::OneShot, self.transfer()),
            false => self.interactive_transfer(),
        };
        let after = Duration::from_millis(self.random.random_range(0..30));
        ClientRequest::from(call).crash(ClientCrash::Unanswered(after))
    }

    /// Accounts of different participants, up to five.
    fn some_accounts(&mut self) -> Vec<(String, String)> {
        let mut names = self.layout.names();
        let hot = names.first().cloned();
        names.shuffle(&mut self.random);
        let most = names.len().min(MAX_MEMBERS);
        let members = self.random.random_range(most.min(2)..=most);
        let mut accounts = Vec::new();
        for name in names.into_iter().take(members) {
            let at_hot = hot.as_ref() == Some(&name);
            let number = match at_hot && self.random.random_ratio(1, HOT_IN) {
                true => 0,
                false => self.random.random_range(0..ACCOUNTS),
            };
            accounts.push((name, money::account(number)));
        }
        accounts
    }
}
