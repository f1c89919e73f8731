//! Runs seeds and scripts: one or many, with planted bugs or without, and shrinks a schedule that violates a
//! rule.

pub(crate) mod command;
pub(crate) mod mutants;
pub(crate) mod run;
pub(crate) mod set;
pub(crate) mod shrink;
