//! An initiator in the background, which retries its request as clients do.

use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tonic::transport::Channel;
use unanimo_proto::definite;
use unanimo_proto::v1::{self, coordinator_client::CoordinatorClient};

use crate::until::TIMEOUT;

/// Submits until there is a decision: the leader may change at any time, and after a stall of the disk the
/// outcome of a call is unknown.
pub(crate) fn submit_until_decided(
    client: &CoordinatorClient<Channel>,
    request: v1::SubmitRequest,
) -> JoinHandle<v1::SubmitReply> {
    let (mut client, deadline) = (client.clone(), Instant::now() + TIMEOUT * 3);
    tokio::spawn(async move {
        loop {
            match client.submit(request.clone()).await {
                Ok(reply) => return reply.into_inner(),
                Err(error) => assert!(!definite(&error) && Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
}
