//! A planted bug: a fault that is reported as injected but does nothing. Only the missing evidence reveals
//! it.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;

use super::{Fault, FaultEffect, NemesisError};
use crate::cluster::Cluster;

pub(super) struct IdleFault {
    fault: Box<dyn Fault>,
}

impl IdleFault {
    pub(super) fn instead_of(fault: Box<dyn Fault>) -> Box<dyn Fault> {
        Box::new(Self { fault })
    }
}

impl Fault for IdleFault {
    fn name(&self) -> &'static str {
        self.fault.name()
    }

    fn unavailable(&self) -> Option<String> {
        self.fault.unavailable()
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        self.fault.draw_duration(random)
    }

    fn begin<'a>(
        &'a mut self,
        _: &'a mut Cluster,
        _: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async { Ok("it began".to_owned()) }.boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        self.fault.end(cluster)
    }
}
