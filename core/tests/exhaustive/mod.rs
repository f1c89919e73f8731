//! A model of the protocol for exhaustive exploration: every order of every step that a scope allows.
//!
//! A [`State`] has a cluster of the [driver](crate::driver), with two nodes and two participants. `actions`
//! lists the steps that are possible in it, and `state` takes them. A sent message stays in flight, so it may
//! be late, lost or duplicated.

mod actions;
mod attempts;
mod calls;
mod locks;
mod names;
mod outputs;
mod properties;
mod scope;
mod state;
mod tickets;

use std::sync::Arc;

use stateright::{Model, Property};

use crate::coverage::Coverage;
use crate::driver::Transcript;
use actions::Action;
use names::Names;
use state::State;

pub(crate) use scope::{LeaderChange, Scope};

/// The model of one scope.
#[derive(Debug)]
pub(crate) struct Protocol {
    scope: Scope,
    names: Names,
    coverage: Arc<Coverage>,
}

impl Protocol {
    pub(crate) fn new(scope: Scope, coverage: Arc<Coverage>) -> Self {
        let names = Names::new(scope.requests);
        Self {
            scope,
            names,
            coverage,
        }
    }

    /// The rule that is broken at the end of a path, if any, and the transcript of the path.
    pub(crate) fn explain(&self, path: Vec<Action>) -> String {
        let mut transcript = Transcript::default();
        let mut state = State::first(self, Some(&mut transcript));
        for action in path {
            transcript.lines.push(format!("> {action:?}"));
            state.perform(self, action, Some(&mut transcript));
        }
        let breach = state.check(self).err().map(|breach| breach.to_string());
        format!("{}\n{}", breach.unwrap_or_default(), transcript.lines.join("\n"))
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::first(self, None)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.add_progress_steps(state, actions);
        self.add_initiator_and_timer_steps(state, actions);
        self.add_faults(state, actions);
        self.add_administrator_steps(state, actions);
    }

    /// None if the state is unchanged.
    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        state.perform(self, action, None);
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(&self.scope)
    }
}
