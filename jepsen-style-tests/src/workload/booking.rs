//! Workload that books and cancels journeys in interactive transactions. A journey is a seat, a room and a
//! payment, at three participants.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::money::{self, add, transact};
use super::{ClientCrash, ClientRequest, PercentChoice, Request, Work, Workload, skewed_index};
use crate::cluster::Layout;
use crate::history::{Answer, Call, Step, Style};

/// Number of flights, of hotels and of cards.
const ITEMS_PER_KIND: u64 = 8;
/// Seats on each flight and rooms in each hotel.
const FREE: i64 = 20;
/// Opening balance of each card, except the last card, which is empty so that its payments are always
/// refused.
const CREDIT: i64 = 100;
/// Maximum price of a journey.
const MAX_PRICE: i64 = 10;
/// Journeys that a client remembers in order to cancel them later.
const REMEMBERED: usize = 8;
/// Percentage of each kind of operation. The rest are bookings.
const AUDITS: u32 = 4;
const CANCELLED: u32 = 35;
const UNANSWERED: u32 = 2;
const AFTER_BEGIN: u32 = 2;
/// The client crashes in one out of this many operations, and its locks are held until the deadline. This is
/// kept rare, because those locks block other clients.
const CRASH_ONE_IN: u32 = 200;

/// The booking workload. Sold items are counted in cells of their own, so that every transaction adds up to
/// zero. Some cards have too little credit, and some clients crash.
pub(super) struct Booking;

/// The participants that store the seats, rooms and cards. With fewer than three participants, some have
/// several roles.
#[derive(Clone)]
struct Parts {
    seats: String,
    rooms: String,
    cards: String,
}

#[derive(Clone, Copy)]
struct Journey {
    flight: u64,
    hotel: u64,
    card: u64,
    price: i64,
}

enum PendingOperation {
    Purchase(Journey),
    Cancellation(Journey),
    Nothing,
}

struct Traveller {
    layout: Layout,
    parts: Parts,
    random: StdRng,
    booked: Vec<Journey>,
    pending: PendingOperation,
}

impl Workload for Booking {
    fn name(&self) -> &'static str {
        "booking"
    }

    fn opening(&self, layout: Layout) -> Vec<Step> {
        let parts = Parts::of(layout);
        let mut steps = Vec::new();
        for index in 0..ITEMS_PER_KIND {
            let credit = if index == ITEMS_PER_KIND - 1 { 0 } else { CREDIT };
            steps.push(add(&parts.seats, &format!("flight-{index}"), FREE));
            steps.push(add(&parts.seats, &format!("flight-{index}-taken"), 0));
            steps.push(add(&parts.rooms, &format!("hotel-{index}"), FREE));
            steps.push(add(&parts.rooms, &format!("hotel-{index}-taken"), 0));
            steps.push(add(&parts.cards, &format!("card-{index}"), credit));
            steps.push(add(&parts.cards, &format!("card-{index}-paid"), 0));
        }
        steps
    }

    fn client(&self, layout: Layout, _: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(Traveller {
            layout,
            parts: Parts::of(layout),
            random,
            booked: Vec::new(),
            pending: PendingOperation::Nothing,
        })
    }

    fn final_call(&self, layout: Layout) -> Option<Call> {
        Some(audit(layout))
    }
}

impl Work for Traveller {
    fn next(&mut self) -> Request {
        self.pending = PendingOperation::Nothing;
        if self.random.random_ratio(1, CRASH_ONE_IN) {
            return Request::One(ClientRequest::from(self.book()).crash(ClientCrash::AfterCalls));
        }
        let mut choice = PercentChoice::draw(&mut self.random);
        if choice.is(AUDITS) {
            return audit(self.layout).into();
        }
        if choice.is(CANCELLED) && !self.booked.is_empty() {
            return self.cancel().into();
        }
        if choice.is(UNANSWERED) {
            let after = Duration::from_millis(self.random.random_range(0..30));
            return Request::One(ClientRequest::from(self.book()).crash(ClientCrash::Unanswered(after)));
        }
        if choice.is(AFTER_BEGIN) {
            return Request::One(ClientRequest::from(self.book()).crash(ClientCrash::AfterBegin));
        }
        let call = self.book();
        call.into()
    }

    fn completed(&mut self, _: &Call, answer: Option<&Answer>) {
        match (
            std::mem::replace(&mut self.pending, PendingOperation::Nothing),
            answer,
        ) {
            (PendingOperation::Purchase(journey), Some(Answer::Committed))
                if self.booked.len() < REMEMBERED =>
            {
                self.booked.push(journey);
            }
            // The journey is still booked.
            (PendingOperation::Cancellation(journey), Some(Answer::Aborted(_))) => self.booked.push(journey),
            // Nothing to remember: this operation left no journey that is known to be booked, or the client's
            // list is full.
            (
                PendingOperation::Purchase(_) | PendingOperation::Cancellation(_) | PendingOperation::Nothing,
                _,
            ) => {}
        }
    }
}

impl Traveller {
    /// Books a random journey. At each participant it first reads the available amount.
    fn book(&mut self) -> Call {
        let journey = Journey {
            flight: skewed_index(&mut self.random, ITEMS_PER_KIND),
            hotel: self.random.random_range(0..ITEMS_PER_KIND),
            card: self.random.random_range(0..ITEMS_PER_KIND),
            price: self.random.random_range(1..=MAX_PRICE),
        };
        self.pending = PendingOperation::Purchase(journey);
        transact(Style::Interactive, self.parts.steps(journey, 1))
    }

    fn cancel(&mut self) -> Call {
        let index = self.random.random_range(0..self.booked.len());
        let journey = self.booked.swap_remove(index);
        self.pending = PendingOperation::Cancellation(journey);
        transact(Style::Interactive, self.parts.steps(journey, -1))
    }
}

/// Reads all cells in one transaction.
fn audit(layout: Layout) -> Call {
    let cells = Booking.opening(layout).into_iter();
    let mut read: Vec<Step> = cells
        .map(|step| money::read((step.participant, step.cell)))
        .collect();
    // Calls each participant once, in the same order as a booking does: seats, rooms, cards.
    read.sort_by(|one, other| one.participant.cmp(&other.participant));
    transact(Style::Interactive, read)
}

impl Parts {
    fn of(layout: Layout) -> Self {
        let names = layout.names();
        let part = |number: usize| names[number % names.len()].clone();
        Self {
            seats: part(0),
            rooms: part(1),
            cards: part(2),
        }
    }

    /// The steps that book a journey (`times` is 1) or cancel it (-1).
    fn steps(&self, journey: Journey, times: i64) -> Vec<Step> {
        let Journey {
            flight,
            hotel,
            card,
            price,
        } = journey;
        let move_steps = |participant: &str, cell: String, delta: i64, taken: &str| {
            [
                money::read((participant.to_owned(), cell.clone())),
                add(participant, &cell, -delta),
                add(participant, &format!("{cell}-{taken}"), delta),
            ]
        };
        let steps = [
            move_steps(&self.seats, format!("flight-{flight}"), times, "taken"),
            move_steps(&self.rooms, format!("hotel-{hotel}"), times, "taken"),
            move_steps(&self.cards, format!("card-{card}"), price * times, "paid"),
        ];
        steps.into_iter().flatten().collect()
    }
}
