//! The names and paths of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::ClusterViews;
use crate::membership::{ForgottenNode, LiveNodesWatcher, NodeDescription, UnresponsiveNodes};
use crate::rate_limit::RateLimit;
use crate::services::{BalancingStrategy, LookupError, ZonePreference};
use crate::testing::NetworkFaults;
use crate::{Builder, Error, Key, Lifetime, Node, NodeName, NodeState, Snapshot, Value, Version};

#[doc(hidden)]
pub use crate::config::{
    ConfigError, Mode, ParseModeError as UnknownMode, RumorSpread as Mongering, RumorSpread,
    RumorSpreadError as MongeringError, RumorSpreadError, RumorStopRule as Stop,
    parse_address as read_address,
};
#[cfg(feature = "encryption")]
#[doc(hidden)]
pub use crate::config::{fingerprints, random_key};
#[doc(hidden)]
pub use crate::diagnostics::{
    AddressDiagnosis, ArrivalPath as Way, BlockedStream, ClockDifference, ClusterViews as Views, Contact,
    Counters, Diagnosis, DiskHealth, Encryption, Exchange, NodeView as View, SeedContact, SeedDiagnosis,
    Status, StreamDiagnosis, StreamEnd, Trace, TraceArrival as Arrival, Traffic, UnknownEncryption,
};
#[doc(hidden)]
pub use crate::membership::{
    ForgottenNode as Forgotten, Heartbeat, LiveNode, LiveNodes, LiveNodesWatcher as Live,
    NodeDescription as About, NodeId, PhiBreakdown as Suspected, RemoveError, RemovedNode as Removed,
    UnreachableCause as Cause, UnresponsiveNodes as Silence,
};
#[doc(hidden)]
pub use crate::rate_limit::{InvalidLimit, RateLimit as Limit};
#[doc(hidden)]
pub use crate::requests::{
    ABSENT_REVISION as NOTHING, IncomingRequest as Question, Request, RequestError, RequestId,
    RequestOutcome as Outcome,
};
#[doc(hidden)]
pub use crate::routing::{Assignment as Taken, BoundedLoadRing as Bounded, Ring, RingMemberSpec as Share};
#[doc(hidden)]
pub use crate::services::{
    Balancer, BalancingStrategy as By, ClientKind as Asker, Directory, DrainReport as Drained, Health,
    Instance, InvalidRegistration, Label, LabelError, LiveService, Load, LookupError as Unnamed,
    ParseStrategyError as UnknownBy, PickedInstance as Picked, Registration, Services,
    TrafficShare as Portion, ZonePreference as Within,
};
#[doc(hidden)]
pub use crate::testing::{Network, NetworkFaults as Trouble, PauseGuard as Paused};
#[doc(hidden)]
pub use crate::topics::{
    Answer, Answers, Delivery, Gap, Publication, PublishError, PublisherSummary as Published, Query,
    Subscription, Topic, TopicError, WallClock,
};
#[doc(hidden)]
pub use crate::transport::{ByteStream, Transport};
#[doc(hidden)]
pub use crate::{KeyRecord as Found, MemberState as Standing, Revision as Stamp, VersionedValue as Shown};

#[doc(hidden)]
impl Node {
    pub async fn balancer_among(
        &self,
        service: &str,
        by: BalancingStrategy,
        fits: impl Fn(&Instance) -> bool + Send + Sync + 'static,
    ) -> Result<Balancer, Error> {
        self.balancer_with_filter(service, by, fits).await
    }

    pub async fn demand_encryption(&self, demands: bool) -> Result<(), Error> {
        self.require_encryption(demands).await
    }

    pub async fn keys_settled(&self, wait: Duration) -> Result<(), Error> {
        self.wait_for_key_sync(wait).await
    }

    pub async fn limit(&self, name: &str, per_second: f64) -> Result<RateLimit, Error> {
        self.rate_limit(name, per_second).await
    }

    pub async fn set_for<K: AsRef<str>, V: Into<Value>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Version, Error> {
        self.set_with_lifetime(pairs, lifetime).await
    }

    pub async fn live(&self) -> Result<LiveNodesWatcher, Error> {
        self.live_nodes().await
    }

    pub async fn silent(&self) -> Result<UnresponsiveNodes, Error> {
        self.unresponsive_nodes().await
    }

    pub async fn forgotten(&self) -> Result<Vec<ForgottenNode>, Error> {
        self.forgotten_nodes().await
    }

    pub async fn returned_through(&self, name: &str) -> Result<Option<NodeName>, Error> {
        self.recovery_reporter(name).await
    }

    pub async fn state_under(&self, name: &str, prefix: &str) -> Result<Option<NodeState>, Error> {
        self.state_with_prefix(name, prefix).await
    }

    pub async fn snapshot_under(&self, prefix: &str) -> Result<Snapshot, Error> {
        self.snapshot_with_prefix(prefix).await
    }

    pub async fn warn(&self, subject: impl Into<String>, warnings: Vec<String>) -> Result<(), Error> {
        self.set_warnings(subject, warnings).await
    }

    pub async fn trouble(&self, trouble: &NetworkFaults) -> Result<(), Error> {
        self.inject_faults(trouble).await
    }

    pub async fn position(&self) -> Result<u64, Error> {
        self.event_position().await
    }

    pub async fn resume(
        &self,
        topic: impl AsRef<str>,
        position: impl Into<Vec<u8>>,
    ) -> Result<Subscription, Error> {
        self.resume_subscription(topic, position).await
    }

    pub async fn views(&self, wait: Duration) -> Result<ClusterViews, Error> {
        self.query_views(wait).await
    }

    pub async fn answer(&self, id: &str, answer: impl Into<Value>) -> Result<bool, Error> {
        self.answer_query(id, answer).await
    }

    pub fn conflict(&self) -> Option<Error> {
        self.name_conflict_error()
    }

    pub async fn about(&self) -> Result<BTreeMap<NodeName, NodeDescription>, Error> {
        self.descriptions().await
    }
}

#[doc(hidden)]
impl Balancer {
    pub fn within(self, zones: ZonePreference) -> Self {
        self.with_zone_preference(zones)
    }
}

#[doc(hidden)]
impl Builder {
    pub fn limits(self, keys: usize, bytes: usize) -> Self {
        self.state_limits(keys, bytes)
    }

    pub fn api(self, api: impl Into<SocketAddr>) -> Self {
        self.api_address(api)
    }

    #[cfg(feature = "encryption")]
    pub fn keys(self, file: impl Into<std::path::PathBuf>) -> Self {
        self.key_file(file)
    }

    pub fn loss(self, share: f64) -> Self {
        self.packet_loss(share)
    }

    pub fn set_for<K: AsRef<str>, V: Into<Value>>(
        self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Self {
        self.set_with_lifetime(keys, lifetime)
    }

    pub fn service(self, service: &str, id: &str, registration: Registration) -> Result<Self, Error> {
        self.try_register(service, id, registration)
    }

    pub fn with<K: AsRef<str>, V: Into<Value>>(
        self,
        keys: impl IntoIterator<Item = (K, V)>,
        lifetime: Lifetime,
    ) -> Result<Self, Error> {
        self.try_set_with_lifetime(keys, lifetime)
    }
}

#[doc(hidden)]
impl ClockDifference {
    pub const MOST: Duration = Self::MAX_TOLERATED;

    pub fn apart(&self) -> Duration {
        self.magnitude()
    }
}

#[doc(hidden)]
impl Error {
    pub fn fix(&self) -> Option<String> {
        self.suggested_fix()
    }

    pub fn wait(&self) -> Option<Duration> {
        self.retry_after()
    }
}

#[doc(hidden)]
impl RateLimit {
    pub fn take(&self, n: u32) -> Result<(), Duration> {
        self.try_acquire(n)
    }

    pub async fn take_within(&self, n: u32, time: Duration) -> Result<(), Duration> {
        self.acquire_timeout(n, time).await
    }

    pub fn keeping(self, time: Duration) -> Self {
        self.with_unreachable_share_ttl(time)
    }
}

#[doc(hidden)]
impl LiveNode {
    pub fn under(&self, prefix: &str) -> impl Iterator<Item = (&Key, &Value)> {
        self.keys_with_prefix(prefix)
    }
}

#[doc(hidden)]
impl LiveService {
    pub fn known(&self) -> Result<Arc<[Instance]>, LookupError> {
        self.try_instances()
    }
}
