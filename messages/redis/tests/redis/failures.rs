//! Failures and their error messages.

use std::net::TcpListener;
use std::pin::pin;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use redis::from_redis_value;
use tokio::io::{copy, copy_bidirectional};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use unanimo_broker_suite::outcomes::{assert_failure, publish, publish_until, refusal, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::{PortBlock, RedisServer, fresh_folder, retry_until_ok};
use unanimo_messages::{Message, Publisher as _};
use unanimo_messages_redis::{RedisOptions, RedisPublisher, RedisSubscriber, Start};

use crate::server::{SERVER, acknowledge, options, redelivering, run};

async fn refused_subscription(options: RedisOptions, topic: &str) -> (bool, String) {
    subscription_refusal(RedisSubscriber::new(options, topic, "billing")).await
}

#[tokio::test]
async fn a_key_of_the_wrong_type_is_reported() {
    run(&SERVER.url(), "SET text 1").await.unwrap();
    let publisher = RedisPublisher::new(options(&SERVER.url()));
    let expected = "the key text in Redis is not a stream";
    let text = message("text", "a", 1);
    assert_failure(refusal(&publisher, &text).await, (false, expected));
    assert_failure(
        refused_subscription(options(&SERVER.url()), "text").await,
        (true, expected),
    );
    run(&SERVER.url(), "DEL text").await.unwrap();
    publish(&publisher, &text).await;
    let large = Message {
        payload: vec![0; 512 * 1024 * 1024 + 1].into(),
        ..message("others", "a", 1)
    };
    assert_failure(refusal(&publisher, &large).await, (true, "larger than 512 MiB"));
    publish(&publisher, &message("others", "a", 1)).await;
}

#[tokio::test]
async fn an_oversized_message_is_refused_without_blocking_others() {
    let limit = [("proto-max-bulk-len", "1048576")];
    let server = RedisServer::start(&fresh_folder(), &limit).unwrap();
    // The URL selects RESP3, in which the server would report its limit in another format.
    let publisher = RedisPublisher::new(options(&format!("{}?protocol=resp3", server.url())));
    for size in [1024 * 1024 + 1, 64 * 1024 * 1024] {
        let large = Message {
            payload: vec![0; size].into(),
            ..message("orders", "a", 1)
        };
        assert_failure(refusal(&publisher, &large).await, (true, "proto-max-bulk-len"));
        // The server has closed the connection, which the publisher may notice only with the next message.
        publish_until(&publisher, Result::is_ok).await;
    }
}

#[tokio::test]
async fn a_message_above_the_query_buffer_limit_is_refused() {
    let server = RedisServer::start(&fresh_folder(), &[("client-query-buffer-limit", "1048576")]).unwrap();
    let large = Message {
        payload: vec![0; 4 * 1024 * 1024].into(),
        ..message("orders", "a", 1)
    };
    let refused = refusal(&RedisPublisher::new(options(&server.url())), &large).await;
    assert_failure(refused, (true, "client-query-buffer-limit"));
}

#[tokio::test]
async fn protected_mode_is_reported() {
    let server = RedisServer::start(&fresh_folder(), &[("protected-mode", "yes")]).unwrap();
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let forward = async {
        loop {
            let (mut near, _) = proxy.accept().await.unwrap();
            // Redis treats every address but 127.0.0.1 as a remote host.
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
            // The client's first command arrives before the refusal, as it does over a network.
            near.peek(&mut [0]).await.unwrap();
            let mut far = socket.connect(server.address().parse().unwrap()).await.unwrap();
            let _ = copy(&mut far, &mut near).await;
        }
    };
    let publishing = async {
        for database in [0, 1] {
            let url = format!("redis://{}/{database}", proxy.local_addr().unwrap());
            let refused = refusal(&RedisPublisher::new(options(&url)), &message("orders", "a", 1)).await;
            assert_failure(refused, (false, "give it a password"));
        }
    };
    tokio::select! {
        () = publishing => {}
        () = forward => {}
    }
}

#[tokio::test]
async fn publishing_resumes_after_an_out_of_memory_error() {
    let server = RedisServer::start(&fresh_folder(), &[("maxmemory", "1")]).unwrap();
    let publisher = RedisPublisher::new(options(&server.url()));
    let message = message("orders", "a", 1);
    assert_failure(refusal(&publisher, &message).await, (false, "raise maxmemory"));
    run(&server.url(), "CONFIG SET maxmemory 0").await.unwrap();
    publish(&publisher, &message).await;
}

#[tokio::test]
async fn a_publisher_reconnects_when_its_server_becomes_a_replica() {
    let server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let (url, message) = (server.url(), message("orders", "a", 1));
    let publisher = RedisPublisher::new(options(&url));
    publish(&publisher, &message).await;
    let primary = TcpListener::bind("127.0.0.1:0").unwrap();
    let demote = format!("REPLICAOF 127.0.0.1 {}", primary.local_addr().unwrap().port());
    run(&url, &demote).await.unwrap();
    assert_failure(refusal(&publisher, &message).await, (false, "replica"));
    run(&url, "REPLICAOF NO ONE").await.unwrap();
    // Ids increase with each connection.
    let new_id = async || from_redis_value::<u64>(run(&url, "CLIENT ID").await.unwrap()).unwrap();
    let before = new_id().await;
    publish(&publisher, &message).await;
    assert!(
        new_id().await > before + 1,
        "the publisher has not connected again"
    );
}

/// Kills its process when the test ends.
struct Sentinel(Child);

impl Drop for Sentinel {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test]
async fn a_sentinel_is_refused() {
    let ports = PortBlock::claim().unwrap();
    // A Sentinel does not start without a file for its state.
    let file = SERVER.folder().join("sentinel.conf");
    std::fs::write(&file, format!("bind 127.0.0.1\nport {}\n", ports.port(0))).unwrap();
    let mut command = Command::new("redis-server");
    command.arg(&file).arg("--sentinel").stdout(Stdio::null());
    let _sentinel = Sentinel(command.spawn().unwrap());
    let url = format!("redis://{}", ports.address(0));
    retry_until_ok("the Sentinel", async || {
        redis::Client::open(&*url)?.get_connection().map(drop)
    })
    .await;
    let publisher = RedisPublisher::new(options(&url));
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    assert_failure(refused, (false, "redis_mode is sentinel"));
    let refused = refused_subscription(options(&url), "orders").await;
    assert_failure(refused, (false, "not that of a Sentinel"));
}

#[tokio::test]
async fn a_cluster_node_without_the_slot_of_the_topic_is_refused() {
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let bus = server.tls_port().to_string();
    server.set(&[("cluster-enabled", "yes"), ("cluster-port", &bus)]);
    server.restart().unwrap();
    let publisher = RedisPublisher::new(options(&server.url()));
    let refused = refusal(&publisher, &message("orders", "a", 1)).await;
    assert_failure(refused, (false, "use a standalone server"));
    let refused = refused_subscription(options(&server.url()), "orders").await;
    assert_failure(refused, (false, "use a standalone server"));
}

#[tokio::test]
async fn a_new_group_on_a_nonempty_stream_needs_a_start_option() {
    let (url, topic) = (SERVER.url(), "guarded");
    let publisher = RedisPublisher::new(options(&url));
    publish(&publisher, &message(topic, "a", 1)).await;
    let mut without_start = options(&url);
    without_start.start = None;
    let refused = refused_subscription(without_start, topic).await;
    assert_failure(refused, (true, "Set the option `start`"));

    let mut subscriber = RedisSubscriber::new(options(&url), topic, "billing");
    let delivery = receive(&mut subscriber).await;
    assert_eq!(number(&delivery), 1);
    acknowledge(&mut subscriber, delivery.receipt).await;

    let mut next = options(&url);
    next.start = Some(Start::Next);
    let mut subscriber = RedisSubscriber::new(next, topic, "audit");
    // The subscription has started when the server has its group.
    while run(&url, "XPENDING guarded audit").await.is_err() {
        tokio::task::yield_now().await;
    }
    publish(&publisher, &message(topic, "a", 2)).await;
    let delivery = receive(&mut subscriber).await;
    assert_eq!(number(&delivery), 2);

    // The subscriber must not recreate the deleted group with `Start::Next`, which could skip unread
    // messages.
    run(&url, "XGROUP DESTROY guarded audit").await.unwrap();
    let lost = async {
        loop {
            let error = next_delivery(&mut subscriber).await.unwrap_err().to_string();
            if error.contains("has lost the subscription") {
                break;
            }
        }
    };
    timeout(TIMEOUT, lost).await.unwrap();
}

#[tokio::test]
async fn connection_and_permission_errors_name_the_remedy() {
    let message = message("orders", "a", 1);
    let mut server = RedisServer::start(&fresh_folder(), &[("requirepass", "right")]).unwrap();
    for url in [server.url(), format!("redis://:wrong@{}", server.address())] {
        let publisher = RedisPublisher::new(options(&url));
        let (is_refused, reason) = refusal(&publisher, &message).await;
        assert!(
            !is_refused && reason.contains("check the credentials"),
            "{reason}"
        );
        assert!(!reason.contains("wrong") && !format!("{publisher:?}").contains("wrong"));
        let subscription = refused_subscription(options(&url), "orders").await;
        assert_failure(subscription, (true, "check the credentials"));
    }
    let url = format!("redis://:right@{}", server.address());
    run(&url, "ACL SETUSER reader on >right ~* +@all -xadd")
        .await
        .unwrap();
    let publisher = RedisPublisher::new(options(&format!("redis://reader:right@{}", server.address())));
    assert_failure(refusal(&publisher, &message).await, (false, "with ACL SETUSER"));

    server.kill().unwrap();
    let expected = format!("cannot connect to Redis at {}", server.address());
    let publisher = RedisPublisher::new(options(&url));
    assert_failure(refusal(&publisher, &message).await, (false, expected.as_str()));
    let publisher = RedisPublisher::new(options("http://shop:right@127.0.0.1"));
    let (_, reason) = refusal(&publisher, &message).await;
    assert!(
        reason.contains("write rediss://") && !reason.contains("right"),
        "{reason}"
    );
}

/// What happens to the second of four messages while the subscriber handles the first.
#[derive(Clone, Copy, PartialEq)]
enum SecondMessage {
    LostInReply,
    LostAndDeleted,
    TakenOver,
}

/// The order in which four messages arrive, if the reply that carries the subscriber's next two messages is
/// lost.
async fn order_after_lost_reply(topic: &str, second: SecondMessage) -> Vec<usize> {
    let url = SERVER.url();
    let publisher = RedisPublisher::new(options(&url));
    for n in 1..=4 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    let mut one_by_one = match second {
        SecondMessage::TakenOver => redelivering(&url),
        SecondMessage::LostInReply | SecondMessage::LostAndDeleted => options(&url),
    };
    one_by_one.prefetch = 1;
    let mut subscriber = RedisSubscriber::new(one_by_one, topic, "billing");
    let mut delivery = receive(&mut subscriber).await;
    let run = async |command: String| run(&url, &command).await.unwrap();
    let pending = async || -> Vec<(String, String, u64, u64)> {
        from_redis_value(run(format!("XPENDING {topic} billing - + 2")).await).unwrap()
    };
    let own = pending().await.remove(0).1;
    if second == SecondMessage::TakenOver {
        run(format!(
            "XREADGROUP GROUP billing other COUNT 1 STREAMS {topic} >"
        ))
        .await;
    }
    run(format!(
        "XREADGROUP GROUP billing {own} COUNT 2 STREAMS {topic} >"
    ))
    .await;
    if second == SecondMessage::LostAndDeleted {
        run(format!("XDEL {topic} {}", pending().await[1].0)).await;
    }
    let mut received = vec![number(&delivery)];
    while number(&delivery) < 4 {
        acknowledge(&mut subscriber, delivery.receipt).await;
        delivery = loop {
            match timeout(TIMEOUT, next_delivery(&mut subscriber)).await.unwrap() {
                Ok(delivery) => break delivery,
                Err(error) => {
                    // An operator accepts the loss, which the result shows as 0.
                    let error = error.to_string();
                    run(error.split_once("then run: ").expect(&error).1.to_owned()).await;
                    received.push(0);
                }
            }
        };
        received.push(number(&delivery));
    }
    // A publish that times out is retried, and may be stored twice.
    received.dedup();
    received
}

#[tokio::test]
async fn a_late_read_of_an_abandoned_connection_keeps_the_order() {
    assert_eq!(
        order_after_lost_reply("abandoned", SecondMessage::LostInReply).await,
        [1, 2, 3, 4]
    );
}

#[tokio::test]
async fn a_partial_takeover_keeps_the_order() {
    assert_eq!(
        order_after_lost_reply("partial", SecondMessage::TakenOver).await,
        [1, 2, 3, 4]
    );
}

#[tokio::test]
async fn a_deleted_message_of_a_lost_reply_stops_the_subscriber() {
    let received = order_after_lost_reply("unreceived", SecondMessage::LostAndDeleted).await;
    assert_eq!(received, [1, 0, 3, 4]);
}

#[tokio::test]
async fn a_cancelled_publish_is_retried_on_a_new_connection() {
    let url = SERVER.url();
    let server = url
        .trim_start_matches("redis://")
        .trim_end_matches('/')
        .to_owned();
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = options(&format!("redis://{}", proxy.local_addr().unwrap()));
    options.confirm_timeout = Duration::MAX;
    let (publisher, sent) = (RedisPublisher::new(options), message("silent", "a", 1));
    // Forwards the next connection until the publish has ended. Afterwards its sockets are open, but silent.
    let publish_on_new_connection = async || {
        let mut publishing = pin!(publisher.publish(&sent));
        let (mut near, _) = tokio::select! {
            accepted = proxy.accept() => accepted.unwrap(),
            published = &mut publishing => panic!("{published:?}"),
        };
        let mut far = TcpStream::connect(&server).await.unwrap();
        tokio::select! {
            published = publishing => published.unwrap(),
            copied = copy_bidirectional(&mut near, &mut far) => panic!("{copied:?}"),
        }
        (near, far)
    };
    let (silent, _far) = publish_on_new_connection().await;
    let mut byte = [0];
    tokio::select! {
        published = publisher.publish(&sent) => panic!("{published:?}"),
        arrived = silent.peek(&mut byte) => assert_eq!(arrived.unwrap(), 1),
    }
    timeout(TIMEOUT, publish_on_new_connection()).await.unwrap();
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    // `127.1` reaches the test's own server, but the check reads only the text and treats it as another
    // machine.
    let mut remote = options(&SERVER.url().replace("127.0.0.1", "127.1"));
    let (sent, expected) = (message("remote", "a", 1), "set allow_plain_text");
    // The message is not at fault, so it waits in the outbox.
    assert_failure(
        refusal(&RedisPublisher::new(remote.clone()), &sent).await,
        (false, expected),
    );
    assert_failure(
        refused_subscription(remote.clone(), "remote").await,
        (true, expected),
    );
    remote.allow_plain_text = true;
    publish(&RedisPublisher::new(remote), &sent).await;
}
