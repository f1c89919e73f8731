//! One connection for each address. An address may lead to several nodes, as that of a load balancer does, so a call on a second connection
//! could reach a follower after the first one has found the leader there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::transport::Channel;
use unanimo_proto::transport::{BadAddress, Connector};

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
        Self::new(unanimo_proto::transport::TcpConnector::shared())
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
