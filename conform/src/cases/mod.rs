//! The cases, each with the rule that it checks, in the order in which they run. `docs/reference/conformance.md` lists them.

mod faults;
mod initiating;
mod joining;
mod nested;
mod traps;

use self::traps::Verdict::{Abort, AbortWithReport, Commit, CommitOrReport, Either};
use crate::rig::Rig;
use crate::runner::{Case, case};

#[rustfmt::skip]
pub(crate) const CASES: &[Case<Rig>] = &[
    case!("local", joining::local, "Without a context a block commits locally, or rolls back after an exception."),
    case!("commit", joining::commit, "A block is prepared under the ticket in its reply, and is visible only after the commit."),
    case!("abort", joining::abort, "An abort undoes a block, and releases its locks before the deadline."),
    case!("concurrent", joining::concurrent, "Concurrent requests keep their transactions apart."),
    case!("bad-context", joining::bad_context, "A damaged, expired or foreign context, or a missing number, gets 400 and a text."),
    case!("refusal", joining::refusal, "A typed refusal reaches the initiator with its value."),
    case!("busy", joining::busy, "A call that waits for another transaction's lock fails with the cause `busy`."),
    case!("same-row", joining::same_row, "Two calls of a transaction that lock one row fail with the cause `failed`."),
    case!("repeated", joining::repeated, "A repeated or late copy of a call has no further effect."),
    case!("unnamed", joining::unnamed, "A ticket that the commit does not name is voided at the decision."),
    case!("deadline", joining::deadline, "A ticket without a decision is voided at its deadline, and cannot commit later."),

    case!("work-send", traps::check("send", Commit), "A message commits with its transaction, or not at all."),
    case!("work-read", traps::check("read", Commit), "A handler that has said that it only reads does not prevent a commit."),
    case!("work-nothing", traps::check("nothing", AbortWithReport), "A handler that has neither joined nor said that it only reads aborts."),
    case!("work-fail", traps::check("fail", AbortWithReport), "An exception in a block aborts, and its reply has the header."),
    case!("work-fail-after", traps::check("fail-after", Abort), "An error status after a block aborts."),
    case!("work-redirect", traps::check("redirect", AbortWithReport), "A redirect after a block is not sent, and aborts."),
    case!("work-refuse", traps::check("refuse", AbortWithReport), "A refusal in a block aborts."),
    case!("work-commit", traps::check("commit", AbortWithReport), "A commit in a block commits nothing, and aborts."),
    case!("work-rollback", traps::check("rollback", AbortWithReport), "A rollback in a block aborts, and later writes do not commit."),
    case!("work-swallow", traps::check("swallow", Either), "After a swallowed SQL error the earlier writes commit, or the transaction aborts."),
    case!("work-autocommit", traps::check("autocommit", CommitOrReport), "A write outside of a block joins, or is reported and aborts the transaction."),
    case!("work-executor", traps::check("executor", CommitOrReport), "A write on an executor or in a new task joins, or is reported and aborts the transaction."),
    case!("work-ddl", traps::ddl, "DDL outside of a block joins, or is reported and aborts the transaction."),
    case!("work-escape", traps::escape, "SQL that ends its SQL transaction or makes it writable commits nothing, and aborts."),
    case!("work-select", traps::harmless_sql, "A select beside a block or in it, and `SET CONSTRAINTS`, do not prevent a commit."),
    case!("work-unpreparable", traps::unpreparable, "A block with `NOTIFY` on PostgreSQL, or with DDL elsewhere, aborts with the reason."),
    case!("work-setting", traps::setting, "A setting that is made outside of a block stays on its connection."),
    case!("work-outside", traps::check("outside", CommitOrReport), "A write that leaves the transaction on purpose stays, alone, or is reported."),
    case!("work-late", traps::late_flush, "A flush after the block never commits by itself."),
    case!("work-hook", traps::check("hook", Either), "No commit hook runs for a transaction that aborts."),
    case!("work-cache", traps::check("cache", Either), "No cache serves a row of a transaction that aborts."),
    case!("pool", joining::pool, "Connections return to the pool fit for local writes."),

    case!("nested", nested::commit_and_abort, "Nested calls and their caller commit together, or not at all."),
    case!("nested-headers", nested::headers, "Nested calls carry the remaining time, their numbers and the path. Each is reported."),
    case!("nested-error", nested::ignored_error, "An ignored 500 of a nested call aborts."),
    case!("nested-lost", nested::lost_reply, "A nested call without a reply is reported with the status 0, and aborts."),
    case!("nested-broken", nested::broken_reply, "A nested call whose reply breaks off is reported with the status 0, and aborts."),
    case!("nested-bare", nested::bare_reply, "A nested reply without the header aborts."),
    case!("nested-redirect", nested::redirect, "A redirect is not followed, and aborts."),
    case!("nested-depth", nested::depth, "No call is sent below a number of 16 parts, and the attempt is reported."),
    case!("nested-plain", nested::plain_client, "The handler cannot copy the transaction's headers into a plain client."),

    case!("initiate", initiating::commit, "An initiator passes over a dead node, numbers its calls, and commits them."),
    case!("initiate-work", initiating::own_work, "The initiator's own block commits with its calls, or not at all."),
    case!("initiate-key", initiating::key, "A repeated key returns the first result, and has one effect."),
    case!("initiate-retry", initiating::retry, "Under a key, an attempt whose cause may pass is followed by another."),
    case!("initiate-refuse", initiating::refuse, "The initiator's refusal aborts, and is final for its key."),
    case!("initiate-refusal", initiating::refusal, "The initiator gets a service's typed refusal with its value."),
    case!("initiate-throw", initiating::throw, "After an exception the initiator aborts, so that no ticket waits for its deadline."),
    case!("initiate-error", initiating::ignored_errors, "An ignored 500, a lost reply and a reply without the header abort."),
    case!("initiate-branches", initiating::branches, "One-shot operations commit with the calls, or abort them."),
    case!("submit", initiating::submit, "A one-shot transaction commits under its key, aborts with its cause, or is an error."),

    case!("no-agent", faults::no_agent, "Without a living agent a join fails, and names `unanimo agent`."),
    case!("agent-killed", faults::agent_killed, "A ticket commits although an agent has been killed."),
    case!("service-killed", faults::service_killed, "Tickets commit and abort although the service has been killed after its reply."),

    Case { is_audit: true, ..case!("nothing-left", faults::nothing_left, "No ticket is left prepared.") },
];
