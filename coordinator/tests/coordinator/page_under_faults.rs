//! What `unanimo status` and the page say about failing participants, and whether it stays readable.

use futures::{StreamExt as _, stream};
use unanimo_coordinator::{ClusterCondition, ClusterOperator, LocalPage};
use unanimo_core::{Cause, Reason, Vote};
use unanimo_harness::{Chromium, eventually};
use unanimo_proto::{ErrorReason, v1};
use unanimo_transport::TcpConnector;

use crate::cluster::{
    TestCluster, TestParticipant, free_port, new_transaction, no, registration, submit_request,
    submit_until_decided, until_known,
};
use crate::page::{take_screenshots, until_shown};

async fn open_page(cluster: &TestCluster) -> Chromium {
    let page = LocalPage::bind(TcpConnector::shared(), vec![cluster.address(0)], 0);
    let page = page.await.unwrap();
    let url = page.url();
    tokio::spawn(page.serve(std::future::pending()));
    let mut browser = Chromium::open(&url);
    browser.set_screen(Chromium::DESKTOP);
    browser
}

/// Waits for a status that has all of these texts, and returns it.
async fn until_status(cluster: &TestCluster, texts: &[&str]) -> (String, ClusterCondition) {
    let operator = ClusterOperator::of(vec![cluster.address(0)]);
    eventually(&format!("a status with {texts:?}"), async || {
        let status = operator.status().await.ok()?;
        let text = status.text();
        let has_all = texts.iter().all(|wanted| text.contains(wanted));
        has_all.then(|| (text, status.condition()))
    })
    .await
}

/// Aborts a new transaction for each of these participants.
async fn abort_for(cluster: &TestCluster, participants: impl Iterator<Item = String>) {
    let client = cluster.coordinator(0).await;
    let aborts = stream::iter(participants).for_each_concurrent(64, async |participant| {
        let request = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: new_transaction().to_string(),
            participants: vec![participant],
            ..Default::default()
        };
        let aborted = until_known(async || client.clone().abort(request.clone()).await);
        aborted.await.unwrap();
    });
    aborts.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undelivered_aborts_hide_no_commit_and_are_all_counted() {
    let cluster = TestCluster::start(1).await;
    let idle = TestParticipant::start(&cluster, "idle").await;
    cluster
        .submit_at(0, new_transaction(), &[(&idle, "x")])
        .await
        .unwrap();
    TestParticipant::down(&cluster, "gone").await;
    abort_for(&cluster, std::iter::repeat_n("gone".to_owned(), 1500)).await;
    let ledger = TestParticipant::start(&cluster, "ledger").await;
    ledger.change(|ledger| ledger.acknowledges = false);
    let commits = [(); 3].map(|()| new_transaction());
    for commit in commits {
        cluster.submit_at(0, commit, &[(&ledger, "x")]).await.unwrap();
    }

    let (of_commits, of_aborts) = (
        "waiting      3 commits for ledger,",
        "waiting      1500 aborts for gone,",
    );
    let all = "waited for over 10s: 1503, the oldest";
    // By then the only reply of the first participant is old.
    let (status, _) = until_status(&cluster, &[of_commits, of_aborts, all, "), idle, last contact "]).await;
    assert!(status.find(of_commits) < status.find(of_aborts), "{status}");

    let browser = &mut open_page(&cluster).await;
    until_shown(
        browser,
        "groups",
        &[
            "Commit to be applied\tledger\t3\t",
            "Abort to be applied\tgone\t1,500\t",
        ],
    );
    until_shown(
        browser,
        "stuck",
        &commits.map(String::from).each_ref().map(String::as_str),
    );
    until_shown(browser, "participants", &["idle\nlast contact "]);
    let charted = "latest.decisions.reduce((sum, interval) => sum + interval.aborted, 0)";
    assert_eq!(browser.evaluate(charted), 1500);
    take_screenshots(browser, "undelivered");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_participant_whose_storage_fails_is_a_problem_and_one_that_refuses_is_not() {
    let cluster = TestCluster::start(1).await;
    let (broken, strict, fine) = (
        TestParticipant::start(&cluster, "broken").await,
        TestParticipant::start(&cluster, "strict").await,
        TestParticipant::start(&cluster, "fine").await,
    );
    let reason = Reason::new(Cause::Failed, "<i>disk</i> `full`");
    broken.change(|broken| broken.vote = Some(Vote::No { reason }));
    strict.change(|strict| strict.vote = Some(no("insufficient funds")));
    for (member, times) in [(&strict, 20), (&broken, 280)] {
        for _ in 0..times {
            let branches = [(member, "x"), (&fine, "y")];
            cluster.submit_at(0, new_transaction(), &branches).await.unwrap();
        }
    }
    let expected = [
        "aborts       by broken: 280 failed, of its 280 transactions in the last ",
        "aborts       by strict: 20 refused, of its 20 transactions in the last ",
        "problem      participant broken aborts most transactions: <i>disk</i> `full`",
    ];
    let (status, condition) = until_status(&cluster, &expected).await;
    assert_eq!(condition, ClusterCondition::Degraded);
    assert!(
        !status.contains("by fine") && !status.contains("participant strict"),
        "{status}"
    );

    let browser = &mut open_page(&cluster).await;
    until_shown(
        browser,
        "participants",
        &["280 failed", "20 refused", "none\nof 300 transactions"],
    );
    // The count leads to the latest of its transactions.
    browser.evaluate("document.querySelector('#participants a').click()");
    until_shown(
        browser,
        "found",
        &["Aborted: broken voted No: <i>disk</i> `full`"],
    );
    take_screenshots(browser, "aborting");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_failing_participants_and_a_long_error_stay_readable() {
    let cluster = TestCluster::start(1).await;
    let mut client = cluster.coordinator(0).await;
    let names = (1..=100).map(|number| format!("warehouse-{number:03}"));
    let address = format!("127.0.0.1:{}", free_port());
    for name in names.clone() {
        let registered = until_known(async || client.register(registration(&name, &address)).await);
        registered.await.unwrap();
    }
    abort_for(&cluster, names).await;
    let wordy = TestParticipant::start(&cluster, "wordy").await;
    wordy.change(|wordy| {
        wordy.refuses = Some(ErrorReason::BadState);
        wordy.refusal_text = format!(
            "{} at {}",
            "cannot open the ledger: ".repeat(8),
            "/deep".repeat(200)
        );
    });
    let submitted = submit_until_decided(&client, submit_request(new_transaction(), &[(&wordy, "x")]));

    let browser = &mut open_page(&cluster).await;
    until_shown(browser, "problems", &["101 of 101 participants fail"]);
    until_shown(browser, "groups-all", &["Show all 10"]);
    take_screenshots(browser, "hundred");
    let filter =
        |text| format!("$('filter').value = '{text}'; $('filter').dispatchEvent(new Event('input'))");
    for screen in Chromium::SCREENS {
        browser.set_screen(screen);
        browser.evaluate(&filter(""));
        until_shown(browser, "participants", &["warehouse-001"]);
        let size =
            browser.evaluate("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]");
        let [width, height] = [0, 1].map(|index: usize| size[index].as_u64().unwrap());
        // Five screens of an upright phone.
        assert!(
            width <= screen.1.into() && height <= 5 * 844,
            "{screen:?}: {size}"
        );
        browser.evaluate(&filter("word"));
        until_shown(browser, "participants", &["cannot open the ledger"]);
        let address = browser.evaluate("document.querySelector('#participants .note').offsetHeight");
        assert!(
            address.as_u64().unwrap() < 30,
            "the address takes several lines: {screen:?}"
        );
    }
    take_screenshots(browser, "long-error");
    browser.evaluate(&format!("{}; $('participants-all').click()", filter("")));
    until_shown(
        browser,
        "participants",
        &["warehouse-001", "warehouse-100", "wordy"],
    );
    submitted.abort();
}
