//! One connection for each address. An address may lead to several nodes, as that of a load balancer does, so a call on a second connection
//! could reach a follower after the first one has found the leader there.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, PoisonError};

use unanimo_proto::transport::{Connector, TcpConnector};

use crate::commands::operator::{Operator, OperatorError};

pub(super) struct Connections {
    connector: Arc<dyn Connector>,
    open: Mutex<BTreeMap<String, Operator>>,
}

impl Connections {
    pub(super) fn new(connector: Arc<dyn Connector>) -> Self {
        Self {
            connector,
            open: Mutex::default(),
        }
    }

    /// A client that uses the connection to this address.
    pub(super) fn to(&self, address: &str) -> Result<Operator, OperatorError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let operator = match open.entry(address.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Operator::over(&*self.connector, address)?),
        };
        Ok(operator.clone())
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self::new(TcpConnector::shared())
    }
}
