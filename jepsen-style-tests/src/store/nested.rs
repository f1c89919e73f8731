//! Nested calls: a store passes the rest of an interactive transaction on to another store.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::Channel;
use unanimo_participant::{Credentials, Enlistment};
use unanimo_transport::{Connector as _, TcpConnector};

use super::backend::BoxError;
use crate::wire::store_client::StoreClient;
use crate::wire::{Cell, ExecuteRequest, Visit};

/// The connections to other stores. A clone is another handle.
#[derive(Clone)]
pub(super) struct OtherStores {
    /// None for plain text.
    credentials: Option<Credentials>,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl OtherStores {
    pub(super) fn new(credentials: Option<Credentials>) -> Self {
        let channels = Arc::default();
        Self {
            credentials,
            channels,
        }
    }

    /// Calls the first store with the visits of all, and returns the cells that they read.
    pub(super) async fn call(
        &self,
        enlistment: &Enlistment,
        visits: Vec<Visit>,
    ) -> Result<Vec<Cell>, Status> {
        let mut visits = visits.into_iter();
        let Some(next) = visits.next() else {
            return Ok(Vec::new());
        };
        let channel = self
            .channel(&next)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let request = ExecuteRequest {
            steps: next.steps,
            onward: visits.collect(),
        };
        match StoreClient::new(enlistment.channel(channel))
            .execute(request)
            .await
        {
            Ok(reply) => Ok(reply.into_inner().read),
            Err(status) => Err(Status::new(
                status.code(),
                format!("{}: {}", next.participant, status.message()),
            )),
        }
    }

    fn channel(&self, to: &Visit) -> Result<Channel, BoxError> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&to.address) {
            return Ok(channel.clone());
        }
        let channel = match &self.credentials {
            Some(credentials) => credentials.channel_to(&to.participant.parse()?, &to.address)?,
            None => TcpConnector::allow_plain_text(true).channel(&to.address)?,
        };
        channels.insert(to.address.clone(), channel.clone());
        Ok(channel)
    }
}
