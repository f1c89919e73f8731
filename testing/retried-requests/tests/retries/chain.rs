//! API -> a -> b -> c in one interactive transaction, each service behind a proxy that repeats calls.

use crate::audit::{audit, rows};
use crate::deployment::Deployment;
use crate::kills::run_with_kills;
use crate::load::Load;
use crate::proxy::{REPETITIONS, RepeatingProxy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_has_one_answer_and_one_effect_despite_kills_and_repeated_calls() {
    let mut deployment = Deployment::new("chain");
    let schema = "create table entries (reference text not null, cents bigint not null)";
    let a = deployment.wallet().await;
    let b = deployment.database("b", schema).await;
    let c = deployment.database("c", schema).await;

    let (mut proxies, mut next) = (Vec::new(), None::<String>);
    for (number, (name, database)) in (1..).zip([("c", &c), ("b", &b), ("a", &a)]) {
        let (http, address) = (deployment.address(), deployment.address());
        let mut arguments = vec![http.as_str(), &address, database];
        arguments.extend(next.as_deref());
        deployment.start(name, &arguments);
        let proxy = RepeatingProxy::start(&http, deployment.seed.rotate_left(number)).await;
        next = Some(proxy.address.clone());
        proxies.push(proxy);
    }
    let api = deployment.address();
    deployment.start("api", &[&api, &next.unwrap()]);

    let load = Load::new(&api);
    run_with_kills(&mut deployment, &load, &["a", "b", "c"], &[]).await;
    for proxy in proxies {
        println!("{:?}", proxy.tally);
        proxy.tally.assert_seen(&REPETITIONS);
    }

    deployment.wait_until_settled().await;
    let entries = "select reference, cents from entries";
    let books = [("b", rows(&b, entries).await), ("c", rows(&c, entries).await)];
    audit(&load, &a, &books).await;
}
