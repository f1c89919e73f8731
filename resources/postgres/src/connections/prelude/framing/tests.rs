//! Transcripts of the server's replies. Each is delivered in pieces of every size.

use super::*;
use crate::connections::prelude::{PiggybackQueue, Prelude};

const PRELUDE: &[u8] = b"<prelude>";

/// Encodes messages. Each word is a tag, followed by the body.
fn messages(words: &str) -> Vec<u8> {
    let encode = |word: &str| {
        let (tag, body) = word.as_bytes().split_at(1);
        [tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
    };
    words.split_whitespace().flat_map(encode).collect()
}

fn queue() -> (Option<QueuedPrelude>, oneshot::Receiver<PreludeResult>) {
    let prelude = Prelude {
        messages: PRELUDE.into(),
        piggybacks: None,
    };
    let (result, receiver) = oneshot::channel();
    (Some(QueuedPrelude { prelude, result }), receiver)
}

/// What a transcript has caused.
#[derive(Debug, PartialEq)]
struct Outcome {
    result: Option<PreludeResult>,
    delivered: Vec<u8>,
    /// The bytes for the server after the request.
    sent: Vec<u8>,
    is_closed: bool,
}

/// Sends a prelude with the request, and feeds the replies.
fn outcome(request: &str, replies: &str) -> Outcome {
    let (request, replies) = (messages(request), messages(replies));
    let in_pieces = |size: usize| {
        let (mut framing, (prelude, mut result)) = (Framing::default(), queue());
        let pipelined = [&request[..], &messages("B E S")].concat();
        assert_eq!(framing.write(prelude, &pipelined).unwrap(), request.len());
        assert_eq!(framing.outbound.split(), [PRELUDE, &request].concat());
        let mut delivered = Vec::new();
        let fed = replies.chunks(size).try_for_each(|piece| {
            framing.inbound.extend_from_slice(piece);
            while let bytes @ [_, ..] = &framing.read(size)?[..] {
                assert!(bytes.len() <= size);
                delivered.extend_from_slice(bytes);
            }
            io::Result::Ok(())
        });
        assert_eq!(framing.is_blocked(), fed.is_err());
        Outcome {
            result: result.try_recv().ok(),
            delivered,
            sent: framing.outbound.to_vec(),
            is_closed: fed.is_err(),
        }
    };
    (1..replies.len()).for_each(|size| assert_eq!(in_pieces(size), in_pieces(replies.len()), "{size}"));
    in_pieces(replies.len())
}

#[test]
fn the_driver_gets_all_replies_but_those_of_the_prelude() {
    for (replies, delivered) in [
        ("1 2 C 2 C 3 2 Drow C ZT", "2 Drow C ZT"),
        ("2 C 2 C 3 Trow C ZT", "Trow C ZT"),
        // The `Close` of a dropped statement was in flight.
        ("3 ZI 2 C 3 3 ZT", "3 ZI 3 ZT"),
        (
            "Nnote 2 Ssetting C Achannel 3 Eown ZE",
            "Nnote Ssetting Achannel Eown ZE",
        ),
    ] {
        let expected = Outcome {
            result: Some(Ok(None)),
            delivered: messages(delivered),
            sent: Vec::new(),
            is_closed: false,
        };
        assert_eq!(outcome("B E S", replies), expected, "{replies}");
    }
}

#[test]
fn the_result_has_the_value_of_the_prelude() {
    let outcome = outcome("B E S", "2 C 2 D\0\x01\0\0\0\x0242 C 2 C 3 2 Drow C ZT");
    assert_eq!(outcome.result, Some(Ok(Some("42".to_owned()))));
    assert_eq!(outcome.delivered, messages("2 Drow C ZT"));
}

#[tokio::test]
async fn a_piggyback_runs_first_and_has_a_result_of_its_own() {
    for (replies, has_succeeded) in [
        ("1 2 C 2 C 3", true),
        ("1 2 C 2 C 2 Elocked", true),
        ("1 2 Emissing", false),
    ] {
        let (piggybacks, mut framing) = (PiggybackQueue::default(), Framing::default());
        let carrier = queue().0.map(|queued| QueuedPrelude {
            prelude: queued.prelude.carrying(&piggybacks),
            ..queued
        });
        let writing = async { framing.write(carrier, &messages("S")).unwrap() };
        let (reply, _) = tokio::join!(biased; piggybacks.offer("piggyback"), writing);
        let sent = String::from_utf8_lossy(&framing.outbound);
        assert!(sent.find("piggyback").unwrap() < sent.find("<prelude>").unwrap());
        framing.inbound.extend_from_slice(&messages(replies));
        while !framing.read(usize::MAX).unwrap().is_empty() {}
        assert_eq!(reply.unwrap().await.is_ok(), has_succeeded, "{replies}");
    }
}

#[test]
fn a_failed_prelude_leaves_a_failed_transaction_or_closes_the_connection() {
    let error = "ESERROR\0C57014\0\0";
    for (request, before, status, sent, is_closed) in [
        ("B E S", "2 C 2", "ZE", "", false),
        ("Qselect", "2 C 2", "ZE", "S", false),
        // The last statement has completed, and is cancelled while the server logs its duration.
        ("Qselect", "2 C 2 C", "ZE", "S", false),
        ("B E S", "", "ZI", "", true),
        ("Qselect", "2", "ZI", "S", true),
    ] {
        let expected = Outcome {
            result: Some(Err(SqlState::QUERY_CANCELED)),
            delivered: messages(&format!("{error} {}", if is_closed { "" } else { status })),
            sent: messages(sent),
            is_closed,
        };
        assert_eq!(outcome(request, &format!("{before} {error} {status}")), expected);
    }
}

#[test]
fn an_unexpected_reply_closes_the_connection() {
    for replies in ["C ZI", "2 C ZT", "2 Trow", "2 Drow", "2 D\0\x01\0\0\0\x0342"] {
        let outcome = outcome("B E S", replies);
        assert_eq!((outcome.result, outcome.is_closed), (None, true), "{replies}");
    }
}

#[test]
fn a_prelude_needs_a_whole_request() {
    let (mut framing, request) = (Framing::default(), messages("Bvalues E S"));
    for length in 0..request.len() {
        framing.write(queue().0, &request[..length]).unwrap_err();
    }
    let terminate = messages("X");
    assert_eq!(framing.write(queue().0, &terminate).unwrap(), terminate.len());
    assert_eq!(framing.outbound, terminate);
}
