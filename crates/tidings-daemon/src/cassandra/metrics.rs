//! Prometheus gauges for the Cassandra cluster that the agent observes.
//!
//! The `service_registration` module stores the latest values in a global variable, and the agent's metrics
//! endpoint reads them from there.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tidings_cassandra::{Observer, SILENCE_TIMEOUT, value};

use crate::cassandra::format_node_address;

/// One sample of a gauge: its labels as name-value pairs, and its value.
type GaugeSample = (Vec<(&'static str, String)>, f64);

/// A Prometheus gauge with its current samples.
#[derive(Debug, Clone)]
pub(crate) struct Gauge {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) samples: Vec<GaugeSample>,
}

/// The most recently published gauges. A global is enough, because an agent observes at most one cluster.
static CURRENT_GAUGES: Mutex<Vec<Gauge>> = Mutex::new(Vec::new());

/// Returns the latest gauges of the observed Cassandra cluster, or none if the agent observes no cluster.
pub(crate) fn current_gauges() -> Vec<Gauge> {
    CURRENT_GAUGES.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(super) fn publish_gauges(gauges: Vec<Gauge>) {
    *CURRENT_GAUGES.lock().unwrap_or_else(PoisonError::into_inner) = gauges;
}

/// The name and the help text of each gauge.
pub const GAUGE_DESCRIPTIONS: [(&str, &str); 5] = [
    ("tidings_cassandra_connected", "1 if at least one Cassandra node replies to this agent, otherwise 0."),
    (
        "tidings_cassandra_up",
        "1 if the Cassandra node is up, 0 if it is down. The labels are node, datacenter, rack and status.",
    ),
    (
        "tidings_cassandra_heartbeat_age_seconds",
        "Seconds since this agent last saw a sign of life, such as a new heartbeat, from the Cassandra node.",
    ),
    (
        "tidings_cassandra_behind",
        "Number of other Cassandra nodes for which this Cassandra node holds outdated gossip state.",
    ),
    (
        "tidings_cassandra_schema_versions",
        "Number of distinct schema versions among the Cassandra nodes that are up. Normally 1.",
    ),
];

pub(super) fn connected_gauge(is_connected: bool) -> Gauge {
    let [(name, help), ..] = GAUGE_DESCRIPTIONS;
    Gauge { name, help, samples: vec![(Vec::new(), f64::from(is_connected))] }
}

/// Computes the Prometheus gauges of the observed Cassandra cluster. A value that is unknown has no sample,
/// so that it cannot be mistaken for "down" or "healthy".
pub(super) fn collect_gauges(observer: &Observer, now: Duration) -> Vec<Gauge> {
    let mut up_samples = Vec::new();
    let mut heartbeat_age_samples = Vec::new();
    let mut lag_samples = Vec::new();
    let mut schemas = BTreeSet::new();
    for (node, member) in observer.members().iter().filter(|(_, member)| member.is_in_ring()) {
        let node_label = ("node", format_node_address(node));
        if let Some(last_contact_at) = member.last_contact_at() {
            heartbeat_age_samples
                .push((vec![node_label.clone()], now.saturating_sub(last_contact_at).as_secs_f64()));
        }
        let Some(is_up) = member.is_up(now, SILENCE_TIMEOUT) else { continue };
        lag_samples.push((vec![node_label.clone()], count_as_f64(member.replica_lags().len())));
        let labels = vec![
            node_label,
            ("datacenter", member.value(value::DC).unwrap_or_default()),
            ("rack", member.value(value::RACK).unwrap_or_default()),
            ("status", member.status().to_string()),
        ];
        up_samples.push((labels, f64::from(is_up)));
        if is_up {
            schemas.extend(member.value(value::SCHEMA));
        }
    }
    let schema_versions = observer.is_connected().then(|| (Vec::new(), count_as_f64(schemas.len())));
    let [_, up, heartbeat_age, behind, schema_count] = GAUGE_DESCRIPTIONS;
    let gauge = |(name, help), samples| Gauge { name, help, samples };
    vec![
        connected_gauge(observer.is_connected()),
        gauge(up, up_samples),
        gauge(heartbeat_age, heartbeat_age_samples),
        gauge(behind, lag_samples),
        gauge(schema_count, schema_versions.into_iter().collect()),
    ]
}

fn count_as_f64(number: usize) -> f64 {
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use tidings_cassandra::DISCONNECT_AFTER;

    use super::*;
    use crate::cassandra::mock_node;

    fn gauge_values(observer: &Observer, now: Duration, name: &str) -> Vec<f64> {
        let gauge =
            collect_gauges(observer, now).into_iter().find(|gauge| gauge.name == name).expect("a metric");
        gauge.samples.into_iter().map(|(_, value)| value).collect()
    }

    #[test]
    fn a_disconnected_observer_reports_nodes_as_neither_up_nor_down() {
        let mut observer = mock_node::observer_with_states(vec![(
            ([10, 0, 0, 1], 7000).into(),
            mock_node::running_node_state("a"),
        )]);
        assert_eq!(gauge_values(&observer, Duration::ZERO, "tidings_cassandra_connected"), [1.0]);
        assert_eq!(gauge_values(&observer, Duration::ZERO, "tidings_cassandra_up"), [1.0]);

        observer.handle_timeout(DISCONNECT_AFTER);
        assert_eq!(gauge_values(&observer, SILENCE_TIMEOUT, "tidings_cassandra_connected"), [0.0]);
        assert!(gauge_values(&observer, SILENCE_TIMEOUT, "tidings_cassandra_up").is_empty());
        assert!(gauge_values(&observer, SILENCE_TIMEOUT, "tidings_cassandra_schema_versions").is_empty());
        assert_eq!(
            gauge_values(&observer, SILENCE_TIMEOUT, "tidings_cassandra_heartbeat_age_seconds"),
            [18.0]
        );
    }
}
