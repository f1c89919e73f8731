//! Refuses calls that are meant for another cluster of the same name.

use tonic::service::Interceptor;
use tonic::{Request, Status};
use unanimo_proto::identity::{Caller, check_identity, identity_from_metadata};

use super::status::no_leader;
use crate::driver::Driver;

/// Interceptor of the service for initiators and participants.
#[derive(Clone)]
pub(crate) struct IdentityCheck {
    driver: Driver,
}

impl IdentityCheck {
    pub(crate) fn new(driver: Driver) -> Self {
        Self { driver }
    }
}

impl Interceptor for IdentityCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let settings = self.driver.settings();
        check_identity(settings, request.metadata()).map_err(|error| {
            // A follower may lag, and not have applied the cluster's identity or the latest
            // `accept-participants` yet.
            let participant = identity_from_metadata(request.metadata(), Caller::Participant);
            let may_lag = settings.is_none() || participant.is_ok_and(|named| named.is_some());
            if may_lag && !self.driver.is_ready() {
                no_leader()
            } else {
                error
            }
        })?;
        Ok(request)
    }
}
