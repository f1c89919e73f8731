//! A message is its source and its id.

use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use unanimo_harness::wait_until;
use unanimo_messages::{BoxError, Connection as _, Consumer, DeadLetters, Inbox, Mark, Message};
use unanimo_service_database::session::Session;
use unanimo_service_database::world::{World, dated_message, message};

use super::broker::Broker;
use super::consumers::quick;
use super::marks::deliver;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const RANDOM: &str = "3f0c2b1e-8d4a-4c6f-9b7e-5a1d2c3e4f50";

fn random_message() -> Message {
    Message {
        id: RANDOM.to_owned(),
        ..message(0, 1)
    }
}

fn from_warehouse(message: &Message) -> Message {
    Message {
        source: "warehouse".to_owned(),
        ..message.clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_with_different_times_are_one_message() {
    for world in World::both("restamped").await {
        let (inbox, mut session) = (Inbox::new("billing"), world.connect().await);
        for first in [message(1, 1), random_message(), dated_message(2, 1, 0)] {
            assert!(deliver(&inbox, &mut session, &first).await);
            for time in [
                first.time - DAY,
                first.time + DAY,
                first.time - 5 * DAY,
                UNIX_EPOCH,
            ] {
                let copy = Message {
                    time,
                    ..first.clone()
                };
                assert!(!deliver(&inbox, &mut session, &copy).await, "{copy:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_sources_may_use_one_uuid() {
    for world in World::both("shared_uuid").await {
        let (inbox, mut session) = (Inbox::new("billing"), world.connect().await);
        for one in [random_message(), dated_message(1, 1, 0), dated_message(2, 1, 4)] {
            let other = from_warehouse(&one);
            assert_ne!(Mark::from(&one).id(), Mark::from(&other).id());
            for (message, is_new) in [
                (&one, true),
                (&one, false),
                (&other, true),
                (&other, false),
                (&one, false),
            ] {
                // As in the operation of a branch.
                let mark: Mark =
                    serde_json::from_slice(&serde_json::to_vec(&Mark::from(message)).unwrap()).unwrap();
                session.begin().await.unwrap();
                assert_eq!(
                    inbox.once(&mut session, mark).await.unwrap(),
                    is_new,
                    "{message:?}"
                );
                session.commit().await.unwrap();
            }
        }
    }
}

/// The mark of a release that knows a UUID only without its source.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct BareMark {
    id: String,
    day: i64,
}

fn day(time: SystemTime) -> i64 {
    (time.duration_since(UNIX_EPOCH).unwrap().as_secs() / DAY.as_secs())
        .try_into()
        .unwrap()
}

impl BareMark {
    fn of(message: &Message) -> Self {
        Self {
            id: message.id.clone(),
            day: day(message.time),
        }
    }

    /// Stores the mark as that release does, and returns whether it is new.
    async fn store(&self, session: &mut Session, consumer: &str) -> bool {
        let today = day(SystemTime::now());
        let mut tables = vec![self.day % 40];
        if self.day.abs_diff(today) > 1 {
            let periods = [today / 16 * 16 % 40, (today / 16 * 16 + 16) % 40];
            tables.extend(periods.into_iter().filter(|table| *table != self.day % 40));
        }
        for table in tables {
            let insert = format!(
                "insert into unanimo_inbox_{table:02} values ('{consumer}', '{}', 1)",
                self.id
            );
            if let Err(error) = session.run(&insert).await {
                let error = unanimo_values::error_chain(&*error);
                assert!(error.to_lowercase().contains("duplicate"), "{error}");
                return false;
            }
        }
        true
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_ignore_the_source_of_a_uuid_share_marks_and_operations() {
    for world in World::both("bare_marks").await {
        let (mut old, mut new) = (world.connect().await, world.connect().await);
        for sent in [random_message(), dated_message(1, 1, 0), dated_message(2, 1, 4)] {
            let from_new: BareMark =
                serde_json::from_value(serde_json::to_value(Mark::from(&sent)).unwrap()).unwrap();
            let bare = BareMark::of(&sent);
            let from_old: Mark = serde_json::from_value(serde_json::to_value(&bare).unwrap()).unwrap();
            for (name, mark) in [("consumer", &bare), ("branch", &from_new)] {
                let (first, second) = (format!("{name} first"), format!("{name} second"));
                assert!(mark.store(&mut old, &first).await);
                // The mark may be that of either source.
                for copy in [&from_warehouse(&sent), &sent, &sent] {
                    assert!(
                        !deliver(&Inbox::new(&first), &mut new, copy).await,
                        "{first} {copy:?}"
                    );
                }
                assert!(deliver(&Inbox::new(&second), &mut new, &sent).await);
                assert!(!mark.store(&mut old, &second).await, "{second} {sent:?}");
                assert!(!Inbox::new(&second).once(&mut new, &from_old).await.unwrap());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inbox_without_a_consumer_refuses_a_message_from_before_the_kept_marks() {
    for world in World::both("late_marks").await {
        let (inbox, mut session) = (Inbox::new("billing"), world.connect().await);
        let late = dated_message(1, 1, 10);
        session.begin().await.unwrap();
        let error = inbox.once(&mut session, &late).await.unwrap_err().to_string();
        assert!(error.contains("older than the inbox's window"), "{error}");
        session.rollback().await.unwrap();

        // A branch follows its initiator, whose operator may have retried the message.
        let mark: Mark = serde_json::from_value(serde_json::to_value(Mark::from(&late)).unwrap()).unwrap();
        assert_eq!(mark, Mark::from(&late));
        session.begin().await.unwrap();
        assert!(inbox.once(&mut session, &mark).await.unwrap());
        session.commit().await.unwrap();
        assert!(!deliver(&inbox, &mut session, &late).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_from_before_the_kept_marks_waits_for_an_operator() {
    const HANDLED: [&str; 2] = [
        "select handled from effects where message_key = 0",
        "select handled from effects where message_key = 1",
    ];
    for world in World::both("late_messages").await {
        world.expect_keys(0..2).await;
        let (inbox, broker) = (Inbox::new("billing"), Broker::default());
        let marked = dated_message(1, 1, 10);
        assert!(deliver(&inbox.clone().window(14), &mut world.connect().await, &marked).await);
        let undated = Message {
            time: UNIX_EPOCH + DAY,
            ..random_message()
        };
        broker.send([marked, undated, dated_message(2, 1, 7)]);
        let late = [3, 4].map(|number| dated_message(number, 0, 10));
        broker.send(late.clone());
        broker.send([dated_message(5, 0, 0)]);
        let handler = async |sql: &mut Session, message: Message| -> Result<(), BoxError> {
            let count = format!(
                "update effects set handled = handled + 1 where message_key = {}",
                message.key
            );
            sql.run(&count).await
        };
        let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone()).options(quick());
        let running = tokio::spawn(consumer.run_in_transaction(handler, pending()));
        broker.until_empty().await;
        assert_eq!(world.integers(HANDLED[0]).await, [0]);
        assert_eq!(world.integers(HANDLED[1]).await, [2]);

        // The operator decides about each of them, also about the one that was queued.
        let letters = DeadLetters::new(world.database.clone());
        let stopped = async |message: &Message| {
            let list = letters.list(0, 10).await.unwrap();
            let mut stopped = list.into_iter().filter(|letter| letter.next_attempt.is_none());
            stopped.find(|letter| letter.message.as_ref().unwrap().id == message.id)
        };
        let first = stopped(&late[0]).await.unwrap();
        assert!(
            first.error.contains("older than the inbox's window"),
            "{}",
            first.error
        );
        // A retry of all letters is no decision about this one.
        assert_eq!(letters.retry_all("billing").await.unwrap(), 1);
        wait_until("another stop", async || stopped(&late[0]).await.is_some()).await;
        letters.discard(first.number).await.unwrap();
        wait_until("the second letter", async || stopped(&late[1]).await.is_some()).await;
        assert_eq!(world.integers(HANDLED[0]).await, [0]);
        letters
            .retry(stopped(&late[1]).await.unwrap().number)
            .await
            .unwrap();
        world
            .wait_for(0, "select count(*) from unanimo_blocked_keys")
            .await;
        assert_eq!(world.integers(HANDLED[0]).await, [2]);
        running.abort();
    }
}
