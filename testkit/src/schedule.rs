//! The columns of the matrix: message orders and crashes during the test of a rule.

use crate::crash_points::{Call, Point};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// No intervention.
    Baseline,
    /// Every message is sent twice.
    Duplicates,
    /// At the end, all messages are repeated in reverse order.
    LateDuplicates,
    /// The power is cut after every reply.
    AfterAnswers,
    /// The power is cut once, at this point.
    At(Point),
    /// The power is cut at a write of the participant's disk, once for each write.
    JournalWrites,
    /// The power is cut at a write of the service's table, once for each write.
    TableWrites,
}

impl Schedule {
    /// All schedules, with their names.
    #[rustfmt::skip]
    pub(crate) const ALL: [(Self, &str); 18] = [
        (Self::Baseline, "nothing besides"),
        (Self::Duplicates, "every message twice"),
        (Self::LateDuplicates, "every message again at the end, in reverse"),
        (Self::AfterAnswers, "crash after every answer"),
        (Self::At(Point::Before(Call::Prepare)), "crash before prepare"),
        (Self::At(Point::After(Call::Prepare)), "crash after prepare"),
        (Self::At(Point::Before(Call::Vote)), "crash before vote"),
        (Self::At(Point::After(Call::Vote)), "crash after vote"),
        (Self::At(Point::Before(Call::Commit)), "crash before commit"),
        (Self::At(Point::After(Call::Commit)), "crash after commit"),
        (Self::At(Point::Before(Call::Abort)), "crash before abort"),
        (Self::At(Point::After(Call::Abort)), "crash after abort"),
        (Self::At(Point::Before(Call::Restore)), "crash before restore"),
        (Self::At(Point::After(Call::Restore)), "crash after restore"),
        (Self::At(Point::Before(Call::Prepared)), "crash before prepared, at a start after a promise"),
        (Self::At(Point::After(Call::Prepared)), "crash after prepared, at a start after a promise"),
        (Self::JournalWrites, "crash at every write of the participant"),
        (Self::TableWrites, "crash at every write of the service"),
    ];

    /// Whether the schedule has no crash.
    pub(crate) const fn has_no_crash(self) -> bool {
        matches!(self, Self::Baseline | Self::Duplicates | Self::LateDuplicates)
    }

    /// Whether the power is cut after every reply. This includes the schedules that target calls during
    /// recovery, because only a crash leads to a recovery.
    pub(crate) const fn cuts_after_answers(self) -> bool {
        matches!(self, Self::AfterAnswers) || self.is_at_a_start()
    }

    /// Whether the schedule crashes only after a branch is prepared: the first start has nothing to recover.
    pub(crate) const fn waits_for_a_promise(self) -> bool {
        matches!(
            self,
            Self::At(Point::Before(Call::Prepared) | Point::After(Call::Prepared))
        )
    }

    const fn is_at_a_start(self) -> bool {
        matches!(
            self,
            Self::At(
                Point::Before(Call::Restore | Call::Prepared) | Point::After(Call::Restore | Call::Prepared)
            )
        )
    }
}
