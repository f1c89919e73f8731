//! Batches commands into Raft entries, so that concurrent decisions share one fsync.
//!
//! Whenever the pipeline has room for another entry, the queued commands form a batch (group commit). Up to
//! four entries of 256 commands are in flight: enough to keep disk and network busy, yet a decision waits for
//! at most one replication round. A decision is never delayed, because its members hold their locks
//! meanwhile. Acknowledgements linger for the next batch, and those of the same members are merged into one
//! command.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use unanimo_core::table::{Command, CommandResult};
use unanimo_transport::exchange::yield_to_ready_tasks;

use crate::driver::tasks::DriverTasks;
use crate::raft::{ProposeError, Replica};

/// Maximum number of commands in an entry; merged acknowledgements count as one. Larger entries take long to
/// apply.
const COMMANDS_PER_ENTRY: usize = 256;
/// Maximum number of entries in flight.
const ENTRIES_IN_FLIGHT: usize = 4;
/// Capacity of the queue. Callers wait while it is full; admission control bounds their number.
const QUEUE: usize = 16 * 1024;
/// Linger: how long an acknowledgement waits to be batched. Losing one only causes a redelivery.
const ACKNOWLEDGEMENT_LINGER: Duration = Duration::from_millis(25);

/// A cheap handle on the queue.
#[derive(Clone)]
pub(super) struct Proposer {
    queue: mpsc::Sender<QueuedCommand>,
}

type ReplyTo = oneshot::Sender<Result<CommandResult, ProposeError>>;

/// Whether a command may wait for others to share its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    /// The command flushes the batch.
    Urgent,
    /// Nobody waits for the command's effect, so it lingers for up to [`ACKNOWLEDGEMENT_LINGER`].
    Lazy,
}

struct QueuedCommand {
    command: Command,
    /// The callers that wait for this command, or for a command that was merged into it.
    waiting: Vec<ReplyTo>,
    priority: Priority,
}

impl QueuedCommand {
    fn new(
        command: Command,
        priority: Priority,
    ) -> (Self, oneshot::Receiver<Result<CommandResult, ProposeError>>) {
        let (reply_to, answer) = oneshot::channel();
        let waiting = vec![reply_to];
        let pending = Self {
            command,
            waiting,
            priority,
        };
        (pending, answer)
    }
}

impl Proposer {
    pub(super) fn start(replica: Replica, tasks: &DriverTasks) -> Self {
        let (queue, pending) = mpsc::channel(QUEUE);
        // When this task ends, it drops the queue, and all callers get `Unknown`.
        let batcher = tasks.until_cancelled(run_batcher(replica.clone(), pending));
        tasks.spawn(replica.supervise("the proposer task", batcher));
        Self { queue }
    }

    /// Proposes a command, and returns the result of applying it.
    pub(super) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<CommandResult, ProposeError>> + Send + use<> {
        self.enqueue(command, Priority::Urgent)
    }

    /// Proposes a command that may linger, and returns when it is applied or lost.
    pub(super) fn propose_lazily(&self, command: Command) -> impl Future<Output = ()> + Send + use<> {
        // If the process stops, the command is lost, and the next leader redelivers the decision.
        self.enqueue(command, Priority::Lazy).map(drop)
    }

    /// Queues the command before returning, unless the queue is full, so that the returned future does not
    /// hold the command and stays small.
    fn enqueue(
        &self,
        command: Command,
        priority: Priority,
    ) -> impl Future<Output = Result<CommandResult, ProposeError>> + Send + use<> {
        let (pending, answer) = QueuedCommand::new(command, priority);
        let blocked = match self.queue.try_send(pending) {
            Err(TrySendError::Full(pending)) => {
                let queue = self.queue.clone();
                Some(Box::pin(async move { queue.send(pending).await }))
            }
            // A closed queue drops the command, and with it the sender of the answer.
            Ok(()) | Err(TrySendError::Closed(_)) => None,
        };
        async move {
            if let Some(blocked) = blocked {
                drop(blocked.await);
            }
            answer.await.unwrap_or(Err(ProposeError::Unknown))
        }
    }
}

async fn run_batcher(replica: Replica, mut pending: mpsc::Receiver<QueuedCommand>) {
    let slots = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT));
    let mut entry: Vec<QueuedCommand> = Vec::with_capacity(COMMANDS_PER_ENTRY);
    while collect(&mut pending, &mut entry).await {
        if entry.len() < COMMANDS_PER_ENTRY {
            // Votes arrive in batches, so other ready tasks may have commands for this entry.
            yield_to_ready_tasks().await;
        }
        // Cancel safe: no command is taken from the queue during the wait for a slot.
        let Ok(slot) = slots.clone().acquire_owned().await else {
            return;
        };
        // Adds the commands that were queued during the wait.
        while entry.len() < COMMANDS_PER_ENTRY {
            let Ok(more) = pending.try_recv() else { break };
            add(&mut entry, more);
        }
        let full = std::mem::replace(&mut entry, Vec::with_capacity(COMMANDS_PER_ENTRY));
        let proposing = replica.clone();
        tokio::spawn(replica.supervise("a proposal task", async move {
            propose(full, |commands| {
                let replica = &proposing;
                async move { replica.propose(commands.as_slice()).await }
            })
            .await;
            drop(slot);
        }));
    }
}

/// Adds a command to the entry, merged into another one if possible.
fn add(entry: &mut Vec<QueuedCommand>, next: QueuedCommand) {
    if matches!(next.command, Command::Acknowledge { .. })
        && let Some(existing) = entry
            .iter_mut()
            .find_map(|existing| existing.command.merge(&next.command).then_some(existing))
    {
        existing.waiting.extend(next.waiting);
        return;
    }
    entry.push(next);
}

/// Collects commands until an urgent one arrives, the first has lingered long enough, or the entry is full.
/// False once the queue is closed and no command is left.
async fn collect(pending: &mut mpsc::Receiver<QueuedCommand>, entry: &mut Vec<QueuedCommand>) -> bool {
    let Some(mut next) = pending.recv().await else {
        return false;
    };
    let due = Instant::now() + ACKNOWLEDGEMENT_LINGER;
    loop {
        let priority = next.priority;
        add(entry, next);
        if priority == Priority::Urgent || entry.len() == COMMANDS_PER_ENTRY {
            return true;
        }
        // Cancel safe: a cancelled `recv` takes no command.
        match timeout_at(due, pending.recv()).await {
            Ok(Some(more)) => next = more,
            Ok(None) | Err(_) => return true,
        }
    }
}

/// Proposes a batch. Splits a batch that is too large for an entry, so that only a single oversized command
/// is refused.
async fn propose<F: Future<Output = Result<Vec<CommandResult>, ProposeError>>>(
    entry: Vec<QueuedCommand>,
    propose_entry: impl Fn(Arc<Vec<Command>>) -> F,
) {
    let whole: (Vec<_>, Vec<_>) = entry
        .into_iter()
        .map(|pending| (pending.command, pending.waiting))
        .unzip();
    let mut groups = vec![whole];
    while let Some((commands, mut waiting)) = groups.pop() {
        let commands = Arc::new(commands);
        match propose_entry(commands.clone()).await {
            Ok(applied) => {
                assert_eq!(applied.len(), waiting.len(), "one result per command");
                for (waiting, applied) in waiting.into_iter().zip(applied) {
                    reply(waiting, &Ok(applied));
                }
            }
            // A definite error: no command of the batch was proposed.
            Err(ProposeError::TooLarge { .. } | ProposeError::CrowdedKey { .. }) if commands.len() > 1 => {
                let mut commands = Arc::unwrap_or_clone(commands);
                let half = commands.len() / 2;
                groups.push((commands.split_off(half), waiting.split_off(half)));
                groups.push((commands, waiting));
            }
            Err(error) => {
                for waiting in waiting {
                    reply(waiting, &Err(error.clone()));
                }
            }
        }
    }
}

fn reply(waiting: Vec<ReplyTo>, result: &Result<CommandResult, ProposeError>) {
    for reply_to in waiting {
        // The send fails only if the caller was cancelled and needs no result.
        let _ = reply_to.send(result.clone());
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Members, ParticipantId, Timestamp, TransactionId};

    use super::*;

    fn acknowledge(number: u64, participant: &str) -> Command {
        Command::Acknowledge {
            transactions: vec![TransactionId::new(Timestamp::from_unix_ms(1), u128::from(number))],
            participants: Members::from([ParticipantId::new(participant).unwrap()]),
            witnesses: std::collections::BTreeMap::new(),
        }
    }

    #[tokio::test]
    async fn acknowledgements_of_the_same_members_merge_and_each_caller_gets_a_reply() {
        let mut entry = Vec::new();
        let mut answers = Vec::new();
        for (number, member) in [(1, "a"), (2, "b"), (3, "a"), (4, "a"), (5, "b")] {
            let (pending, answer) = QueuedCommand::new(acknowledge(number, member), Priority::Urgent);
            add(&mut entry, pending);
            answers.push(answer);
        }
        assert_eq!(entry.len(), 2);
        propose(entry, |commands| {
            std::future::ready(Ok(vec![CommandResult::Acknowledged; commands.len()]))
        })
        .await;
        for mut answer in answers {
            assert_eq!(answer.try_recv().unwrap().unwrap(), CommandResult::Acknowledged);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lazy_commands_linger_until_an_urgent_one_arrives() {
        for (last, waited) in [
            (Priority::Lazy, ACKNOWLEDGEMENT_LINGER),
            (Priority::Urgent, Duration::ZERO),
        ] {
            let (queue, mut pending) = mpsc::channel(QUEUE);
            for (member, priority) in [("a", Priority::Lazy), ("b", Priority::Lazy), ("c", last)] {
                let (command, _) = QueuedCommand::new(acknowledge(1, member), priority);
                assert!(queue.try_send(command).is_ok());
            }
            let (begun, mut entry) = (Instant::now(), Vec::new());
            assert!(collect(&mut pending, &mut entry).await);
            assert_eq!((entry.len(), begun.elapsed()), (3, waited));
        }
    }

    #[tokio::test]
    async fn callers_wait_while_the_queue_is_full() {
        let (queue, mut pending) = mpsc::channel(1);
        let proposer = Proposer { queue };
        let answers = [1, 2, 3].map(|number| proposer.propose(acknowledge(number, "a")));
        tokio::spawn(async move {
            while let Some(next) = pending.recv().await {
                reply(next.waiting, &Ok(CommandResult::Acknowledged));
            }
        });
        for answer in answers {
            assert_eq!(answer.await.unwrap(), CommandResult::Acknowledged);
        }
    }

    #[tokio::test]
    async fn the_outcome_of_commands_in_a_closed_queue_is_unknown() {
        let (queue, pending) = mpsc::channel(1);
        let proposer = Proposer { queue };
        let (queued, blocked) = (
            proposer.propose(acknowledge(1, "a")),
            proposer.propose(acknowledge(2, "a")),
        );
        drop(pending);
        let late = proposer.propose(acknowledge(3, "a"));
        for answer in [queued.await, blocked.await, late.await] {
            assert!(matches!(answer, Err(ProposeError::Unknown)));
        }
    }

    #[tokio::test]
    async fn a_command_that_is_too_large_is_refused_alone() {
        let large = acknowledge(5, "large");
        let propose_entry = |commands: Arc<Vec<Command>>| {
            std::future::ready(if commands.len() > 3 || commands.contains(&large) {
                Err(ProposeError::TooLarge { bytes: 9, limit: 8 })
            } else {
                Ok(vec![CommandResult::Registered; commands.len()])
            })
        };
        let (entry, mut answers): (Vec<_>, Vec<_>) = (0..11)
            .map(|number| {
                let command = acknowledge(number, if number == 5 { "large" } else { "small" });
                QueuedCommand::new(command, Priority::Urgent)
            })
            .unzip();
        propose(entry, propose_entry).await;
        for (number, answer) in answers.iter_mut().enumerate() {
            let answer = answer.try_recv().unwrap();
            assert_eq!(answer.is_ok(), number != 5, "{number}: {answer:?}");
        }
    }
}
