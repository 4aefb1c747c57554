//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use crate::swarm::{Campaign, Report};

#[doc(hidden)]
pub use crate::{
    CapturedDatagram as Captured, DiskAfterCrash as Disk, LinkFault as Trouble, NodeIndex as Place,
    PausedDelivery as Arrivals, PerMille as Share, RequestAnswer as Answer, SubscriberId as Subscriber,
    TrafficCounts as Counts,
};

#[doc(hidden)]
impl Campaign {
    pub fn seed(&self, place: u64) -> Option<u64> {
        self.nth_seed(place)
    }
}

#[doc(hidden)]
impl Report {
    pub fn gaps(&self) -> Vec<&'static str> {
        self.coverage_gaps()
    }
}
