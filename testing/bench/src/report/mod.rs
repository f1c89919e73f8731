//! The results as tables, JSON lines and an HTML page.

pub(crate) mod chart;
pub(crate) mod page;
pub(crate) mod table;
