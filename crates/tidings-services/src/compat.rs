//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tidings_core::{Member, Moment, NodeName, UnresponsiveNodes, Value};

use crate::limit::Ledger;
use crate::limit::Quota;
#[doc(hidden)]
pub use crate::spread_model as wave;
use crate::spread_model::SpreadEstimate;
use crate::spread_model::SpreadModel;
use crate::{
    Assignment, BoundedLoadRing, ClientKind, Directory, Instance, Label, Load, LookupError, NodeDescription,
    Picker, Registration, Ring, RingMemberSpec, TrafficShare, ZoneAwarePicker, ZonePreference,
};

#[doc(hidden)]
pub use crate::{
    Assignment as Taken, BalancingStrategy as By, BoundedLoadRing as Bounded, ClientKind as Asker,
    LookupError as Unnamed, NodeDescription as About, ParseStrategyError as UnknownBy,
    RingMemberSpec as Share, TrafficShare as Portion, ZoneAwarePicker as Chooser, ZonePreference as Within,
    clear_drained as returned, collect_instances as instances, mark_drained as drained,
};

#[doc(hidden)]
impl NodeDescription {
    pub fn value(&self) -> Value {
        self.to_value()
    }

    pub fn read(value: &Value) -> Self {
        Self::from_value(value)
    }
}

#[doc(hidden)]
impl<M> BoundedLoadRing<M> {
    pub fn take(&mut self, key: impl AsRef<[u8]>) -> Option<Assignment> {
        self.assign(key)
    }

    pub fn hear(&mut self, load: impl Fn(&M) -> Option<Load>) {
        self.update_loads(load);
    }

    pub fn done(&mut self, taken: Assignment) {
        self.release(taken);
    }
}

#[doc(hidden)]
impl ZoneAwarePicker {
    pub fn done(&mut self, instance: &Instance) {
        self.release(instance);
    }
}

#[doc(hidden)]
impl Directory {
    pub fn zone_of<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        self.instance_zone(instance)
    }

    pub fn is_within(&self, instance: &Instance, within: &ZonePreference) -> bool {
        self.matches_zone(instance, within)
    }

    pub fn named(
        &self,
        to: ClientKind,
        service: Option<&Label>,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, LookupError> {
        self.lookup(to, service, fits)
    }

    pub fn portions(
        &self,
        service: &Label,
        within: &ZonePreference,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<TrafficShare<'_>>, LookupError> {
        self.traffic_shares(service, within, fits)
    }
}

#[doc(hidden)]
impl Instance {
    pub fn is_same(&self, other: &Self) -> bool {
        self.has_same_identity(other)
    }

    pub fn is_like(&self, other: &Self) -> bool {
        self.eq_ignoring_load(other)
    }
}

#[doc(hidden)]
impl Ledger {
    pub fn value(&self) -> Value {
        self.to_value()
    }

    pub fn read(value: &Value) -> Option<Self> {
        Self::from_value(value)
    }
}

#[doc(hidden)]
impl Quota {
    pub fn take(&mut self, n: u32, now: Moment) -> Result<(), Duration> {
        self.try_acquire(n, now)
    }

    pub fn take_again(&mut self, n: u32, now: Moment) -> Result<(), Duration> {
        self.retry_acquire(n, now)
    }
}

#[doc(hidden)]
impl<'a> TrafficShare<'a> {
    pub fn draw(portions: &[Self], random: u64) -> Option<&Self> {
        Self::choose_weighted(portions, random)
    }
}

#[doc(hidden)]
impl Picker {
    pub fn done(&mut self, instance: &Instance) {
        self.release(instance);
    }
}

#[doc(hidden)]
impl Registration {
    pub const MOST_TAGS: usize = Self::MAX_TAGS;

    pub fn at(self, address: impl Into<IpAddr>) -> Self {
        self.with_address(address)
    }

    pub fn tagged(self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.with_tag(key, value)
    }

    pub fn weighing(self, weight: u16) -> Self {
        self.with_weight(weight)
    }

    pub fn within(self, zone: impl Into<String>) -> Self {
        self.with_zone(zone)
    }

    pub fn labels(key: &str) -> Option<(Label, Label)> {
        Self::parse_key(key)
    }

    pub fn value(&self) -> Value {
        self.to_value()
    }

    pub fn read(value: &Value) -> Option<Self> {
        Self::from_value(value)
    }
}

#[doc(hidden)]
impl RingMemberSpec {
    pub fn named(name: &str) -> Self {
        Self::from_name(name)
    }

    pub fn weighing(self, weight: u16) -> Self {
        self.with_weight(weight)
    }

    pub fn within(self, zone: impl Into<String>) -> Self {
        self.with_zone(zone)
    }
}

#[doc(hidden)]
impl Ring<NodeName> {
    pub fn of_nodes(
        members: &[Member],
        about: &BTreeMap<NodeName, NodeDescription>,
        silence: &UnresponsiveNodes,
    ) -> Self {
        Self::from_nodes(members, about, silence)
    }
}

#[doc(hidden)]
impl Ring<Instance> {
    pub fn of_instances<'a>(instances: impl IntoIterator<Item = &'a Instance>) -> Self {
        Self::from_instances(instances)
    }
}

#[doc(hidden)]
impl SpreadModel {
    pub fn expected(&self, seed: u64) -> Vec<SpreadEstimate> {
        self.estimate(seed)
    }
}
