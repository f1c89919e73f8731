//! Faults that a run injects into the processes of a [`Cluster`](crate::Cluster).
