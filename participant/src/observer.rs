//! Polls the values of the gauges, such as the number of branches in doubt.

use std::sync::{Arc, Weak};
use std::time::Duration;

use unanimo_transport::{Clock, Credentials};

use crate::branch::{Branches, BranchesInDoubt};
use crate::lifecycle::Lifecycle;
use crate::metrics::{GaugeValues, Gauges};

/// Refresh interval of the gauges. Collectors scrape every few seconds at most.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the gauges until the participant stops.
pub(crate) async fn observe(
    gauges: Gauges,
    credentials: Option<Credentials>,
    branches: Weak<Branches>,
    in_doubt: Arc<BranchesInDoubt>,
    lifecycle: Arc<Lifecycle>,
    clock: Arc<dyn Clock>,
) {
    loop {
        let registered = lifecycle.is_registered();
        let counts = |branches: Arc<Branches>| (branches.in_flight(), branches.stuck_count());
        let (in_flight, stuck) = branches.upgrade().map_or((0, 0), counts);
        let (in_doubt, oldest) = in_doubt.count_and_oldest();
        let levels = GaugeValues {
            in_doubt,
            oldest: oldest.map(|since| clock.now().since(since)),
            stuck,
            in_flight,
            registered,
        };
        gauges.set(levels);
        gauges.set_certificate(credentials.as_ref());
        // All are cancel-safe.
        tokio::select! {
            _ = lifecycle.stopped() => return gauges.set(GaugeValues { registered: false, ..levels }),
            () = lifecycle.registered(), if !registered => {}
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
        }
    }
}
