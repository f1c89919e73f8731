#![allow(clippy::unwrap_used, dead_code)]

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{OperationError, parse_operation, refusal_reason};
use crate::Cause;

#[derive(Debug, Deserialize)]
struct Payment {
    #[serde(alias = "amount")]
    cents: u64,
    note: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Strict {
    cents: u64,
}

#[derive(Debug, Deserialize)]
enum External {
    Pay { cents: u64 },
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
enum Internal {
    Pay(Payment),
    Refund { cents: u64, fee: u64 },
    Close,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind", content = "content")]
enum Adjacent {
    Pay(Payment),
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Noted { cents: u64, note: String },
    Plain { cents: u64 },
}

#[derive(Debug, Deserialize)]
struct Flattened {
    account: Option<u64>,
    #[serde(flatten)]
    payment: Option<Payment>,
}

#[derive(Debug, Deserialize)]
struct Open {
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "kind")]
enum Lenient {
    Store { any: Value, optional: Flattened },
}

/// Checks that an operation parses, and is refused once the object at `pointer` has the field `fee`.
#[track_caller]
fn assert_refuses_fee<O: DeserializeOwned + Debug>(mut operation: Value, pointer: &str) {
    parse_operation::<O>(operation.to_string().as_bytes()).unwrap();
    for fee in [json!(3), json!(null), json!({})] {
        operation.pointer_mut(pointer).unwrap()["fee"] = fee;
        let error = parse_operation::<O>(operation.to_string().as_bytes()).unwrap_err();
        let reason = refusal_reason(&error);
        assert!(
            reason.cause() == Cause::NotUnderstood && reason.contains("\"fee\""),
            "{reason}"
        );
    }
}

#[test]
fn an_unknown_field_is_not_understood_in_every_representation() {
    let payment = json!({ "cents": 97, "note": "rent" });
    let tagged = json!({ "kind": "Pay", "amount": 97, "note": null });
    assert_refuses_fee::<Payment>(payment.clone(), "");
    assert_refuses_fee::<Strict>(json!({ "cents": 97 }), "");
    assert_refuses_fee::<Vec<Option<Payment>>>(json!([null, payment]), "/1");
    assert_refuses_fee::<External>(json!({ "Pay": { "cents": 97 } }), "/Pay");
    assert_refuses_fee::<Internal>(tagged.clone(), "");
    assert_refuses_fee::<Internal>(json!({ "kind": "Close" }), "");
    assert_refuses_fee::<BTreeMap<u32, Option<Internal>>>(json!({ "7": tagged }), "/7");
    // Another variant knows the field.
    let refund = json!({ "kind": "Refund", "cents": 1, "fee": 1 });
    assert_refuses_fee::<Vec<Internal>>(json!([refund, tagged]), "/1");
    for pointer in ["", "/content"] {
        assert_refuses_fee::<Adjacent>(json!({ "kind": "Pay", "content": payment }), pointer);
    }
    assert_refuses_fee::<Untagged>(payment.clone(), "");
    assert_refuses_fee::<Untagged>(json!({ "cents": 97 }), "");
    assert_refuses_fee::<Flattened>(payment, "");
    assert_refuses_fee::<Lenient>(
        json!({ "kind": "Store", "any": { "a": [1] }, "optional": {} }),
        "/optional",
    );
}

#[test]
fn the_last_element_of_the_largest_operation_is_checked() {
    let operation = Value::from(vec![json!({ "kind": "Pay", "cents": 97 }); 1800]);
    assert!(operation.to_string().len() > 45 * 1024);
    assert_refuses_fee::<Vec<Internal>>(operation, "/1799");
}

#[test]
fn a_type_that_keeps_every_field_accepts_any() {
    let operation = br#"{"cents": 97, "fee": {"rate": null}}"#;
    assert_eq!(parse_operation::<Open>(operation).unwrap().others.len(), 2);
    parse_operation::<Value>(operation).unwrap();
}

#[test]
fn a_malformed_operation_is_not_understood() {
    for operation in [
        "",
        "{",
        r#"{"cent": 97}"#,
        r#"{"cents": -1, "fee": 3}"#,
        r#"{"cents": 97} x"#,
    ] {
        let error = parse_operation::<Payment>(operation.as_bytes()).unwrap_err();
        assert!(matches!(error, OperationError::Malformed(_)), "{operation}");
        let reason = refusal_reason(&error);
        assert_eq!(reason.cause(), Cause::NotUnderstood);
        assert!(reason.starts_with("malformed operation: "));
    }
}

#[test]
fn a_float_is_the_number_that_was_sent() {
    let sent: Vec<f64> = (1..100).map(|number| f64::from(number).sqrt() / 7.0).collect();
    let parsed: Vec<f64> = parse_operation(&serde_json::to_vec(&sent).unwrap()).unwrap();
    assert_eq!(parsed, sent);
}
