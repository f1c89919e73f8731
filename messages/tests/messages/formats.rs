//! Messages of other producers. The events with the source `/mycontext` have the values of the examples in
//! section 3.2 of the CloudEvents JSON format (https://github.com/cloudevents/spec, Apache License 2.0),
//! which gives each of them in both modes.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use unanimo_messages::{Message, RawMessage, Unreadable};

fn raw(headers: &[(&str, &str)], payload: &str) -> RawMessage {
    let headers = headers
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()));
    RawMessage {
        position: "7".to_owned(),
        topic: "orders".to_owned(),
        headers: headers.collect(),
        payload: payload.to_owned().into(),
        ..RawMessage::default()
    }
}

fn structured(members: Value) -> Result<Message, Box<Unreadable>> {
    let mut event = json!({
        "specversion": "1.0", "type": "com.example.someevent", "source": "/mycontext", "id": "A234-1234-1234", "subject": null,
        "time": "2018-04-05T17:31:00Z", "comexampleextension1": "value", "comexampleothervalue": 5, "unsetextension": null,
    });
    event
        .as_object_mut()
        .unwrap()
        .extend(members.as_object().unwrap().clone());
    let headers = [("Content-Type", "application/CloudEvents+json; charset=UTF-8")];
    Ok(raw(&headers, &event.to_string()).parse("ce_")?)
}

const BINARY: [(&str, &str); 7] = [
    ("ce-specversion", "1.0"),
    ("ce-type", "com.example.someevent"),
    ("ce-source", "/mycontext"),
    ("ce-id", "A234-1234-1234"),
    ("ce-time", "2018-04-05T17:31:00Z"),
    ("ce-comexampleextension1", "value"),
    ("CE-ComExampleOtherValue", "5"),
];

#[test]
fn an_event_is_the_same_in_both_modes() {
    let (xml, thrift) = (r#"<much wow="xml"/>"#, "application/vnd.apache.thrift.binary");
    let object = json!({"appinfoA": "abc", "appinfoB": 123, "appinfoC": true});
    for (members, content_type, payload) in [
        (
            json!({"datacontenttype": thrift, "data_base64": "AAE="}),
            thrift,
            "\0\u{1}",
        ),
        (
            json!({"datacontenttype": "application/xml", "data": xml}),
            "application/xml",
            xml,
        ),
        (
            json!({"datacontenttype": "application/json", "data": object}),
            "application/json",
            &object.to_string(),
        ),
        (
            json!({"data": "I'm just a string"}),
            "application/json",
            r#""I'm just a string""#,
        ),
    ] {
        let headers = [&BINARY[..], &[("content-type", content_type)]].concat();
        let binary = raw(&headers, payload).parse("ce-").unwrap();
        assert_eq!(structured(members).unwrap(), binary);
        assert_eq!((&*binary.id, &*binary.key), ("A234-1234-1234", "A234-1234-1234"));
        assert_eq!(binary.time, UNIX_EPOCH + Duration::from_secs(1_522_949_460));
        assert_eq!(binary.content_type.as_deref(), Some(content_type));
        assert_eq!(binary.payload, payload.as_bytes());
        let names: Vec<&String> = binary.headers.keys().collect();
        assert_eq!(names, ["ce-comexampleextension1", "ce-comexampleothervalue"]);
    }
}

#[test]
fn a_message_survives_every_binding() {
    let headers = [("ce-dataschema", "urn:order"), ("tracestate", "a=1")];
    let message = Message {
        trace_parent: Some("00-1".to_owned()),
        transaction: Some("t1".to_owned()),
        key: "42".to_owned(),
        headers: headers
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..structured(json!({"data": [1]})).unwrap()
    };
    for prefix in ["ce-", "ce_", "cloudEvents:"] {
        let delivered = RawMessage {
            headers: message.headers(prefix),
            ..raw(&[], "[1]")
        };
        assert_eq!(delivered.parse(prefix).unwrap(), message);
    }
}

#[test]
fn the_brokers_key_orders_a_message_before_its_subject_does() {
    let mut delivered = raw(&[&BINARY[..], &[("ce-subject", "lamp")]].concat(), "");
    assert_eq!(delivered.clone().parse("ce-").unwrap().key, "lamp");
    delivered.key = Some("ann".to_owned());
    let message = delivered.parse("ce-").unwrap();
    assert_eq!((&*message.key, &*message.headers["ce-subject"]), ("ann", "lamp"));
    assert_eq!(structured(json!({"subject": 42})).unwrap().key, "42");
}

#[test]
fn a_plain_message_needs_an_id() {
    let mut delivered = raw(&[("X-Tenant", "ann")], "hello");
    let unreadable = delivered.clone().parse("ce-").unwrap_err();
    assert_eq!((&*unreadable.id, &*unreadable.headers["x-tenant"]), ("7", "ann"));
    delivered.id = Some("m1".to_owned());
    let message = delivered.parse("ce-").unwrap();
    assert_eq!((&*message.id, &*message.source), ("m1", "orders"));
    assert_eq!(message.payload, "hello");
}

#[test]
fn an_event_without_a_content_type_is_known_by_its_body() {
    let event = r#"{"specversion": "1.0", "id": "e1", "source": "/erp", "type": "Paid", "data": [1]}"#;
    let read = |headers: &[(&str, &str)], body: &str| {
        let id = Some("m1".to_owned());
        RawMessage {
            id,
            ..raw(headers, body)
        }
        .parse("ce-")
        .unwrap()
    };
    // Each copy has another id at the broker, so the event's own id counts.
    let expected = read(&[("content-type", "application/cloudevents+json")], event);
    assert_eq!((&*expected.id, &*expected.payload), ("e1", &b"[1]"[..]));
    assert_eq!(read(&[], event), expected);
    assert_eq!(read(&[("traceparent", "00-1")], event).id, "e1");

    // An event may be the payload of another message, and other JSON has some of these names, too.
    for (headers, body, id) in [
        (&BINARY[..], event.to_owned(), "A234-1234-1234"),
        (&[("content-type", "application/json")], event.to_owned(), "m1"),
        (&[], event.replace("specversion", "version"), "m1"),
        (&[], event.replace("source", "origin"), "m1"),
        (&[], r#"["1.0", "e1", "/erp", "Paid"]"#.to_owned(), "m1"),
    ] {
        let message = read(headers, &body);
        assert_eq!((&*message.id, &*message.payload), (id, body.as_bytes()));
    }
}

#[test]
fn a_broken_event_is_unreadable_with_its_cause() {
    for (members, cause) in [
        (json!({"id": null}), "id is missing"),
        (json!({"source": ""}), "source is missing"),
        (json!({"specversion": "2.0"}), "specversion is 2.0"),
        (json!({"time": "yesterday"}), "time is yesterday"),
        (json!({"subject": {"order": 42}}), "subject is no text"),
        (json!({"data_base64": "?"}), "not Base64"),
    ] {
        let reason = structured(members).unwrap_err().reason;
        assert!(reason.contains(cause), "{reason}");
    }
    for (format, cause) in [
        ("cloudevents-batch+json", "is supported"),
        ("cloudevents+json", "no JSON object"),
    ] {
        let delivered = raw(&[("content-type", &format!("application/{format}"))], "[]");
        let unreadable = delivered.parse("ce-").unwrap_err();
        assert!(
            unreadable.reason.contains(cause) && unreadable.payload == "[]",
            "{unreadable}"
        );
    }
}
