//! The example on real servers, and its audit.

#![allow(clippy::unwrap_used)]

mod browser;
mod price_list;
mod truth;

use std::process::{Command, Stdio};

use checkout::demo::{Answer, Answers, Books, Effects, audit};
use checkout::page::{self, Progress};
use serde_json::{Value, json};

#[test]
fn a_double_click_is_deduplicated_only_with_keys() {
    let output = Command::new(env!("CARGO_BIN_EXE_checkout"))
        .args([
            "--json",
            "--customers=30",
            "--kill=order-service-1,payment-service",
        ])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for run in ["with_keys", "without_keys"] {
        assert_eq!(report[run]["customers"], 30, "{report}");
        // One basket in six exceeds the limit.
        assert_eq!(report[run]["refused"], 5, "{report}");
        let killed = json!(["order-service-1", "payment-service"]);
        assert_eq!(report[run]["killed"], killed, "{report}");
    }
    let right = json!({ "charged_twice": 0, "mailed_twice": 0, "violations": [] });
    assert_eq!(report["with_keys"]["findings"], right);
    for twice in ["charged_twice", "mailed_twice"] {
        assert_eq!(report["without_keys"]["findings"][twice], 25, "{report}");
    }
}

#[test]
fn the_audit_finds_every_violation() {
    let placed = || Answer::Placed("1".to_owned());
    let refused = || Answer::Refused("sold out".to_owned());
    let once = Effects::each(1);
    type Case = ([Answer; 2], Effects, bool);
    let cases: [Case; 10] = [
        ([placed(), placed()], once, true),
        ([refused(), refused()], Effects::default(), true),
        ([placed(), placed()], Effects::default(), false),
        ([placed(), placed()], Effects { orders: 2, ..once }, false),
        (
            [placed(), placed()],
            Effects {
                reservations: 0,
                ..once
            },
            false,
        ),
        ([placed(), placed()], Effects { charges: 2, ..once }, false),
        ([placed(), placed()], Effects { mails: 2, ..once }, false),
        (
            [refused(), refused()],
            Effects {
                charges: 1,
                ..Effects::default()
            },
            false,
        ),
        ([placed(), Answer::Placed("2".to_owned())], once, false),
        ([Answer::Missing("timeout".to_owned()), placed()], once, false),
    ];
    for (both, effects, is_right) in cases {
        // A second customer with a correct order: the audit also fails if no order was placed.
        let answers: Answers = [("ann".to_owned(), both), ("bob".to_owned(), [placed(), placed()])].into();
        let books: Books = [("ann".to_owned(), effects), ("bob".to_owned(), once)].into();
        let findings = audit(&answers, &books);
        assert_eq!(
            findings.violations.is_empty(),
            is_right,
            "{effects}: {findings:?}"
        );
        assert_eq!(findings.charged_twice, usize::from(effects.charges == 2));
        assert_eq!(findings.mailed_twice, usize::from(effects.mails == 2));
    }
    let nothing = audit(&Answers::new(), &Books::new());
    assert!(nothing.violations[0].contains("proves nothing"), "{nothing:?}");
}

#[test]
fn customer_input_is_escaped() {
    let progress = Progress {
        customer: "<script>alert('&')</script>".to_owned(),
        mailed: Some("12:00:00.000".to_owned()),
        ..Progress::default()
    };
    let page = page::order("\"><b>", &progress);
    assert!(
        page.contains("&lt;script&gt;alert(&#39;&amp;&#39;)&lt;/script&gt;"),
        "{page}"
    );
    assert!(!page.contains("<script") && !page.contains("<b>"), "{page}");
}

#[test]
fn a_page_is_live_until_its_order_is_complete() {
    let progress = |mailed: Option<&str>| Progress {
        mailed: mailed.map(str::to_owned),
        ..Progress::default()
    };
    for (page, is_live) in [
        (page::order("1", &progress(None)), true),
        (page::order("1", &progress(Some("12:00:00.000"))), false),
        (page::no_order("1"), true),
        (page::busy(), true),
        (page::front(&[("lamp", 4900)]), false),
    ] {
        assert_eq!(page.contains("<main data-live>"), is_live, "{page}");
        assert_eq!(page.contains("fetch(location)"), is_live, "{page}");
        // The page loads no external files.
        assert!(!page.contains("://") && !page.contains("src="), "{page}");
    }
}
