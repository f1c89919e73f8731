//! The commands of scripts. Random schedules use them, too, so a failing run is a script.
//!
//! | Command | Meaning |
//! |---|---|
//! | `submit c1 t1 p1=yes p2=no` | an initiator submits a request with these [operations](super::answers) |
//! | `submit-blind c1 t1 p1=yes` | the same, and the leader does not read the table first |
//! | `submit-keyed c1 t1 order-7 p1=yes` | the same, under an idempotency key |
//! | `join p1 t1 yes` | the application sends an operation of an interactive transaction |
//! | `expire p1 t1` | the deadline of joined work passes |
//! | `commit c1 t1 p1 p2` | the initiator commits an interactive transaction with these members |
//! | `abort c1 t1 p1 p2` | the initiator requests an abort, and names the members that it knows |
//! | `outcome c1 t1` | the initiator queries the outcome |
//! | `deadline c1 t1` | the voting deadline passes |
//! | `resend c1 t1` | the leader retries its unanswered calls |
//! | `read c1 t1` | the leader looks the transaction up in the table |
//! | `take-over c1` | the leader resumes the decided transactions that have not ended |
//! | `ask p1 t1 c1` | the in-doubt timer fires, and the branch inquires at that node |
//! | `do c1 → p1 Commit t1` | runs the first [pending](super::pending) step that contains these words |
//! | `repeat c1 → p1 Commit t1` | the message is delivered, and stays in flight |
//! | `lose c1 → p1 Commit t1` | the message or proposal is lost |
//! | `run` | runs pending steps until none is left |
//! | `hold → p1 Commit` | `run` skips the steps that contain these words |
//! | `release` | cancels every `hold` |
//! | `crash c1`, `crash p1`, `crash p1 keep=1` | the process crashes, and `keep` unsynced records survive |
//! | `restart c1`, `restart p1` | the process starts again |
//! | `fall-back p1 2` | the disk of a stopped participant becomes an old copy with that many records |
//! | `register p1 c1 host-a` | the participant registers its start with this address through that node |
//! | `clock c1 5000`, `clock p1 5000` | sets the wall clock, in milliseconds |
//! | `tick c1 250` | that many milliseconds pass for a leader, and it advances the cluster time |
//! | `tick p1 250 c1` | that many pass for a participant, and the branches that are due inquire at that node |
//! | `watermark p1` | the participant receives the cluster's watermark |
//! | `forge c1 p1 abort t1` | a message that violates the protocol: `abort`, `commit` or `commit-other` |

use std::time::Duration;

use unanimo_core::table::Addresses;
use unanimo_core::{
    IdempotencyKey, Limits, Members, Operation, Request, RequestHash, Timestamp, TransactionId,
};

use super::{World, transaction};
use crate::driver::{Member, Message, ParticipantState, Process, Submission};

impl World<'_> {
    /// Performs one command. An impossible one returns the reason, and changes no process, message or
    /// proposal. A malformed one panics.
    pub(crate) fn perform(&mut self, command: &str) -> Result<(), String> {
        let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        let subject = match verb {
            "do" | "repeat" | "lose" | "run" | "hold" | "release" => None,
            _ => Some(process(words[0])),
        };
        if let Some(why) = subject.and_then(|subject| self.obstacle(verb, subject)) {
            return Err(format!("{command}: {why}"));
        }
        self.outside.transcript.lines.push(format!("> {command}"));
        match (subject, verb, &words[..]) {
            (Some(process), "clock", [_, ms]) => {
                self.outside
                    .clocks
                    .set(process, Timestamp::from_unix_ms(number("", ms) as u64));
            }
            (Some(Process::Node(node)), ..) => self.perform_at_node(node, verb, &words[1..]),
            (Some(Process::Participant(at)), ..) => self.perform_at_participant(at, verb, &words[1..]),
            (None, "do", [_, ..]) => self.do_oldest(rest)?,
            (None, "repeat", [_, ..]) => self.repeat(rest)?,
            (None, "lose", [_, ..]) => self.lose(rest)?,
            (None, "run", []) => self.run(),
            (None, "hold", [_, ..]) => self.held.push(rest.to_owned()),
            (None, "release", []) => self.held.clear(),
            _ => panic!("malformed command {command:?}"),
        }
        Ok(())
    }

    /// Why the state of a process does not allow a command.
    fn obstacle(&self, verb: &str, subject: Process) -> Option<&'static str> {
        let (is_up, is_serving) = match subject {
            Process::Node(node) => (self.cluster.node(node).is_up, true),
            Process::Participant(at) => {
                let state = self.cluster.participant(at).state;
                (
                    state != ParticipantState::Down,
                    state == ParticipantState::Serving,
                )
            }
        };
        match verb {
            "clock" | "forge" => None,
            "restart" | "fall-back" => is_up.then_some("it is running"),
            "crash" => (!is_up).then_some("it is down"),
            _ => (!is_up || !is_serving).then_some("it is not serving"),
        }
    }

    fn perform_at_node(&mut self, node: usize, verb: &str, arguments: &[&str]) {
        let mut driver = self.driver();
        match (verb, arguments) {
            ("submit", [t, branches @ ..]) => {
                driver.submit(node, id(t), &request(branches), Submission::AtOnce)
            }
            ("submit-blind", [t, branches @ ..]) => {
                driver.submit(node, id(t), &request(branches), Submission::Blind)
            }
            ("submit-keyed", [t, key, branches @ ..]) => {
                driver.submit_with_key(
                    node,
                    id(t),
                    &IdempotencyKey::new(key).unwrap(),
                    &request(branches),
                );
            }
            ("commit", [t, named @ ..]) => driver.commit(node, id(t), &members(named)),
            ("abort", [t, named @ ..]) => driver.request_abort(node, id(t), &members(named)),
            ("outcome", [t]) => driver.query_outcome(node, id(t)),
            ("deadline", [t]) => driver.fire_deadline(node, id(t)),
            ("resend", [t]) => driver.resend(node, id(t)),
            ("read", [t]) => driver.read(node, id(t)),
            ("take-over", []) => driver.take_over(node),
            ("crash", []) => driver.crash_node(node),
            ("restart", []) => driver.restart_node(node),
            ("tick", [ms]) => self.tick_node(node, milliseconds(ms)),
            ("forge", [to, what, t]) => self.forge(node, member(to), what, id(t)),
            _ => panic!("malformed command for a node: {verb} {arguments:?}"),
        }
    }

    fn perform_at_participant(&mut self, at: Member, verb: &str, arguments: &[&str]) {
        let mut driver = self.driver();
        match (verb, arguments) {
            ("join", [t, text]) => driver.join(at, id(t), operation(text)),
            ("expire", [t]) => driver.expire(at, id(t)),
            ("ask", [t, node]) => driver.ask(at, id(t), number("c", node)),
            ("crash", []) => driver.crash_participant(at, 0),
            ("crash", [keep]) => driver.crash_participant(at, number("keep=", keep)),
            ("restart", []) => driver.restart_participant(at, 0),
            ("fall-back", [records]) => driver.restore_old_copy(at, number("", records)),
            ("register", [node, address]) => {
                driver.cluster.participant_mut(at).addresses = Addresses::One((*address).to_owned());
                driver.register(at, number("c", node), driver.cluster.participant(at).start);
            }
            ("tick", [ms, node]) => self.tick_participant(at, milliseconds(ms), number("c", node)),
            ("watermark", []) => driver.receive_watermark(at),
            _ => panic!("malformed command for a participant: {verb} {arguments:?}"),
        }
    }

    fn forge(&mut self, node: usize, to: Member, what: &str, id: TransactionId) {
        let own = self
            .cluster
            .participant(to)
            .request_hash(id)
            .unwrap_or(RequestHash::NONE);
        let message = match what {
            "abort" => Message::Abort { request_hash: own },
            "commit" => Message::Commit { request_hash: own },
            "commit-other" => Message::Commit {
                request_hash: RequestHash::NONE,
            },
            _ => panic!("cannot forge {what:?}"),
        };
        let from = self.cluster.node(node).run;
        self.driver().send(from, to, id, message);
    }
}

fn number(prefix: &str, word: &str) -> usize {
    let number = word.strip_prefix(prefix).and_then(|digits| digits.parse().ok());
    number.unwrap_or_else(|| panic!("{word:?} is not like {prefix}1"))
}

fn process(word: &str) -> Process {
    match word.starts_with('c') {
        true => Process::Node(number("c", word)),
        false => Process::Participant(member(word)),
    }
}

fn member(word: &str) -> Member {
    Member(number("p", word))
}

fn members(words: &[&str]) -> Members {
    words.iter().map(|word| member(word).id().clone()).collect()
}

fn id(word: &str) -> TransactionId {
    transaction(number("t", word))
}

fn milliseconds(word: &str) -> Duration {
    Duration::from_millis(number("", word) as u64)
}

fn operation(text: &str) -> Operation {
    Operation::new(text.to_owned())
}

/// The request with branches such as `p1=yes`.
fn request(words: &[&str]) -> Request {
    let branches = words.iter().map(|word| {
        let (at, text) = word.split_once('=').expect("a branch is like p1=yes");
        (member(at).id().clone(), operation(text))
    });
    Request::new(branches, Limits::default()).unwrap()
}
