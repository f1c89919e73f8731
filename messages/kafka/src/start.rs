//! Where a group without offsets begins.
//!
//! Kafka does not tell a new group from one whose offsets have expired, or were deleted with their topic.
//! `Start::Next` would then skip unread messages. So it applies only if the service's database shows that the
//! consumer has never read a topic of this name, and only once: a subscriber remembers its choice until the
//! group has offsets.

use parking_lot::{Mutex, MutexGuard};
use unanimo_messages::broker::{Failure, Start, refuse_setting};

use crate::offsets::Subscription;
use crate::progress::Position;

/// What a subscriber knows about the beginning of its subscription.
#[derive(Debug, Default)]
pub(crate) struct Origin(Mutex<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unknown,
    /// The topic did not exist, so all its messages are later than the subscriber.
    NoTopic,
    /// These offsets of the topic with this id are not committed yet.
    Chosen(u128, Vec<Position>),
    /// The group has had offsets. If they are missing, the broker has lost them.
    Subscribed,
}

impl Origin {
    pub(crate) fn note_missing_topic(&self) {
        let mut state = self.state();
        if matches!(*state, State::Unknown) {
            *state = State::NoTopic;
        }
    }

    pub(crate) fn note_subscribed(&self) {
        *self.state() = State::Subscribed;
    }

    /// The first offset of each partition. `watermarks` has the first offset and the end of each.
    pub(crate) fn choose(
        &self,
        subscription: &Subscription,
        id: u128,
        watermarks: &[(i64, i64)],
    ) -> Result<Vec<Position>, Failure> {
        let Subscription {
            options,
            topic,
            group,
            store,
            ..
        } = subscription;
        let mut state = self.state();
        let (chosen, has_subscribed) = match &*state {
            State::Chosen(chosen_for, offsets) if *chosen_for == id => return Ok(offsets.clone()),
            State::Chosen(..) | State::NoTopic => (options.start.map(|_| Start::First), false),
            State::Unknown => (options.start, false),
            State::Subscribed => (options.start, true),
        };
        let has_messages = watermarks.iter().any(|(first, end)| first < end);
        let start = Start::choose(chosen, has_subscribed, has_messages, topic, group)?;
        if start == Start::Next && store.is_none() {
            let problem = format!(
                "the group {group} has no offsets for the Kafka topic {topic}, and Start::Next would skip unread messages if they have \
                 expired. Subscribe with KafkaSubscriber::with_offsets, or if the group is new, run: {}",
                subscription.reset_command("", "--to-latest")
            );
            refuse_setting("start", &problem)?;
        }
        let offsets = watermarks.iter().map(|&(first, end)| match start {
            Start::First => first,
            Start::Next => end,
        });
        let offsets: Vec<Position> = (0..).zip(offsets).collect();
        if !has_subscribed {
            *state = State::Chosen(id, offsets.clone());
        }
        Ok(offsets)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}
