//! Clusters of coordinators on this machine, as processes or as tasks of a test.

pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod in_process;
pub(crate) mod node_config;
pub(crate) mod own_program;
pub(crate) mod status;
