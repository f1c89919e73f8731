//! Transfers that get in each other's way: on one account at each participant, or in bursts that no
//! participant can take at once.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::bank::audit;
use super::money::{self, ACCOUNTS};
use super::{Request, Work, Workload};
use crate::cluster::Layout;
use crate::history::{Call, Step, Style};

#[derive(Clone, Copy)]
pub(super) struct Contention {
    name: &'static str,
    /// How many accounts of each participant are used.
    accounts: u64,
    /// The transfers that each client has in flight.
    burst: usize,
    /// Percentage of interactive transfers. They call their members in a random order, so they deadlock.
    interactive: u32,
}

pub(super) const HOT_ROWS: Contention = Contention {
    name: "hot-rows",
    accounts: 1,
    burst: 1,
    interactive: 5,
};

pub(super) const OVERLOAD: Contention = Contention {
    name: "overload",
    accounts: ACCOUNTS,
    burst: 32,
    interactive: 0,
};

struct Client {
    workload: Contention,
    layout: Layout,
    random: StdRng,
}

impl Workload for Contention {
    fn name(&self) -> &'static str {
        self.name
    }

    fn opening(&self, layout: Layout) -> Vec<Step> {
        money::opening(layout)
    }

    fn client(&self, layout: Layout, _: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(Client {
            workload: *self,
            layout,
            random,
        })
    }

    fn final_call(&self, layout: Layout) -> Option<Call> {
        Some(audit(layout))
    }
}

impl Work for Client {
    fn next(&mut self) -> Request {
        match self.workload.burst {
            1 => self.transfer().into(),
            burst => Request::Together((0..burst).map(|_| self.transfer().into()).collect()),
        }
    }
}

impl Client {
    /// A transfer between two participants.
    fn transfer(&mut self) -> Call {
        let Self { workload, random, .. } = self;
        let mut names = self.layout.names();
        names.shuffle(random);
        let account = |name| (name, money::account(random.random_range(0..workload.accounts)));
        let accounts: Vec<_> = names.into_iter().take(2).map(account).collect();
        let style = match random.random_ratio(workload.interactive, 100) {
            true => Style::Interactive,
            false => Style::OneShot,
        };
        money::transact(style, money::transfer(&accounts, money::amount(random)))
    }
}
