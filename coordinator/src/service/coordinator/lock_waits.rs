//! Answers participants whose operations wait for locks.

use tonic::{Request, Response};
use unanimo_core::ParticipantId;
use unanimo_core::access::Call;
use unanimo_core::deadlock::{LockWait, MAX_WAITS};
use unanimo_proto::{ErrorReason, MalformedMessage, check_cluster, refusal, v1};

use super::CoordinatorService;
use crate::service::access::check_participants;
use crate::service::{GrpcResult, LeaderClient};

impl CoordinatorService {
    pub(super) async fn answer_waits(
        &self,
        request: Request<v1::ReportWaitsRequest>,
    ) -> GrpcResult<v1::ReportWaitsReply> {
        let report = request.get_ref();
        check_cluster(&self.cluster, &report.cluster)?;
        let participant = ParticipantId::new(&report.participant).map_err(MalformedMessage::from)?;
        check_participants(Call::ReportWaits, request.extensions(), [&participant])?;
        let found = report.waits.len();
        if found > MAX_WAITS {
            let message = format!("{found} waits in one report, but the limit is {MAX_WAITS}");
            return Err(refusal(ErrorReason::Malformed, message));
        }
        let waits = report
            .waits
            .iter()
            .map(LockWait::try_from)
            .collect::<Result<_, _>>()?;
        if !self.driver.is_ready() {
            let report = async |mut leader: LeaderClient, request| leader.report_waits(request).await;
            return self.forwarder.forward(request, report).await;
        }
        let victims = self.driver.report_waits((participant, report.process), waits);
        Ok(Response::new(v1::ReportWaitsReply {
            cluster: self.cluster.as_str().into(),
            victims: victims.into_iter().map(Into::into).collect(),
        }))
    }
}
