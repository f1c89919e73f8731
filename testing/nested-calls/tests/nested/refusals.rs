//! What a caller gets that has only an HTTP client and the reference.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::service::Via::Reqwest;
use crate::service::join;
use crate::world::World;

const REFERENCE: &str = include_str!("../../../../docs/reference/interactive.md");

fn tagged(header: &str, fields: &str) -> String {
    let hash = Sha256::digest(format!("{header}\n{fields}"));
    let tag = u64::from_be_bytes(hash[..8].try_into().unwrap());
    format!("{fields};{tag:016x}")
}

#[test]
fn the_examples_of_the_reference_have_valid_tags() {
    for header in ["unanimo-context", "unanimo-branch"] {
        let prefix = format!("{header}: ");
        let examples: Vec<_> = REFERENCE
            .lines()
            .filter_map(|line| line.strip_prefix(&prefix))
            .collect();
        assert!(!examples.is_empty());
        for example in examples {
            assert_eq!(tagged(header, example.rsplit_once(';').unwrap().0), example);
        }
    }
}

#[tokio::test]
async fn a_refusal_is_a_problem_with_its_cause_and_its_effect() {
    let world = World::new();
    let a = world.participant("a").await;
    let id = world.begin().await.transaction();
    let context = |cluster, remaining| tagged("unanimo-context", &format!("1;{cluster};{id};0;{remaining}"));
    let send = async |operation, headers: &[(&str, &str)]| {
        let request = a.call(Reqwest, [join(operation)]).request();
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value));
        request.send().await.unwrap()
    };
    let valid = context("test", 200_000);
    let call = |number| vec![("unanimo-context", valid.as_str()), ("unanimo-call", number)];
    let with_path = |path| [call("2.1"), vec![("unanimo-path", path)]].concat();
    assert_eq!(send("1", &call("1")).await.status(), 200);

    let (expired, foreign, edited) = (
        context("test", 0),
        context("other", 9),
        valid.replace(";0;", ";1;"),
    );
    for (headers, expected, detail) in [
        (vec![], (400, "failed", "none"), "belongs to no transaction"),
        (
            vec![("unanimo-context", expired.as_str())],
            (400, "deadline", "none"),
            "has passed",
        ),
        (
            vec![("unanimo-context", &foreign)],
            (409, "failed", "none"),
            "cluster other",
        ),
        (
            vec![("unanimo-context", &edited)],
            (400, "failed", "none"),
            "checksum",
        ),
        (
            [call("2"), call("2")].concat(),
            (400, "failed", "none"),
            "given once",
        ),
        (
            call("1.1.1.1.1.1.1.1.1.1.1.1.1.1.1.1.1"),
            (400, "failed", "none"),
            "unanimo-call",
        ),
        (with_path("No Name"), (400, "failed", "none"), "unanimo-path"),
        (with_path("a,b"), (500, "failed", "abort"), "a -> b -> a"),
        (call("1"), (409, "work_lost", "abort"), "another copy"),
    ] {
        let reply = send("2", &headers).await;
        assert_eq!(
            reply.headers()["content-type"],
            "application/problem+json",
            "{detail}"
        );
        let status = reply.status().as_u16();
        let problem: Value = reply.json().await.unwrap();
        let text = |field: &str| problem[field].as_str().unwrap();
        assert_eq!((status, text("cause"), text("effect")), expected, "{problem}");
        assert!(text("detail").contains(detail), "{problem}");
    }

    let problem: Value = send("overdraw", &call("3")).await.json().await.unwrap();
    assert_eq!(problem["refusal"], json!(["insufficient funds", "5; 7"]));
    assert_eq!(
        (&problem["status"], &problem["cause"]),
        (&json!(409), &json!("refused"))
    );
    assert_eq!(world.take_committed().await, [""; 0]);
}
