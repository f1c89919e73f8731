//! The guarantees of the layer, for any number of requests: the tests send a few, and the example `keys`
//! sends many.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use axum::Router;
use tokio::task::JoinSet;

use crate::shop::{Answer, Shop, long_timeouts, order, send};

/// Sends `requests` duplicate requests for each order concurrently, and distributes them over all processes.
/// Returns the response of each order, which has to be equal for all its requests.
pub(crate) async fn send_concurrently(
    processes: &[Router],
    orders: Range<i64>,
    plan: &'static str,
    requests: usize,
) -> Vec<Answer> {
    let mut sent = JoinSet::new();
    for process in processes.iter().cycle().take(requests) {
        for number in orders.clone() {
            let process = process.clone();
            sent.spawn(async move { (number, send(&process, order(number, plan)).await) });
        }
    }
    let mut answers = BTreeMap::new();
    while let Some(done) = sent.join_next().await {
        let (number, answer) = done.unwrap();
        let first = answers.entry(number).or_insert_with(|| answer.clone());
        assert_eq!(*first, answer, "order {number}");
    }
    answers.into_values().collect()
}

/// Drops `times` requests, each one await later than the one before, and retries them. Returns the longest
/// duration of a retry.
pub(crate) async fn drop_at_each_await(shop: &Arc<Shop>, times: i64) -> Duration {
    let process = shop.start(long_timeouts());
    let (mut waits, mut most, mut longest) = (0, 0, Duration::ZERO);
    let mut is_new = true;
    for number in 1..=times {
        // A request to a new process has more await points, because the process has to open connections.
        let first_process = if is_new {
            shop.start(long_timeouts())
        } else {
            process.clone()
        };
        let first = drop_at(waits, send(&first_process, order(number, "succeed"))).await;
        let begun = Instant::now();
        let again = send(&process, order(number, "succeed")).await;
        longest = longest.max(begun.elapsed());
        assert_eq!(again.status, 201, "dropped at {waits}: {again:?}");
        waits += 1;
        if let Some(first) = first {
            assert_eq!(first, again, "order {number}");
            assert_eq!(shop.orders().await, [number, number]);
            most = most.max(waits);
            (waits, is_new) = (0, !is_new);
        }
    }
    assert_eq!(shop.orders().await, [times, times]);
    assert!(most > 3, "too few await points to cancel at");
    longest
}

/// Polls a future, and drops it at the await with this number, counted from 0.
async fn drop_at<F: Future>(number: usize, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut left = number;
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if left == 0 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}
