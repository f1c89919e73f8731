//! An operation of the history, as the report shows it.

use std::collections::BTreeSet;

use crate::history::{Action, Answer, Call, Event, History, Kind, Step, Tx};

/// An invocation with its completion, if it has one.
#[derive(Clone, Copy)]
pub(super) struct Operation<'a> {
    pub(super) invocation: &'a Event,
    pub(super) completion: Option<&'a Event>,
}

impl<'a> Operation<'a> {
    /// All operations, in the order of their invocations.
    pub(super) fn all_in(history: &'a History) -> Vec<Self> {
        let operation = |(invocation, completion)| Self {
            invocation,
            completion,
        };
        history.operations().into_iter().map(operation).collect()
    }

    /// The event that knows most: only a completion has the values that were read.
    pub(super) fn last_event(&self) -> &'a Event {
        self.completion.unwrap_or(self.invocation)
    }

    /// `Ok`, `Fail` or `Info`. Without a completion the outcome is unknown.
    pub(super) fn outcome(&self) -> Kind {
        self.completion.map_or(Kind::Info, |event| event.kind)
    }

    /// The times of the invocation and the completion. An operation without a completion never ends.
    pub(super) fn span_ns(&self) -> (u64, u64) {
        let end = self.completion.map_or(u64::MAX, |event| event.time_ns);
        (self.invocation.time_ns, end)
    }

    pub(super) fn transaction(&self) -> Option<Tx> {
        let completed = self.last_event().call.transaction();
        completed.or(self.invocation.call.transaction())
    }

    /// The cells of its steps, by participant and name.
    pub(super) fn cells(&self) -> BTreeSet<(&'a str, &'a str)> {
        let steps = self.invocation.call.steps().iter();
        steps.map(|step| (&*step.participant, &*step.cell)).collect()
    }

    /// Describes the call with at most `max_steps` steps: "p1/a -5, p2/b +5".
    pub(super) fn describe_call(&self, max_steps: usize) -> String {
        match &self.last_event().call {
            Call::Transact { steps, .. } => {
                let mut shown: Vec<String> = steps.iter().take(max_steps).map(describe_step).collect();
                if steps.len() > max_steps {
                    shown.push(format!("and {} more", steps.len() - max_steps));
                }
                shown.join(", ")
            }
            Call::Query { node, .. } => format!("queries the outcome at c{node}"),
            Call::LookUp { key } => format!("looks up the key {key}"),
            Call::Abort { .. } => "requests an abort".to_owned(),
        }
    }

    /// Describes the outcome, with the answer and the error: "ok: committed".
    pub(super) fn describe_outcome(&self) -> String {
        let Some(event) = self.completion else {
            return "info: never completed".to_owned();
        };
        let outcome = match event.kind {
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info | Kind::Invoke => "info",
        };
        let answer = event.answer.as_ref().map(|answer| match answer {
            Answer::Committed => "committed".to_owned(),
            Answer::Aborted(reason) => format!("aborted: {reason}"),
            Answer::Undecided => "not decided yet".to_owned(),
            Answer::Expired => "expired".to_owned(),
        });
        match (answer, event.error.clone()) {
            (Some(answer), Some(error)) if !answer.ends_with(&error) => {
                format!("{outcome}: {answer}; {error}")
            }
            (Some(text), _) | (None, Some(text)) => format!("{outcome}: {text}"),
            (None, None) => format!("{outcome}: no answer"),
        }
    }
}

/// How many of the operations have the outcomes `ok`, `fail` and `info`.
pub(super) fn count_outcomes(operations: &[Operation<'_>]) -> [u64; 3] {
    [Kind::Ok, Kind::Fail, Kind::Info].map(|kind| {
        let matching = operations.iter().filter(|operation| operation.outcome() == kind);
        matching.count() as u64
    })
}

fn describe_step(step: &Step) -> String {
    let action = match &step.action {
        Action::Add { delta, .. } => format!("{delta:+}"),
        Action::Append(value) => format!("append {value}"),
        Action::Read { number, list } => match (number, list.as_deref().unwrap_or_default()) {
            (None, []) => "read".to_owned(),
            (Some(number), []) => format!("= {number}"),
            (None | Some(0), list) => format!("= {list:?}"),
            (Some(number), list) => format!("= {number} {list:?}"),
        },
    };
    format!("{}/{} {action}", step.participant, step.cell)
}
