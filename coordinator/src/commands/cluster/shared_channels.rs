//! One connection for each address. A load balancer's address leads to several nodes, so a second connection
//! to it could reach a follower although the first one reached the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::transport::Channel;
use unanimo_transport::{BadAddress, Connector};

/// A connector with one connection to each address, shared by concurrent calls.
pub(super) struct SharedChannels {
    connector: Arc<dyn Connector>,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl SharedChannels {
    pub(super) fn new(connector: Arc<dyn Connector>) -> Self {
        Self {
            connector,
            channels: Mutex::default(),
        }
    }
}

#[cfg(test)]
impl Default for SharedChannels {
    fn default() -> Self {
        Self::new(unanimo_transport::TcpConnector::shared())
    }
}

impl Connector for SharedChannels {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.connector.channel(address)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
