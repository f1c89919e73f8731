//! Evidence that several checkers need. Missing evidence is recorded in the findings.

use super::{Case, Findings};
use crate::cluster::Layout;
use crate::evidence::ParticipantEvidence;

/// The number of nodes and participants.
pub(super) fn layout(case: &Case<'_>, findings: &mut Findings) -> Option<Layout> {
    // A damaged evidence file may claim billions of nodes, and iterating over them would hang the checker.
    let known = case
        .evidence
        .layout
        .filter(|layout| layout.coordinators <= 1000 && layout.participants <= 1000);
    if known.is_none() {
        findings.miss("the number of processes");
    }
    known
}

/// Every participant that returned its state, by name. The others are recorded as missing.
pub(super) fn participants<'a>(
    case: &Case<'a>,
    findings: &mut Findings,
) -> Vec<(String, &'a ParticipantEvidence)> {
    select_participants(case, findings, "cells and effects", |participant| {
        participant.answered
    })
}

/// Every participant whose journal is complete, by name. The others are recorded as missing.
pub(super) fn journals<'a>(
    case: &Case<'a>,
    findings: &mut Findings,
) -> Vec<(String, &'a ParticipantEvidence)> {
    select_participants(case, findings, "whole journal", |participant| {
        participant.journal_whole
    })
}

fn select_participants<'a>(
    case: &Case<'a>,
    findings: &mut Findings,
    what: &str,
    has: impl Fn(&ParticipantEvidence) -> bool,
) -> Vec<(String, &'a ParticipantEvidence)> {
    let mut found = Vec::new();
    for name in layout(case, findings).map_or_else(Vec::new, Layout::names) {
        match case
            .evidence
            .participants
            .get(&name)
            .filter(|participant| has(participant))
        {
            Some(participant) => found.push((name, participant)),
            None => findings.miss(format!("the {what} of {name}")),
        }
    }
    found
}

/// Every node whose outcomes could be queried. The others are recorded as missing.
pub(super) fn nodes(case: &Case<'_>, findings: &mut Findings) -> Vec<u64> {
    let nodes = layout(case, findings).into_iter().flat_map(Layout::nodes);
    let mut found = Vec::new();
    for node in nodes {
        match case.evidence.outcomes.contains_key(&node) {
            true => found.push(node),
            false => findings.miss(format!("the outcomes that node c{node} knows")),
        }
    }
    found
}

/// Records missing evidence if a checker that applies has checked nothing.
pub(super) fn nonzero_count(findings: &mut Findings, what: &str) {
    if findings.counted.get(what).copied().unwrap_or_default() == 0 {
        findings.miss(format!("there were no {what} to check"));
    }
}
