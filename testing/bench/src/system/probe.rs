//! Reports a process's forced writes to the benchmark, and answers the empty calls with which the benchmark
//! measures call latency.

use tonic::{Request, Response, Status};

use super::syncs::Syncs;
use crate::wire::{self, probe_server};

/// Serves `bench.v1.Probe`.
pub(crate) struct Probe {
    syncs: Syncs,
}

impl Probe {
    pub(crate) fn new(syncs: Syncs) -> Self {
        Self { syncs }
    }
}

#[tonic::async_trait]
impl probe_server::Probe for Probe {
    async fn echo(&self, _: Request<wire::EchoRequest>) -> Result<Response<wire::EchoReply>, Status> {
        Ok(Response::new(wire::EchoReply {}))
    }

    async fn get_syncs(
        &self,
        _: Request<wire::GetSyncsRequest>,
    ) -> Result<Response<wire::GetSyncsReply>, Status> {
        let syncs = self.syncs.count();
        Ok(Response::new(wire::GetSyncsReply { syncs }))
    }
}
