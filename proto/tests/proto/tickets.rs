//! The reports of an SDK, as a node or a Rust service judges them.

use http::HeaderMap;
use sha2::{Digest as _, Sha256};
use unanimo_core::{CallNumber, Cause, RequestHash};
use unanimo_proto::{BRANCH_KEY, CallReports};

const ID: &str = "019aa5e2-3c00-7000-8000-000000000007";

fn seal(form: u8, rest: &str) -> String {
    let body = format!("{form};shop;{ID};{rest}");
    let digest = Sha256::digest(format!("{BRANCH_KEY}\n{body}"));
    let tag: String = digest[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{body};{tag}")
}

fn ticket(serial: u8, call: &str) -> String {
    seal(4, &format!("stock;{ID}.{serial}.5000;joined;{call}"))
}

fn status(status: u16, call: &str) -> String {
    seal(5, &format!(";{status};replied;{call}"))
}

fn fold(status: u16, reports: &[String]) -> CallReports {
    let mut folded = CallReports::new("shop".parse().unwrap(), ID.parse().unwrap());
    let headers = HeaderMap::from_iter([(BRANCH_KEY.parse().unwrap(), reports.join(",").parse().unwrap())]);
    folded.note_reply(&CallNumber::new(3), status.try_into().unwrap(), &headers);
    folded
}

#[test]
fn tickets_pass_through_a_rust_service_and_are_part_of_the_request() {
    let handler = fold(200, &[ticket(2, "3"), ticket(1, "3.1"), status(200, "3.1")]);
    let initiator = fold(200, &[handler.to_reply(&CallNumber::new(3), &[])]);
    assert_eq!(initiator.doom(), None);
    let operations = initiator.operations();
    let claim = operations[initiator.members().first().unwrap()].as_bytes();
    assert_eq!(
        claim,
        format!(r#"{{"claim":["{ID}.1.5000","{ID}.2.5000"]}}"#).as_bytes()
    );
    let hash =
        |reports: &CallReports| RequestHash::of_members_with(&reports.members(), &reports.operations());
    assert_ne!(hash(&initiator), hash(&fold(200, &[ticket(1, "3")])));
}

#[test]
fn an_error_at_any_depth_dooms_the_tickets_below_it() {
    use Cause::{Busy, Failed, Refused, WorkLost};
    let (reads, failure) = (seal(3, ";;untouched;3.1;;"), seal(3, ";;refused;3.1;no;"));
    let busy = seal(3, "stock;busy;refused;3.1;lock;");
    for (outer, reports, expected) in [
        (500, vec![ticket(1, "3")], Some(Failed)),
        (200, vec![ticket(1, "3.1"), status(503, "3.1")], Some(Busy)),
        (
            200,
            vec![ticket(1, "3.1.1"), status(200, "3.1.1"), status(409, "3.1")],
            Some(Refused),
        ),
        (200, vec![ticket(1, "3"), status(0, "3.1")], Some(WorkLost)),
        (
            200,
            vec![ticket(1, "3.2"), status(200, "3.2"), status(200, "3.1")],
            Some(Failed),
        ),
        (200, vec![ticket(1, "3"), reads, status(404, "3.1")], None),
        (200, vec![failure.clone(), status(409, "3.1")], Some(Refused)),
        (200, vec![failure, status(200, "3.1")], Some(Failed)),
        (200, vec![ticket(1, "4")], Some(Failed)),
        (200, vec![busy.clone(), status(503, "3.1")], Some(Busy)),
        // It has waited for the transaction's own lock, as it would in every attempt.
        (200, vec![ticket(1, "3"), busy, status(503, "3.1")], Some(Failed)),
    ] {
        let cause = fold(outer, &reports).doom().map(|doom| doom.cause());
        assert_eq!(cause, expected, "{outer} {reports:?}");
    }
}

#[test]
fn a_service_may_refuse_with_a_value_before_it_joins() {
    let handler = fold(409, &[seal(3, ";refused;refused;3;no;7")]);
    let initiator = fold(409, &[handler.to_reply(&CallNumber::new(3), &[])]);
    let (_, reason) = initiator.blame(None).unwrap();
    assert_eq!(
        (reason.cause(), reason.value().unwrap().as_bytes()),
        (Cause::Refused, &b"7"[..])
    );
}

#[test]
fn a_forwarded_reply_with_an_unknown_ticket_dooms_the_transaction() {
    for (serial, is_doomed) in [(1, false), (2, true)] {
        let mut handler = fold(200, &[ticket(1, "3")]);
        let forwarded = (BRANCH_KEY.parse().unwrap(), ticket(serial, "3").parse().unwrap());
        handler.note_forwarded(&HeaderMap::from_iter([forwarded]));
        assert_eq!(handler.doom().is_some(), is_doomed);
    }
}
