//! Calls to participants.
//!
//! A [`FanOut`] calls all members of a transaction in parallel, over one stream to each ([`connection`]), and
//! retries the failed calls with backoff, at another address if the participant has several ([`failover`]).
//! Deliveries of decisions have flow control per participant ([`delivery_window`]). The results of calls
//! determine the [`health`] of a participant.

mod affinity;
mod backoff;
mod client;
mod connection;
mod delivery_window;
mod describe;
mod failing_address;
mod failover;
mod fan_out;
mod health;
mod liveness;
mod messages;
mod overdue_votes;
mod settle;

pub(crate) use client::Participants;
pub(crate) use fan_out::{CallOutcome, FailedCalls, FanOut};
pub(crate) use health::{Failure, HealthReport, one_line};
pub(crate) use messages::{MemberCall, Messages};
pub(crate) use overdue_votes::OverdueVotes;
pub(crate) use settle::is_without_reply;
