//! Sizes, times and rates of one run.

/// Defines the knobs once: their fields, their names in scripts, and their defaults.
macro_rules! knobs {
    ($($(#[$doc:meta])* $name:ident = $default:expr;)*) => {
        /// Sizes, times and rates of one run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) struct Knobs {
            $($(#[$doc])* pub(crate) $name: u64,)*
        }

        impl Default for Knobs {
            /// A small run without faults, towards which schedules are shrunk.
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Knobs {
            /// All knobs, by name.
            pub(crate) fn list(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }

            /// The knob with this name.
            pub(crate) fn named(&mut self, name: &str) -> Option<&mut u64> {
                match name {
                    $(stringify!($name) => Some(&mut self.$name),)*
                    _ => None,
                }
            }
        }
    };
}

knobs! {
    /// Coordinator nodes: 3 or 5.
    coordinators = 3;
    /// Participants: 2 to 5.
    participants = 2;
    /// When the faults stop.
    faults_until_ms = 5_000;
    /// Interval of heartbeats.
    heartbeat_ms = 50;
    /// Minimum election timeout; the maximum is twice that.
    election_ms = 200;
    /// Minimum and maximum latency of messages.
    delay_min_us = 1_000;
    delay_max_us = 1_000;
    /// Duration of a sync.
    sync_min_us = 500;
    sync_max_us = 500;
    /// Duration of a resource manager's call.
    work_min_us = 200;
    work_max_us = 200;
    /// Maximum lag of a replica in applying committed entries.
    apply_lag_us = 0;
    /// Maximum duration of the voting phase.
    voting_ms = 1_000;
    /// Timeout after which a coordinator retries an unanswered call, and the maximum backoff after a refusal.
    attempt_ms = 500;
    pause_max_ms = 500;
    /// Timeout of an initiator's attempt.
    call_ms = 500;
    /// Time in doubt before a branch inquires, and its maximum backoff.
    inquiry_after_ms = 500;
    inquiry_pause_ms = 1_000;
    /// The retention window, the interval at which the leader advances cluster time, and how far an id may be
    /// ahead of cluster time.
    window_ms = 86_400_000;
    tick_ms = 1_000;
    tolerance_ms = 60_000;
    /// Interval between a participant's rounds of forgetting.
    forget_pause_ms = 200;
    /// Number of applied entries after which a replica takes a snapshot and truncates its log.
    snapshot_every = 1_000;
    /// In-flight limits of a coordinator: voting transactions, and those that wait for acknowledgements.
    in_flight = 1_000;
    completing = 1_000;
    /// In-flight limit of a participant.
    branches_in_flight = 1_000;
    /// The opening balance of each account.
    balance = 20;
    /// Of a thousand messages: how many are lost (`loss`), duplicated (`repeat`), or either delayed or
    /// replayed much later (`hold`).
    loss = 0;
    repeat = 0;
    hold = 0;
    /// Maximum delay of held and replayed messages.
    hold_max_ms = 0;
    /// Clock drift, in parts per million.
    drift_ppm = 0;
    /// Of a thousand transactions: how many have an id from a skewed clock.
    skew = 0;
    /// Whether the clocks are corrected when the faults stop.
    clocks_put_right = 1;
    /// Timeout of a leader's proposal. After a timeout the leader does not know whether the proposal will be
    /// applied.
    propose_timeout_ms = 5_000;
    /// Whether several processes share a participant's journal: after a crash another process continues in
    /// the same generation.
    shared_journal = 0;
    /// Of a thousand first calls: how many the application retries after a restart that lost the result.
    lost_results = 0;
    /// Interval at which participants renew their registrations until the faults stop; 0 for never.
    renewal_ms = 0;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_knob_is_found_by_its_name() {
        let mut knobs = Knobs::default();
        for (name, value) in Knobs::default().list() {
            let knob = knobs.named(name).unwrap();
            assert_eq!(*knob, value);
            *knob = value + 1;
        }
        assert_ne!(knobs, Knobs::default());
        assert_eq!(knobs.named("volume"), None);
    }
}
