//! The mix of operations of each workload, and its determinism.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::{Timestamp, TransactionId};

use super::append::{AppendWorkload, MAX_APPENDS};
use super::bank::Bank;
use super::booking::Booking;
use super::keys::KeysWorkload;
use super::register::RegisterWorkload;
use super::*;
use crate::history::{Action, Style, Tx};
use crate::random::Seed;

const LAYOUT: Layout = Layout {
    coordinators: 3,
    participants: 5,
    replaced: 0,
};
/// Operations drawn for each client: enough to include kinds that occur once in several hundred.
const DRAWN: usize = 2000;
const CLIENTS: usize = 4;

fn registers() -> RegisterWorkload {
    RegisterWorkload {
        now: || Timestamp::from_unix_ms(1_000),
    }
}

/// The operations of clients that take turns, and whose transactions always commit.
fn draw_requests(workload: &dyn Workload, seed: u64) -> Vec<Request> {
    let mut clients: Vec<_> = (0..CLIENTS)
        .map(|number| workload.client(LAYOUT, number, Seed(seed).stream(&format!("client-{number}"))))
        .collect();
    let mut requests = Vec::new();
    for turn in 0..CLIENTS * DRAWN {
        let client = &mut clients[turn % CLIENTS];
        let request = client.next();
        for client_request in client_requests(&request) {
            client.completed(&client_request.call, Some(&Answer::Committed));
        }
        requests.push(request);
    }
    requests
}

fn client_requests(request: &Request) -> &[ClientRequest] {
    match request {
        Request::One(client_request) => std::slice::from_ref(client_request),
        Request::Together(client_requests) => client_requests,
    }
}

fn all_client_requests(requests: &[Request]) -> Vec<&ClientRequest> {
    requests.iter().flat_map(client_requests).collect()
}

fn members(call: &Call) -> BTreeSet<&str> {
    call.steps()
        .iter()
        .map(|step| step.participant.as_str())
        .collect()
}

fn is_read(step: &Step) -> bool {
    matches!(step.action, Action::Read { .. })
}

fn delta(step: &Step) -> i64 {
    match step.action {
        Action::Add { delta, .. } => delta,
        Action::Append(_) | Action::Read { .. } => 0,
    }
}

fn style(client_request: &ClientRequest) -> Option<Style> {
    match client_request.call {
        Call::Transact { style, .. } => Some(style),
        Call::Query { .. } | Call::Abort { .. } | Call::LookUp { .. } => None,
    }
}

fn count_crashes(client_requests: &[&ClientRequest]) -> [usize; 3] {
    let count = |is: fn(&ClientCrash) -> bool| {
        client_requests
            .iter()
            .filter(|client_request| client_request.crash.as_ref().is_some_and(is))
            .count()
    };
    [
        count(|crash| *crash == ClientCrash::AfterBegin),
        count(|crash| *crash == ClientCrash::AfterCalls),
        count(|crash| matches!(crash, ClientCrash::Unanswered(_))),
    ]
}

#[test]
fn operations_depend_on_the_seed() {
    // A new workload for each draw, because clients share state within a run.
    let make: [fn() -> Box<dyn Workload>; 7] = [
        || Box::new(AppendWorkload::default()),
        || Box::new(Bank),
        || Box::new(Booking),
        || Box::new(super::contention::HOT_ROWS),
        || Box::new(KeysWorkload),
        || Box::new(super::contention::OVERLOAD),
        || Box::new(registers()),
    ];
    let names: Vec<_> = make.iter().map(|make| make().name()).collect();
    let all: Vec<_> = all().iter().map(|workload| workload.name()).collect();
    assert_eq!(names, all);
    for make in make {
        let [one, again, other] = [7, 7, 8].map(|seed| draw_requests(make().as_ref(), seed));
        let name = make().name();
        assert!(one == again, "{name}: the same seed gave different operations");
        assert!(one != other, "{name}: every seed gives the same operations");
    }
}

#[test]
fn every_participant_has_an_opening_state() {
    for workload in all() {
        let opening = workload.opening(LAYOUT);
        let opened: BTreeSet<_> = opening.iter().map(|step| step.participant.clone()).collect();
        let used: BTreeSet<_> = draw_requests(workload.as_ref(), 7)
            .iter()
            .flat_map(client_requests)
            .flat_map(|client_request| {
                client_request
                    .call
                    .steps()
                    .iter()
                    .map(|step| step.participant.clone())
            })
            .collect();
        assert_eq!(opened, used, "{}", workload.name());
    }
}

#[test]
fn every_transaction_sums_to_zero() {
    for workload in [&Bank as &dyn Workload, &Booking, &KeysWorkload, &registers()] {
        for client_request in all_client_requests(&draw_requests(workload, 7)) {
            let total: i64 = client_request.call.steps().iter().map(delta).sum();
            assert_eq!(total, 0, "{}: {client_request:?}", workload.name());
        }
    }
}

#[test]
fn the_bank_has_transfers_of_every_size_audits_refusals_and_crashed_clients() {
    let requests = draw_requests(&Bank, 7);
    let client_requests = all_client_requests(&requests);
    let mut sizes: BTreeMap<usize, usize> = BTreeMap::new();
    let (mut audits, mut refused, mut hot) = (0, 0, 0);
    for client_request in &client_requests {
        let steps = client_request.call.steps();
        if steps.iter().all(is_read) {
            assert_eq!(steps.len(), Bank.opening(LAYOUT).len());
            assert_eq!(style(client_request), Some(Style::Interactive));
            audits += 1;
            continue;
        }
        *sizes.entry(members(&client_request.call).len()).or_default() += 1;
        refused += usize::from(steps.iter().map(delta).any(|delta| delta < -100_000));
        let is_hot = |step: &Step| step.participant == "p1" && step.cell == "account-0";
        hot += usize::from(steps.iter().any(is_hot));
    }
    assert_eq!(sizes.keys().copied().collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert!(sizes.values().all(|count| *count > DRAWN / 10), "{sizes:?}");
    // One operation in 400 is an audit: 20 are expected.
    assert!((10..40).contains(&audits), "{audits}");
    assert!(refused > DRAWN / 10, "{refused}");
    // Of 160 accounts, 32 at each participant, the hot one is in more than 4% of the transfers.
    assert!(
        hot * 25 > client_requests.len(),
        "{hot} of {}",
        client_requests.len()
    );
    assert!(
        count_crashes(&client_requests).iter().all(|count| *count > 0),
        "{:?}",
        count_crashes(&client_requests)
    );
    assert!(
        client_requests
            .iter()
            .any(|client_request| style(client_request) == Some(Style::OneShot))
    );
}

#[test]
fn lists_have_unique_values_and_a_limited_length() {
    let requests = draw_requests(&AppendWorkload::default(), 7);
    let mut values = BTreeSet::new();
    let mut lists: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let (mut one_shot, mut mixed, mut snapshots, mut revisits) = (0, 0, 0, 0);
    for client_request in all_client_requests(&requests) {
        let steps = client_request.call.steps();
        for step in steps {
            if let Action::Append(value) = step.action {
                assert!(values.insert(value), "duplicate value {value}");
                *lists.entry((&step.participant, &step.cell)).or_default() += 1;
            }
        }
        let visits = steps
            .chunk_by(|one, next| one.participant == next.participant)
            .count();
        let interactive = style(client_request) == Some(Style::Interactive);
        one_shot += usize::from(!interactive);
        mixed += usize::from(interactive && steps.iter().any(is_read) && !steps.iter().all(is_read));
        snapshots += usize::from(steps.iter().all(is_read) && members(&client_request.call).len() == 5);
        revisits += usize::from(interactive && visits > members(&client_request.call).len());
    }
    let longest = lists.values().max().copied();
    assert_eq!(longest, Some(MAX_APPENDS));
    let hot = lists
        .keys()
        .filter(|(name, cell)| *name == "p1" && cell.starts_with("list-0-"))
        .count();
    assert!(hot > 10, "the hot list had {hot} rotations");
    for count in [one_shot, mixed, snapshots, revisits] {
        assert!(count > DRAWN / 10, "{one_shot} {mixed} {snapshots} {revisits}");
    }
}

#[test]
fn keys_are_used_concurrently_through_two_nodes_and_reused_for_retries_and_other_requests() {
    let requests = draw_requests(&KeysWorkload, 7);
    let mut first: BTreeMap<&str, &[Step]> = BTreeMap::new();
    let (mut duplicates, mut conflicts, mut again, mut other) = (0, 0, 0, 0);
    let is_single_attempt = |request: &&Request| style(&client_requests(request)[0]) == Some(Style::OneShot);
    for request in requests.iter().filter(is_single_attempt) {
        let keys: Vec<(&str, &[Step])> = client_requests(request)
            .iter()
            .map(|client_request| keyed(&client_request.call))
            .collect();
        if let [(key, one), (same, two)] = keys[..] {
            assert_eq!(key, same);
            assert!(!first.contains_key(key), "{key} is not new");
            let nodes: BTreeSet<_> = client_requests(request)
                .iter()
                .filter_map(|client_request| client_request.through)
                .collect();
            assert_eq!(nodes.len(), 2);
            match one == two {
                true => duplicates += 1,
                false => conflicts += 1,
            }
        } else if let Some(steps) = first.get(keys[0].0) {
            match *steps == keys[0].1 {
                true => again += 1,
                false => other += 1,
            }
        }
        first.entry(keys[0].0).or_insert(keys[0].1);
    }
    for count in [duplicates, conflicts, again, other] {
        assert!(count > DRAWN / 20, "{duplicates} {conflicts} {again} {other}");
    }
    assert!(count_crashes(&all_client_requests(&requests))[2] > 0);
}

#[test]
fn keys_with_attempts_are_looked_up_and_insisted_on_and_keep_their_request() {
    let requests = draw_requests(&KeysWorkload, 7);
    let mut first: BTreeMap<&str, &[Step]> = BTreeMap::new();
    let (mut lookups, mut insisting) = (0, 0);
    for client_request in all_client_requests(&requests) {
        let call = &client_request.call;
        if let Call::LookUp { key } = call {
            assert!(first.contains_key(key.as_str()), "{key}");
            lookups += 1;
        } else if call.has_attempts() {
            let (key, steps) = keyed(call);
            assert_eq!(*first.entry(key).or_insert(steps), steps);
            let insists = style(client_request) == Some(Style::Insisting);
            insisting += usize::from(insists && client_request.through.is_some());
        }
    }
    let refused = first.values().filter(|steps| delta(&steps[0]) < -100_000).count();
    for count in [lookups, insisting, refused] {
        assert!(count > DRAWN / 10, "{lookups} {insisting} {refused}");
    }
}

fn keyed(call: &Call) -> (&str, &[Step]) {
    match call {
        Call::Transact {
            key: Some(key),
            steps,
            ..
        } => (key, steps),
        other => panic!("no key in {other:?}"),
    }
}

#[test]
fn every_node_is_queried_during_a_transaction_and_some_are_aborted() {
    let requests = draw_requests(&registers(), 7);
    let (mut races, mut aborted, mut too_late, mut repeated, mut other, mut old) = (0, 0, 0, 0, 0, 0);
    let mut submitted: BTreeMap<Tx, &[Step]> = BTreeMap::new();
    let mut aborted_first = BTreeSet::new();
    for request in &requests {
        let client_requests = client_requests(request);
        let calls = || client_requests.iter().map(|client_request| &client_request.call);
        let nodes: BTreeSet<u64> = calls()
            .filter_map(|call| match call {
                Call::Query { node, .. } => Some(*node),
                Call::Transact { .. } | Call::Abort { .. } | Call::LookUp { .. } => None,
            })
            .collect();
        let ids: BTreeSet<Tx> = calls().filter_map(Call::transaction).collect();
        let id = *ids.first().unwrap();
        assert_eq!(ids.len(), 1, "{request:?}");
        let aborts = calls().filter(|call| matches!(call, Call::Abort { .. })).count();
        let transact = calls().find(|call| matches!(call, Call::Transact { .. }));
        match (transact, submitted.get(&id)) {
            (Some(_), Some(_)) | (None, _) if client_requests.len() > 1 => old += 1,
            (Some(call), Some(steps)) if call.steps() == *steps => repeated += 1,
            (Some(_), Some(_)) => other += 1,
            (Some(_), None) if client_requests.len() > 1 => {
                races += 1;
                aborted += aborts;
            }
            (Some(_), None) if aborted_first.contains(&id) => too_late += 1,
            (Some(_), None) => panic!("no query for {request:?}"),
            (None, _) => assert!(aborted_first.insert(id)),
        }
        if client_requests.len() > 1 {
            assert_eq!(nodes, BTreeSet::from([1, 2, 3]), "{request:?}");
        }
        if let Some(call) = transact {
            submitted.entry(id).or_insert(call.steps());
        }
    }
    assert!(aborted > races / 4 && aborted < races / 2, "{aborted} of {races}");
    for count in [races, too_late, repeated, other, old] {
        assert!(count > DRAWN / 20, "{races} {too_late} {repeated} {other} {old}");
    }
}

#[test]
fn a_client_without_an_answer_queries_every_node() {
    let mut client = registers().client(LAYOUT, 0, Seed(7).stream("client-0"));
    let transaction = Some(Tx(TransactionId::new(Timestamp::from_unix_ms(1), 1)));
    let call = Call::Transact {
        transaction,
        style: Style::OneShot,
        key: None,
        steps: Vec::new(),
    };
    client.completed(&call, None);
    let request = client.next();
    let asked: Vec<_> = client_requests(&request)
        .iter()
        .map(|client_request| client_request.call.transaction())
        .collect();
    assert_eq!(asked, [transaction; 3]);
}

#[test]
fn journeys_have_three_participants_are_cancelled_and_some_cards_are_empty() {
    let requests = draw_requests(&Booking, 7);
    let (mut booked, mut cancelled, mut audits, mut on_the_empty_card) = (0, 0, 0, 0);
    let mut taken: BTreeMap<(&str, &str), i64> = BTreeMap::new();
    for client_request in all_client_requests(&requests) {
        let steps = client_request.call.steps();
        assert_eq!(style(client_request), Some(Style::Interactive));
        if steps.iter().all(is_read) {
            assert_eq!(steps.len(), Booking.opening(LAYOUT).len());
            audits += 1;
            continue;
        }
        assert_eq!(members(&client_request.call), BTreeSet::from(["p1", "p2", "p3"]));
        match delta(&steps[1]) {
            -1 => booked += 1,
            1 => cancelled += 1,
            other => panic!("{other} seats"),
        }
        on_the_empty_card += usize::from(steps.iter().any(|step| step.cell == "card-7" && delta(step) < 0));
        for step in steps {
            *taken.entry((&step.participant, &step.cell)).or_default() -= delta(step);
        }
    }
    // Only booked journeys are cancelled.
    let is_over_cancelled = |(cell, taken): (&(&str, &str), &i64)| {
        !cell.1.contains("taken") && *taken < 0 && !cell.1.contains("paid")
    };
    assert!(!taken.iter().any(is_over_cancelled), "{taken:?}");
    for count in [booked, cancelled, audits, on_the_empty_card] {
        assert!(
            count > DRAWN / 20,
            "{booked} {cancelled} {audits} {on_the_empty_card}"
        );
    }
    let crashes = count_crashes(&all_client_requests(&requests));
    assert!(crashes.iter().all(|count| *count > 0), "{crashes:?}");
    let empty = Booking
        .opening(LAYOUT)
        .into_iter()
        .find(|step| step.cell == "card-7");
    assert_eq!(empty.as_ref().map(delta), Some(0));
}

#[test]
fn a_failed_cancellation_is_retried() {
    let mut client = Booking.client(LAYOUT, 0, Seed(7).stream("client-0"));
    let (mut booked, mut tried) = (false, 0);
    for _ in 0..DRAWN {
        let request = client.next();
        let call = &client_requests(&request)[0].call;
        let books = call.steps().get(1).is_some_and(|step| delta(step) < 0);
        tried += usize::from(call.steps().get(1).is_some_and(|step| delta(step) > 0));
        // Only the first booking commits.
        let answer = match books && !booked {
            true => Answer::Committed,
            false => Answer::Aborted("no".to_owned()),
        };
        booked |= books;
        client.completed(call, Some(&answer));
    }
    assert!(tried > DRAWN / 10, "{tried}");
}
