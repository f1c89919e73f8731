//! Starts calls of the resource manager: inline if they need not wait, else in tasks of their own.
//!
//! The caller must not hold a shard's lock: the resource manager may call back into the participant.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use unanimo_core::{BranchInput, TransactionId};
use unanimo_trace::Span;

use super::shards::Shards;
use crate::branch::Dependencies;
use crate::branch::entry::{CallTask, ResourceCall};
use crate::lifecycle::{Lifecycle, spawn_tracked};

pub(super) struct Dispatcher {
    /// The option `calls_at_once`.
    polls_inline: bool,
    lifecycle: Arc<Lifecycle>,
    tasks: TaskTracker,
}

impl Dispatcher {
    pub(super) fn new(dependencies: &Dependencies) -> Self {
        Self {
            polls_inline: dependencies.options.calls_at_once,
            lifecycle: Arc::clone(&dependencies.lifecycle),
            tasks: dependencies.tasks.clone(),
        }
    }

    /// Makes a shutdown wait for a call that is about to start.
    pub(super) fn shutdown_token(&self) -> TaskTrackerToken {
        self.tasks.token()
    }

    /// Starts a call. Returns `Break` if the call has completed or the participant has stopped. After
    /// `Continue` the caller has to [spawn](Self::spawn) the call.
    pub(super) fn start(&self, call: ResourceCall) -> ControlFlow<Option<BranchInput>, ResourceCall> {
        if self.lifecycle.check_running().is_err() {
            return ControlFlow::Break(None);
        }
        // Runs the call in the current span, so that the service's own spans, calls and messages continue the
        // trace.
        let mut call = Span::current().scope_boxed(call);
        if self.polls_inline {
            // A no-op waker suffices, because the spawned task polls a pending call again.
            let mut context = Context::from_waker(Waker::noop());
            if let Poll::Ready(input) = call.as_mut().poll(&mut context) {
                return ControlFlow::Break(input);
            }
        }
        ControlFlow::Continue(call)
    }

    /// Continues a call in a task, which the entry of its branch can cancel.
    pub(super) fn spawn(
        &self,
        shards: &Shards,
        transaction: TransactionId,
        call: impl Future<Output = ()> + Send + 'static,
    ) {
        // The shard stays locked until the entry has the task, because the branch's next input may replace
        // that task.
        let mut shard = shards.lock(transaction);
        // Checks the lifecycle again: if the participant has stopped meanwhile, nothing would cancel the new
        // task.
        if let (Ok(()), Some(entry)) = (self.lifecycle.check_running(), shard.get_mut(&transaction)) {
            entry.call = Some(CallTask {
                task: spawn_tracked(&self.lifecycle, &self.tasks, call),
                begun: Instant::now(),
            });
        }
    }
}
