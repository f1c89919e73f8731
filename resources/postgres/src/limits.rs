//! Limits of the server that all processes of a participant share. If they are too low, votes are No with the
//! reason "busy" under load.

use crate::WrongSetting;
use crate::options::{DEFAULT_POOLS, PostgresOptions};

/// The setting that limits prepared transactions. A service with reservations does not need it.
pub(crate) const SLOTS: &str = "max_prepared_transactions";

/// Connections of a process in addition to its pools: one for journal records, and one for heartbeats.
const EXTRA_CONNECTIONS: usize = 2;

/// The recommended slots for each connection of operations. A prepared transaction frees its connection, and
/// keeps its slot.
const SLOTS_PER_CONNECTION: usize = 8;

/// The server's limits.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    pub(crate) slots: usize,
    /// None if the processes connect to a pooler.
    pub(crate) connections: Option<usize>,
    pub(crate) reserved_connections: usize,
    pub(crate) connection_limits: Vec<ConnectionLimit>,
}

/// The `connection limit` of the login role or of the database.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimit {
    /// The role or the database, as `alter` names it.
    pub(crate) object: String,
    pub(crate) connections: usize,
}

/// The prepared-transaction slots and the connections that one process may need.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessDemand {
    pub(crate) slots: usize,
    pub(crate) connections: usize,
}

impl ProcessDemand {
    /// Each connection for operations should find a slot. Beyond that the server's slots limit the
    /// transactions in doubt, and further votes are a retryable No.
    pub(crate) fn new(options: &PostgresOptions) -> Self {
        Self {
            slots: options.in_flight.min(options.connections),
            connections: options.connections + options.finishing_connections + EXTRA_CONNECTIONS,
        }
    }

    /// The demand of a service with reservations: no slots, but separate connections for decisions and holds.
    pub(crate) fn reserving(self, separate: usize) -> Self {
        Self {
            slots: 0,
            connections: self.connections + separate,
        }
    }
}

impl Limits {
    /// Shrinks the default pools if the server would not admit them, so that two processes fit, as during a
    /// deployment. Counts the second pool of reservations, because the service has not chosen its kind of
    /// promises yet.
    pub(crate) fn fit_default_pools(&self, options: &mut PostgresOptions) {
        let of_server = self
            .connections
            .map(|limit| limit.saturating_sub(self.reserved_connections));
        let own_limits = self.connection_limits.iter().map(|limit| limit.connections);
        let (Some(available), (operations, finishing)) = (own_limits.chain(of_server).min(), DEFAULT_POOLS)
        else {
            return;
        };
        let are_defaults = (options.connections, options.finishing_connections) == DEFAULT_POOLS;
        if are_defaults && available < operations + 2 * finishing + EXTRA_CONNECTIONS {
            let for_pools = (available / 2).saturating_sub(EXTRA_CONNECTIONS);
            options.finishing_connections = (for_pools / 4).max(1);
            options.connections = for_pools.saturating_sub(2 * options.finishing_connections).max(1);
            let (connections, finishing_connections) = (options.connections, options.finishing_connections);
            tracing::info!(
                available,
                connections,
                finishing_connections,
                "pools sized for the server's connection limit"
            );
        }
    }

    /// The settings that are too low for this number of processes.
    pub(crate) fn too_low(&self, demand: ProcessDemand, processes: usize) -> Vec<WrongSetting> {
        let (subject, times) = match processes {
            1 => (
                "each process of this participant".to_owned(),
                " (multiplied by the number of processes)",
            ),
            _ => (format!("the {processes} processes of this participant"), ""),
        };
        let (slots, connections) = (demand.slots * processes, demand.connections * processes);
        let mut too_low = Vec::new();
        if self.slots < slots {
            let remedy = format!(
                "every prepared transaction needs a slot, and {subject} may prepare {slots} at once. Run `alter system set \
                 max_prepared_transactions = {}`{times} and restart the server (standbys first), or use Postgres::reservation, \
                 which uses no prepared transactions",
                SLOTS_PER_CONNECTION * slots
            );
            too_low.push(WrongSetting {
                name: SLOTS,
                value: self.slots.to_string(),
                remedy,
            });
        }
        if let Some(limit) = self.connections
            && limit < connections + self.reserved_connections
        {
            let remedy = format!(
                "{subject} may open {connections} connections, and the server reserves {} for privileged roles. Run `alter system set \
                 max_connections = {}`{times} and restart the server (standbys first), or lower PostgresOptions::connections",
                self.reserved_connections,
                2 * connections + self.reserved_connections
            );
            too_low.push(WrongSetting {
                name: "max_connections",
                value: limit.to_string(),
                remedy,
            });
        }
        for limit in &self.connection_limits {
            if limit.connections < connections {
                let remedy = format!(
                    "{subject} may open {connections} connections. Run `alter {} connection limit {}`{times}, or lower \
                     PostgresOptions::connections",
                    limit.object,
                    2 * connections
                );
                too_low.push(WrongSetting {
                    name: "connection limit",
                    value: limit.connections.to_string(),
                    remedy,
                });
            }
        }
        too_low
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_count_for_all_processes_together() {
        let limits = Limits {
            slots: 400,
            connections: Some(100),
            reserved_connections: 3,
            connection_limits: Vec::new(),
        };
        let demand = ProcessDemand {
            slots: 200,
            connections: 32,
        };
        let wrong = |limits: &Limits, processes| -> Vec<String> {
            let too_low = limits.too_low(demand, processes).into_iter();
            too_low.map(|setting| setting.to_string()).collect()
        };
        assert!(wrong(&limits, 1).is_empty() && wrong(&limits, 2).is_empty());
        let [slots, connections] = wrong(&limits, 4).try_into().unwrap();
        assert!(slots.starts_with("max_prepared_transactions is 400"), "{slots}");
        assert!(slots.contains("max_prepared_transactions = 6400`"), "{slots}");
        assert!(
            connections.starts_with("max_connections is 100: the 4 processes"),
            "{connections}"
        );
        // There are enough free connections for three processes with 32 each.
        assert_eq!(wrong(&limits, 3).len(), 1);
        let pooled = Limits {
            connections: None,
            ..limits
        };
        assert_eq!(wrong(&pooled, 4).len(), 1);
    }
}
