//! Topics and subscriptions that lose or reorder messages, and the permissions to see that.

use google_cloud_pubsub::client::TopicAdmin;
use google_cloud_pubsub::model::{DeadLetterPolicy, ExpirationPolicy};
use unanimo_broker_suite::guarantees::settle_in_order;
use unanimo_broker_suite::orders::Orders;
use unanimo_broker_suite::outcomes::{
    assert_failure, outcome, publish, refusal, subscription_refusal, wait_for_delivery, wait_for_error,
};
use unanimo_broker_suite::support::message;
use unanimo_harness::{rerun_test, wait_until};
use unanimo_messages::Publisher as _;
use unanimo_messages_pubsub::{PubSubOptions, PubSubSubscriber};

use crate::admin::{default_subscription, nobody, safe_subscription, subscriptions};
use crate::server::{
    create, create_subscription, create_topic, delete_subscription, endpoint, options, publisher, subscriber,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_googles_quick_start_messages_wait_until_the_subscription_is_replaced() {
    let topic = "quick-start";
    create_topic(topic).await;
    create_subscription(default_subscription(topic, topic)).await;
    let orders = Orders::send(topic, publisher()).await;
    orders
        .assert_waiting(&[topic, "--enable-message-ordering", "--expiration-period=never"])
        .await;
    delete_subscription(topic).await;
    // The subscriber creates a safe one.
    let subscriber = subscriber(topic);
    orders.until_confirmed().await;
    orders.assert_billed_once(subscriber).await;
}

#[tokio::test]
async fn a_topic_needs_one_safe_subscription() {
    let topic = "unread";
    create_topic(topic).await;
    let (publisher, sent) = (publisher(), message(topic, "a", 0));
    assert_failure(
        refusal(&publisher, &sent).await,
        (false, "unsafe setting no_subscription"),
    );
    create_subscription(default_subscription("an-export", topic)).await;
    assert_failure(
        refusal(&publisher, &sent).await,
        (false, "unsafe setting enable_message_ordering"),
    );
    create_subscription(safe_subscription(topic, topic)).await;
    publish(&publisher, &sent).await;
}

#[tokio::test]
async fn both_sides_refuse_each_unsafe_setting() {
    let safe = |name| safe_subscription(name, name);
    let dead_letters =
        DeadLetterPolicy::new().set_dead_letter_topic("projects/shop/topics/dead_letter_policy");
    let mut month = ExpirationPolicy::new();
    month.ttl = Some(std::time::Duration::from_secs(31 * 24 * 3600).try_into().unwrap());
    for (name, setting, subscription) in [
        (
            "unordered",
            "enable_message_ordering",
            safe("unordered").set_enable_message_ordering(false),
        ),
        (
            "dead_letter_policy",
            "dead_letter_policy",
            safe("dead_letter_policy").set_dead_letter_policy(dead_letters),
        ),
        (
            "expiring",
            "expiration_policy",
            safe("expiring").set_expiration_policy(month),
        ),
        (
            "no-policy",
            "expiration_policy",
            default_subscription("no-policy", "no-policy").set_enable_message_ordering(true),
        ),
        (
            "detached",
            "subscription_topic",
            safe("detached").set_detached(true),
        ),
    ] {
        create_topic(name).await;
        create_subscription(subscription).await;
        let expected = format!("unsafe setting {setting}");
        assert_failure(
            refusal(&publisher(), &message(name, "a", 0)).await,
            (false, &expected),
        );
        assert_failure(subscription_refusal(subscriber(name)).await, (false, &expected));
    }
    create("other-topic").await;
    let mistaken = PubSubSubscriber::new(options(), "unordered", "other-topic");
    assert_failure(
        subscription_refusal(mistaken).await,
        (false, "receives no messages of projects/shop/topics/unordered"),
    );
}

#[tokio::test]
async fn only_a_publisher_needs_the_longest_retention() {
    let topic = "one-week";
    create_topic(topic).await;
    let mut subscription = safe_subscription(topic, topic);
    subscription.message_retention_duration = None;
    create_subscription(subscription).await;
    let sent = message(topic, "a", 0);
    assert_failure(
        refusal(&publisher(), &sent).await,
        (false, "subscriptions/one-week --message-retention-duration=31d"),
    );
    create_subscription(safe_subscription("one-month", topic)).await;
    publish(&publisher(), &sent).await;
    settle_in_order(0..1, &mut subscriber(topic)).await;
}

/// The test server knows the project `shop` also by the number 1234.
#[tokio::test]
async fn a_topic_of_another_project_is_another_topic() {
    let name = "namesake";
    create(name).await;
    publish(&publisher(), &message(name, "a", 0)).await;
    let subscribe =
        |project| PubSubSubscriber::new(options(), &format!("projects/{project}/topics/{name}"), name);
    for project in ["warehouse", "5678"] {
        let topics = TopicAdmin::builder()
            .with_endpoint(endpoint())
            .with_credentials(nobody());
        let create = topics.build().await.unwrap().create_topic();
        create
            .set_name(format!("projects/{project}/topics/{name}"))
            .send()
            .await
            .unwrap();
        assert_failure(
            subscription_refusal(subscribe(project)).await,
            (false, "unsafe setting subscription_topic"),
        );
    }
    settle_in_order(0..1, &mut subscribe("1234")).await;
}

#[tokio::test]
async fn a_deleted_subscription_stops_both_sides_until_an_operator_creates_it() {
    let topic = "deleted";
    create(topic).await;
    let (publisher, mut subscriber) = (publisher(), subscriber(topic));
    publish(&publisher, &message(topic, "a", 0)).await;
    settle_in_order(0..1, &mut subscriber).await;

    delete_subscription(topic).await;
    wait_for_error(&mut subscriber, "then run: gcloud pubsub subscriptions create").await;
    let later = message(topic, "b", 1);
    wait_until("the refusal", async || {
        publisher
            .publish(&later)
            .await
            .is_err_and(|error| error.to_string().contains("no_subscription"))
    })
    .await;
    create_subscription(safe_subscription(topic, topic)).await;
    publish(&publisher, &later).await;
    wait_for_delivery(&mut subscriber).await;
}

#[tokio::test]
async fn a_late_subscription_is_created_only_on_request() {
    let topic = "late";
    create_topic(topic).await;
    create_subscription(default_subscription("early", topic)).await;
    assert_failure(
        subscription_refusal(subscriber(topic)).await,
        (true, "skip_earlier_messages"),
    );
    let options = PubSubOptions {
        skip_earlier_messages: true,
        ..options()
    };
    let mut subscriber = PubSubSubscriber::new(options, topic, topic);
    let publisher = publisher();
    wait_until("a confirmed publish", async || {
        publisher.publish(&message(topic, "a", 0)).await.is_ok()
    })
    .await;
    settle_in_order(0..1, &mut subscriber).await;
}

/// The test server denies requests by the ends of names.
#[tokio::test]
async fn a_missing_permission_names_its_role() {
    create("topic-read-only").await;
    let denied = refusal(&publisher(), &message("topic-read-only", "a", 0)).await;
    assert_failure(denied, (false, "roles/pubsub.publisher"));

    create("topic-hidden").await;
    create_topic("visible").await;
    create_subscription(safe_subscription("subscription-hidden", "visible")).await;
    for topic in ["topic-hidden", "visible"] {
        assert_failure(
            refusal(&publisher(), &message(topic, "a", 0)).await,
            (false, "roles/pubsub.viewer"),
        );
    }
    assert_failure(
        subscription_refusal(subscriber("topic-hidden")).await,
        (false, "roles/pubsub.viewer"),
    );
}

#[tokio::test]
async fn the_environment_accepts_a_loss_by_its_name() {
    let (variable, accepted) = ("UNANIMO_ACCEPT_DATA_LOSS", "subscription_settings");
    if std::env::var(variable).as_deref() != Ok(accepted) {
        return rerun_test(
            "the_environment_accepts_a_loss_by_its_name",
            &[(variable, accepted)],
        )
        .unwrap();
    }
    create("accepted-hidden").await;
    publish(&publisher(), &message("accepted-hidden", "a", 0)).await;
    settle_in_order(0..1, &mut subscriber("accepted-hidden")).await;
    create_topic("not-accepted").await;
    assert!(
        outcome(&publisher(), &message("not-accepted", "a", 0))
            .await
            .is_err()
    );
}

/// Google's fake refuses a subscription with the longest retention.
#[tokio::test]
async fn a_subscriber_that_accepts_a_short_retention_asks_for_none() {
    let (variable, accepted) = ("UNANIMO_ACCEPT_DATA_LOSS", "message_retention_duration");
    if std::env::var(variable).as_deref() != Ok(accepted) {
        let test = "a_subscriber_that_accepts_a_short_retention_asks_for_none";
        return rerun_test(test, &[(variable, accepted)]).unwrap();
    }
    create_topic("emulated").await;
    let (mut subscriber, publisher) = (subscriber("emulated"), publisher());
    let sent = message("emulated", "a", 0);
    wait_until("the subscription", async || {
        publisher.publish(&sent).await.is_ok()
    })
    .await;
    settle_in_order(0..1, &mut subscriber).await;
    let request = subscriptions(&endpoint()).await.get_subscription();
    let created = request
        .set_subscription("projects/shop/subscriptions/emulated")
        .send()
        .await;
    let retention = created.unwrap().message_retention_duration;
    assert_eq!(retention.map(|period| period.seconds()), Some(7 * 24 * 3600));
}
