//! The commands of `docs/reference/http-api.md`, each of which has to print the block that follows it.

use std::convert::Infallible;
use std::path::Path;
use std::process::Command;

use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use unanimo_core::Vote;
use unanimo_harness::eventually;
use unanimo_proto::{BRANCH_KEY, BranchState, Context};

use super::curl::run;
use super::interactive::report;
use super::{single_node, voter};

const PAGE: &str = include_str!("../../../../docs/reference/http-api.md");

/// The commands that use this scheme, each with its output.
pub(super) fn examples(scheme: &str) -> Vec<(&'static str, Value)> {
    let blocks: Vec<_> = PAGE.split("```").skip(1).step_by(2).collect();
    let example = |pair: &[&'static str]| {
        let output = serde_json::from_str(pair[1].strip_prefix("json\n").unwrap()).unwrap();
        (pair[0].strip_prefix("sh\n").unwrap(), output)
    };
    let all = blocks.chunks(2).map(example);
    let found: Vec<_> = all.filter(|(command, _)| command.contains(scheme)).collect();
    assert!(!found.is_empty());
    found
}

/// Runs a command in a folder, with the addresses of the test instead of those of the page.
pub(super) async fn check(example: (&str, Value), folder: &Path, addresses: &[(&str, &str)]) {
    let (mut script, mut expected) = (example.0.to_owned(), example.1);
    for (shown, real) in addresses {
        script = script.replace(shown, real);
    }
    let mut printed = eventually("an answer", async || {
        let mut bash = Command::new("bash");
        bash.args(["-ec", &script])
            .current_dir(folder)
            .env("no_proxy", "*");
        let output = run(bash, Vec::new()).await;
        let printed: Value = serde_json::from_slice(&output.stdout)
            .inspect_err(|_| eprintln!("{output:?}"))
            .ok()?;
        (printed["status"] != 503 && printed["may_pass"] != true).then_some(printed)
    })
    .await;
    let has_id = |value: &mut Value| value["transaction"].take().is_string();
    assert_eq!(
        (has_id(&mut printed), printed),
        (has_id(&mut expected), expected),
        "{script}"
    );
}

/// Answers each call as a service that has joined its transaction.
async fn serve_stock(listener: TcpListener) {
    let join = async |mut request: hyper::Request<Incoming>| {
        let context = Context::take_from(request.headers_mut(), &"test".parse().unwrap());
        let (context, call) = context.unwrap().unwrap();
        request.into_body().collect().await.unwrap();
        let report = report(context.transaction, "stock", call.parts()[0], BranchState::Joined);
        let reply = hyper::Response::builder().header(BRANCH_KEY, report);
        Ok::<_, Infallible>(reply.body(Empty::<Bytes>::new()).unwrap())
    };
    loop {
        let connection = TokioIo::new(listener.accept().await.unwrap().0);
        let _ = http1::Builder::new()
            .serve_connection(connection, service_fn(join))
            .await;
    }
}

#[tokio::test]
async fn the_commands_in_plain_text_print_what_the_page_shows() {
    let (cluster, _) = single_node("").await;
    let _services = [
        voter(&cluster, "wallet", Vote::yes(400)).await,
        voter(&cluster, "ledger", Vote::Yes).await,
        voter(&cluster, "stock", Vote::Yes).await,
        voter(&cluster, "savings", Vote::refuse(json!({"missing": 89_999_600}))).await,
    ];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (node, stock) = (cluster.address(0), listener.local_addr().unwrap().to_string());
    let addresses = [
        ("127.0.0.1:8080/", &*format!("{stock}/")),
        ("127.0.0.1:7101/", &*format!("{node}/")),
    ];
    let commands = async {
        for example in examples("http://") {
            check(example, &cluster.data(0), &addresses).await;
        }
    };
    tokio::select! {
        () = commands => {}
        () = serve_stock(listener) => {}
    }
}
