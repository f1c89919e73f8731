//! The order of the steps, and how a saga moves between them. This module does no IO and reads no clock.

use std::time::Duration;

use bytes::Bytes;
use unanimo_sql::BoxError;

use super::record::{Manifest, Record, Status};
use super::step::{Action, Step};
use crate::dead_letters::NEVER;

/// After this time the timer resends a command, because a broker may have lost it, or an operator may have
/// discarded it. The timeout is long, because the backlog of a slow consumer may also delay a command. But a
/// resent command may repeat a call, so the timeout stays below the default [lifetime of its
/// key](Step::key_lifetime).
pub(super) const RESEND_TIMEOUT: Duration = Duration::from_secs(12 * 60 * 60);

/// The steps of a saga in this version of the service. A stored saga may have begun with another version.
pub(super) struct Plan<C, S>(pub(super) Vec<Step<C, S>>);

impl<C, S> Plan<C, S> {
    /// A new saga, before its first step.
    pub(super) fn begin(&self, id: &str, nonce: String, state: Bytes, now: i64) -> Record {
        let mut record = Record {
            id: id.to_owned(),
            status: Status::Running,
            step: self.0.first().map_or_else(String::new, |step| step.name.clone()),
            since: now,
            revision: 0,
            effects: Vec::new(),
            reason: None,
            state,
            manifest: Some(Manifest {
                nonce,
                ..Manifest::default()
            }),
        };
        self.update_manifest(&mut record);
        record
    }

    /// Records this version's steps and compensations in a saga, so that an earlier version does not skip
    /// them.
    pub(super) fn update_manifest(&self, record: &mut Record) {
        let Some(manifest) = &mut record.manifest else {
            return;
        };
        let names = self.0.iter().map(|step| &step.name);
        manifest.ahead = match record.status {
            Status::Running => names.skip_while(|name| **name != record.step).cloned().collect(),
            _ => Vec::new(),
        };
        let compensated = self.0.iter().filter(|step| step.compensation.is_some());
        manifest
            .compensations
            .extend(compensated.map(|step| step.name.clone()));
    }

    /// Fails if the saga has a step ahead that this version would skip.
    pub(super) fn check_steps(&self, record: &Record) -> Result<(), BoxError> {
        let mut ahead = record.manifest.iter().flat_map(|manifest| &manifest.ahead);
        match ahead.find(|name| self.find(name).is_none()) {
            Some(name) => Err(missing_error("step", name)),
            None => Ok(()),
        }
    }

    /// Whether the next action is a call whose key the external service may have forgotten since an earlier
    /// attempt. No attempt is recorded before it is made, so this assumes one at the earliest possible time.
    /// This includes a call that has returned `Waiting`, which may send its request again each time.
    pub(super) fn is_key_expired(&self, record: &Record, now: i64) -> bool {
        let is_old = |step: &Step<C, S>| now >= after(record.since, step.key_lifetime);
        matches!(self.action(record), Ok(Some(Action::Call(_))))
            && self.find(&record.step).is_some_and(is_old)
    }

    pub(super) fn find(&self, name: &str) -> Option<&Step<C, S>> {
        self.0.iter().find(|step| step.name == name)
    }

    /// The next action. None if the step has no compensation, or needs none.
    pub(super) fn action(&self, record: &Record) -> Result<Option<&Action<C, S>>, BoxError> {
        let step = self
            .find(&record.step)
            .ok_or_else(|| unknown_step_error(record))?;
        Ok(match record.status {
            Status::Compensating if record.has_effect_only_if_call() && !step.is_call() => None,
            Status::Compensating if step.compensation.is_none() && record.has_compensation(&step.name) => {
                return Err(unknown_step_error(record));
            }
            Status::Compensating => step.compensation.as_ref(),
            _ => Some(&step.run),
        })
    }

    /// The deadline of the current step.
    pub(super) fn deadline(&self, record: &Record) -> i64 {
        let limit = match record.status {
            Status::Running => self.find(&record.step).and_then(|step| step.limit),
            _ => None,
        };
        limit.map_or(NEVER, |limit| after(record.since, limit))
    }

    /// When the timer wakes a saga: at the deadline of its step, or earlier to resend a command that may be
    /// lost. A saga that waits for a message has no command.
    pub(super) fn due(&self, record: &Record, is_waiting: bool, now: i64) -> i64 {
        let deadline = self.deadline(record);
        match is_waiting {
            true => deadline,
            false => deadline.min(after(now, RESEND_TIMEOUT)),
        }
    }

    /// Moves to the next step after the current step or its compensation has succeeded.
    pub(super) fn finish(&self, record: &mut Record, now: i64) -> Result<(), BoxError> {
        if record.status == Status::Compensating {
            record.effects.pop();
            self.compensate_last(record, now);
            return Ok(());
        }
        let index = self.0.iter().position(|step| step.name == record.step);
        let index = index.ok_or_else(|| unknown_step_error(record))?;
        record.add_effect();
        record.since = now;
        match self.0.get(index + 1) {
            Some(next) => record.step.clone_from(&next.name),
            None => {
                record.step.clear();
                record.status = Status::Finished;
            }
        }
        Ok(())
    }

    /// Begins the compensation after the current step has failed, or was abandoned.
    pub(super) fn fail(&self, record: &mut Record, reason: String, now: i64) {
        record.status = Status::Compensating;
        record.reason = Some(reason);
        let Some(step) = self.find(&record.step) else {
            // The saga stays at the step: a version that has the step decides whether to compensate it.
            record.add_effect_if_call();
            record.since = now;
            return;
        };
        // A step that runs in a transaction was rolled back; if it has waited before, it is already in
        // `effects`. A call may have had its effect at an earlier attempt whose reply was lost, even if the
        // last attempt was refused.
        if step.is_call() {
            record.add_effect();
        }
        self.compensate_last(record, now);
    }

    /// Moves to the last step in `effects` that has a compensation, or ends the saga if there is none.
    fn compensate_last(&self, record: &mut Record, now: i64) {
        record.since = now;
        while let Some(name) = record.effects.last() {
            // A step that this version does not define may have a compensation in another version.
            if record.has_compensation(name) || self.find(name).is_none_or(|step| step.compensation.is_some())
            {
                record.step.clone_from(name);
                return;
            }
            record.effects.pop();
        }
        record.step.clear();
        record.status = Status::Compensated;
    }
}

fn unknown_step_error(record: &Record) -> BoxError {
    let what = match record.status {
        Status::Compensating => "compensation of the step",
        _ => "step",
    };
    missing_error(what, &record.step)
}

fn missing_error(what: &str, step: &str) -> BoxError {
    format!("this version of the service has no {what} {step:?}: run one that has it, and retry the saga")
        .into()
}

/// The time plus this duration.
pub(super) fn after(time: i64, duration: Duration) -> i64 {
    time.saturating_add(i64::try_from(duration.as_micros()).unwrap_or(i64::MAX))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::saga::step::{CallKeys, Progress};

    async fn run(_: &mut (), _: &mut ()) -> Result<Progress, BoxError> {
        Ok(Progress::Done)
    }

    async fn call(_: CallKeys, _: &mut ()) -> Result<Progress, BoxError> {
        Ok(Progress::Done)
    }

    /// `reserve` and `charge` have compensations, `note` has none.
    fn plan(names: &[&str]) -> Plan<(), ()> {
        let step = |name: &&str| match *name {
            "charge" => Step::call(name, call).compensate_by_call(call),
            "note" => Step::new(name, run),
            _ => Step::new(name, run).compensate(run),
        };
        Plan(names.iter().map(step).collect())
    }

    /// A saga at this step.
    fn at(plan: &Plan<(), ()>, step: &str) -> Record {
        let mut record = plan.begin("42", "7f".to_owned(), Bytes::new(), 0);
        while record.step != step {
            plan.finish(&mut record, 0).unwrap();
        }
        record
    }

    /// The compensations until the end.
    fn compensations(plan: &Plan<(), ()>, mut record: Record) -> Vec<String> {
        let mut steps = Vec::new();
        while !record.is_over() {
            if plan.action(&record).unwrap().is_some() {
                steps.push(record.step.clone());
            }
            plan.finish(&mut record, 0).unwrap();
        }
        assert_eq!(record.status, Status::Compensated);
        steps
    }

    #[test]
    fn only_steps_that_may_have_effects_are_compensated() {
        let plan = plan(&["reserve", "note", "charge", "ship"]);
        let failed = |step, waits: bool| {
            let mut record = at(&plan, step);
            if waits {
                record.add_effect();
            }
            plan.fail(&mut record, "sold out".to_owned(), 0);
            compensations(&plan, record)
        };
        assert_eq!(failed("reserve", false), [""; 0]);
        assert_eq!(failed("charge", false), ["charge", "reserve"]);
        assert_eq!(failed("ship", false), ["charge", "reserve"]);
        assert_eq!(failed("ship", true), ["ship", "charge", "reserve"]);
    }

    #[test]
    fn commands_are_resent_unless_the_saga_waits() {
        let lost = after(0, RESEND_TIMEOUT);
        for (limit, waiting, working) in [(None, NEVER, lost), (Some(60), 60_000_000, 60_000_000)] {
            let mut plan = plan(&["pay"]);
            plan.0[0].limit = limit.map(Duration::from_secs);
            let record = plan.begin("42", "7f".to_owned(), Bytes::new(), 0);
            assert_eq!(plan.due(&record, true, 0), waiting);
            assert_eq!(plan.due(&record, false, 0), working);
        }
    }

    #[test]
    fn a_saga_resumes_in_another_version_of_the_service() {
        let mut record = at(&plan(&["reserve", "charge", "ship"]), "charge");
        let later = plan(&["check", "reserve", "charge", "note", "ship"]);
        later.finish(&mut record, 0).unwrap();
        assert_eq!(record.step, "note");
        let earlier = plan(&["reserve", "ship"]);
        let error = earlier.action(&record).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("no step \"note\""), "{error}");
        assert!(earlier.finish(&mut record, 0).is_err());
        earlier.fail(&mut record, "the step is gone".to_owned(), 0);
        let error = earlier.action(&record).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("no compensation of the step \"note\""), "{error}");
        assert_eq!(compensations(&later, record), ["charge", "reserve"]);
    }

    #[test]
    fn a_step_given_up_by_a_version_without_it_is_compensated_only_if_it_may_have_effects() {
        let earlier = plan(&["reserve"]);
        let given_up = |step, waits: bool| {
            let later = plan(&["reserve", step]);
            let mut record = at(&later, step);
            if waits {
                record.add_effect();
            }
            earlier.fail(&mut record, "cancelled".to_owned(), 0);
            // The worker also calls this when a compensation returns `Waiting`.
            record.add_effect();
            compensations(&later, record)
        };
        assert_eq!(given_up("gift", false), ["reserve"]);
        assert_eq!(given_up("gift", true), ["gift", "reserve"]);
        assert_eq!(given_up("charge", false), ["charge", "reserve"]);
    }

    #[test]
    fn calls_have_distinct_idempotency_keys() {
        let plan = plan(&["reserve", "charge"]);
        let mut record = at(&plan, "charge");
        let run = record.call_keys("checkout");
        assert_eq!(run.call, "checkout/charge/7f/42");
        plan.fail(&mut record, "too late".to_owned(), 0);
        let compensation = record.call_keys("checkout");
        assert_eq!(compensation.call, "checkout/charge:compensation/7f/42");
        assert_eq!((&run.step, &run.call), (&compensation.step, &compensation.step));
        record.id = "ä".repeat(60);
        assert!(record.call_keys("checkout").call.starts_with("sha256:"));
    }
}
