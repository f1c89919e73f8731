//! Lost connections, and the handover to another reader.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use futures::{FutureExt as _, StreamExt as _};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use unanimo_broker_suite::guarantees;
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, receive};
use unanimo_harness::{Log, Proxy};
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{SERVER, connect, create_stream, options, redelivering};

#[tokio::test]
async fn a_late_acknowledgement_of_the_former_reader_does_not_reorder() {
    let (url, topic) = (SERVER.url(), "handover");
    let stream = create_stream(&url, topic, Config::default()).await;
    let network = Proxy::start(&SERVER.address()).await;
    let publisher = NatsPublisher::new(redelivering(&url));
    let proxied = redelivering(&format!("nats://{}", network.address()));
    let (mut former, mut receipts) = (NatsSubscriber::new(proxied, topic, "billing"), Vec::new());
    for n in 0..2 {
        publish(&publisher, &message(topic, "a", n)).await;
        receipts.push(receive(&mut former).await.receipt);
    }

    network.set_up(false);
    let info = async || stream.consumer_info("billing").await.unwrap();
    // The server delivers to the former reader until it detects the lost connection.
    while info().await.num_waiting > 0 {
        sleep(Duration::from_millis(20)).await;
    }
    let delivered = info().await.delivered.consumer_sequence;
    let mut next = NatsSubscriber::new(redelivering(&url), topic, "billing");
    publish(&publisher, &message(topic, "a", 2)).await;
    // Waits until message 0 is redelivered, and meanwhile keeps extending the deadline of message 1.
    let client = connect(&url).await;
    while info().await.delivered.consumer_sequence < delivered + 2 {
        let second = "$JS.ACK.handover.billing.1.2.2.0.0";
        client.publish(second, "+WPI".into()).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }

    // If the server accepted this late acknowledgement of message 0, messages 1 and 2 would be pending. The
    // next reader has received messages 0 and 2, so the counts would match although message 1 is missing.
    network.set_up(true);
    let _ = former.acknowledge(vec![receipts.remove(0)]).await;
    guarantees::settle_in_order(0..3, &mut next).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirmed_is_lost_or_out_of_order_when_connections_are_cut() {
    let topic = "cut";
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let network = Proxy::start(&SERVER.address()).await;
    let options = redelivering(&format!("nats://{}", network.address()));
    let publisher = NatsPublisher::new(options.clone());
    let subscriber = NatsSubscriber::new(options, topic, "billing");
    let (messages_per_key, cuts, cut) = (100, 3, move || network.cut());
    guarantees::nothing_confirmed_is_lost_or_out_of_order(
        messages_per_key,
        cuts,
        topic,
        publisher,
        subscriber,
        cut,
    )
    .await;
}

/// Since NATS 2.11.6 the server drops a second pull request silently, so its sender would wrongly assume that
/// it is the active reader.
#[tokio::test]
async fn a_second_process_stands_by_without_a_pull_request() {
    Log::of_process();
    let (url, topic) = (SERVER.url(), "standby");
    let stream = create_stream(&url, topic, Config::default()).await;
    let mut first = NatsSubscriber::new(options(&url), topic, "billing");
    publish(&NatsPublisher::new(options(&url)), &message(topic, "a", 0)).await;
    guarantees::settle_in_order(0..1, &mut first).await;
    let client = connect(&url).await;
    let subject = "$JS.API.CONSUMER.MSG.NEXT.standby.billing";
    // A single long request replaces the first reader, whose renewals would count as requests of the second
    // process.
    drop(first);
    let wait_for_requests = async |count| {
        let has_count = async || {
            stream
                .consumer_info("billing")
                .await
                .is_ok_and(|info| info.num_waiting == count)
        };
        while !has_count().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait_for_requests(0)).await.unwrap();
    let _inbox = client.subscribe("first-reader").await.unwrap();
    client
        .publish_with_reply(subject, "first-reader", "1".into())
        .await
        .unwrap();
    timeout(TIMEOUT, wait_for_requests(1)).await.unwrap();
    let mut requests = client.subscribe(subject).await.unwrap();
    // The reply to a request shows that the server has processed all earlier commands of this client.
    let round_trip = async || client.request("$JS.API.INFO", "".into()).await.is_ok();
    while !round_trip().await {}
    let _second = NatsSubscriber::new(options(&url), topic, "billing");
    let standing_by = async {
        while Log::of_process().count(&["standing by", topic]) == 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, standing_by).await.unwrap();
    while !round_trip().await {}
    assert!(requests.next().now_or_never().is_none());
}

/// Forwards a connection, and makes its pull requests expire after `seconds`. Reports the verb of each
/// request to the consumer API.
async fn rewrite_pulls(mut client: TcpStream, seconds: u8, verbs: mpsc::UnboundedSender<String>) {
    let mut server = TcpStream::connect(SERVER.address()).await.unwrap();
    let ((requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let forwarding = async {
        let mut lines = BufReader::new(requests).lines();
        while let Some(line) = lines.next_line().await? {
            if let Some((_, subject)) = line.split_once("$JS.API.CONSUMER.") {
                let _ = verbs.send(subject.split('.').next().unwrap().to_owned());
            }
            // The spaces keep the payload's length.
            let line = line
                .replace("expires\":30", &format!("expires\":{seconds:2}"))
                .replace("heartbeat\":50", "heartbeat\": 4");
            to_server.write_all(format!("{line}\r\n").as_bytes()).await?;
        }
        Ok(())
    };
    let _ = tokio::try_join!(forwarding, copy(&mut replies, &mut to_client));
}

/// Subscribes to a new stream through [`rewrite_pulls`].
async fn subscribe_with_expiry(
    topic: &str,
    seconds: u8,
) -> (NatsSubscriber, mpsc::UnboundedReceiver<String>) {
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxied = options(&format!("nats://{}", proxy.local_addr().unwrap()));
    let (sender, verbs) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(rewrite_pulls(client, seconds, sender.clone()));
        }
    });
    (NatsSubscriber::new(proxied, topic, "billing"), verbs)
}

/// If the reader waited for a round trip before renewing, a standby could take over meanwhile, and both would
/// read.
#[tokio::test]
async fn a_pull_request_is_renewed_without_a_round_trip() {
    let (_subscriber, mut verbs) = subscribe_with_expiry("renewal", 1).await;
    let mut is_pull = async || verbs.recv().await.unwrap() == "MSG";
    let two_in_a_row = async { while !(is_pull().await && is_pull().await) {} };
    timeout(TIMEOUT, two_in_a_row).await.unwrap();
}

/// The pull request expires a second later than the reader expects, so a standby may have taken over.
#[tokio::test]
async fn a_late_renewal_checks_for_another_reader() {
    let (_subscriber, mut verbs) = subscribe_with_expiry("late-renewal", 31).await;
    let mut next_verb = async || timeout(TIMEOUT, verbs.recv()).await.unwrap().unwrap();
    while next_verb().await != "MSG" {}
    assert_eq!(next_verb().await, "INFO");
}
