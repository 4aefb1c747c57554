//! Handles `GET /metrics`, which exports the agent's metrics in the Prometheus text format or as OpenMetrics.
//!
//! The text is built from the node's status on each scrape; there is no metrics registry.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use cpu_time::ProcessTime;
use tidings::diagnostics::{DiskHealth, Status, Traffic};
use tidings::internal::{state_size_and_limits, status_without_digest};
use tidings::membership::UnreachableCause;
use tidings::services::{Health, Label};
use tidings::shared::SharedStatus;
use tidings_core::StateSize;

use crate::http::problem_details::Problem;
use crate::http::state::AppState;
use crate::timeline::node_change_logger::NodeChangeCounts;

/// Builds the text of the response to a Prometheus scrape.
struct MetricsWriter {
    text: String,
    /// Whether the format is OpenMetrics rather than the Prometheus text format.
    is_openmetrics: bool,
}

/// The Prometheus type of a metric.
#[derive(Clone, Copy)]
enum MetricType {
    /// A value that can rise and fall.
    Gauge,
    /// A value that only grows, and is reset when the agent restarts.
    Counter,
}

impl MetricsWriter {
    /// Appends a metric family. Each sample consists of its formatted labels and its value.
    fn add_family(
        &mut self,
        name: &str,
        metric_type: MetricType,
        help: &str,
        samples: impl IntoIterator<Item = (String, f64)>,
    ) {
        let (type_name, suffix) = match metric_type {
            MetricType::Gauge => ("gauge", ""),
            MetricType::Counter => ("counter", "_total"),
        };
        // The name of a family of counters ends in `_total` in the text format, and not in OpenMetrics.
        let family_name = if self.is_openmetrics { name.to_owned() } else { format!("{name}{suffix}") };
        let text = &mut self.text;
        let _ = writeln!(text, "# HELP {family_name} {help}\n# TYPE {family_name} {type_name}");
        for (labels, value) in samples {
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            let _ = writeln!(text, "{name}{suffix}{labels} {value}");
        }
    }

    fn add_gauge(&mut self, name: &str, help: &str, value: f64) {
        self.add_family(name, MetricType::Gauge, help, [(String::new(), value)]);
    }

    fn add_counter(&mut self, name: &str, help: &str, value: f64) {
        self.add_family(name, MetricType::Counter, help, [(String::new(), value)]);
    }
}

/// The reasons for dropping a datagram that an operator should investigate. The counter for each reason is
/// exported from the start with the value 0. Otherwise Prometheus would not see the first drop as an
/// increase.
const NOTABLE_DATAGRAM_DROP_REASONS: [&str; 8] =
    ["checksum", "cluster", "flood", "malformed", "own_name", "too_large", "unbelievable", "version"];

/// Formats a label as `name="value"`, escaping the value.
fn format_label(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[allow(clippy::cast_precision_loss)] // Values that are large enough to lose precision may be rounded.
fn to_f64(value: u64) -> f64 {
    value as f64
}

/// Handles `GET /metrics`, choosing the format by the `Accept` header.
pub(crate) async fn get_metrics(
    State(state): State<Arc<AppState>>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Problem> {
    let accept_values =
        headers.get_all(header::ACCEPT).iter().filter_map(|accept_values| accept_values.to_str().ok());
    let is_openmetrics =
        accept_values.into_iter().any(|accept| accept.contains("application/openmetrics-text"));
    let mut writer = MetricsWriter { text: String::new(), is_openmetrics };
    let mut status = status_without_digest(&state.node).await?;
    status.disk = state.registry.disk_health(status.disk);
    let key_count = state.node.members().await?.iter().map(|member| member.keys as u64).sum();
    add_membership_metrics(
        &mut writer,
        &status,
        &state.event_log.timeline().await.change_counts(),
        key_count,
    );
    add_activity_metrics(&mut writer, &status, &state);
    add_state_size_metrics(&mut writer, state_size_and_limits(&state.node).await?);
    add_shared_key_metrics(&mut writer, &state.node.shared()?.status().await?);
    add_service_metrics(&mut writer, state.registry.list_instance_health().await);
    #[cfg(feature = "cassandra")]
    add_cassandra_metrics(&mut writer);
    add_process_metrics(&mut writer);
    if is_openmetrics {
        writer.text.push_str("# EOF\n");
    }
    let content_type = if is_openmetrics {
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    } else {
        "text/plain; version=0.0.4; charset=utf-8"
    };
    Ok(([(header::CONTENT_TYPE, content_type)], writer.text))
}

fn add_shared_key_metrics(writer: &mut MetricsWriter, status: &SharedStatus) {
    let gauges = [
        (
            "ready",
            "1 if this node has the cluster's shared keys, otherwise 0.",
            status.not_ready.is_none().into(),
        ),
        ("missing_copies", "How many more nodes should have the shared keys.", status.missing_copies),
        (
            "unconfirmed_writes",
            "This node's shared writes that are not confirmed.",
            status.unconfirmed_writes,
        ),
        ("keys", "Shared keys that exist.", status.size.keys),
        ("keys_max", "The limit on the number of shared keys.", status.limit.keys),
        ("names", "Names that the shared keys have ever had.", status.names),
        ("names_max", "The limit on those names.", status.max_names),
        ("bytes", "The size of the shared keys.", status.size.bytes),
        ("bytes_max", "The limit on the size of the shared keys.", status.limit.bytes),
    ];
    for (name, help, value) in gauges {
        writer.add_gauge(&format!("tidings_shared_{name}"), help, to_f64(value as u64));
    }
}

fn add_membership_metrics(
    writer: &mut MetricsWriter,
    status: &Status,
    change_counts: &NodeChangeCounts,
    key_count: u64,
) {
    let bool_to_f64 = |flag: bool| f64::from(u8::from(flag));
    let info_labels = [
        format_label("node", status.name.as_str()),
        format_label("cluster", &status.cluster),
        format_label("version", env!("CARGO_PKG_VERSION")),
    ];
    writer.add_family(
        "tidings_info",
        MetricType::Gauge,
        "Always 1. The labels give the node name, the cluster name and the Tidings version.",
        [(info_labels.join(","), 1.0)],
    );
    let members = [("live", status.live), ("unreachable", status.unreachable), ("departed", status.departed)];
    writer.add_family(
        "tidings_members",
        MetricType::Gauge,
        "Number of nodes in each state as seen by this agent, including its own node.",
        members.map(|(state, count)| (format_label("state", state), to_f64(count as u64))),
    );
    writer.add_gauge(
        "tidings_members_silent",
        "Number of suspected nodes, which have stopped replying but still count as live.",
        to_f64(status.silent as u64),
    );
    writer.add_gauge(
        "tidings_joined",
        "1 if this node has joined its cluster, otherwise 0.",
        bool_to_f64(status.joined),
    );
    writer.add_gauge(
        "tidings_converged",
        "1 if the latest gossip exchanges found no updates that this node is missing, otherwise 0.",
        bool_to_f64(status.converged),
    );
    writer.add_gauge(
        "tidings_lag_seconds",
        "Seconds for which this node may have been missing updates that other nodes have. A few \
         seconds is normal.",
        status.lag.as_secs_f64(),
    );
    let reason_count =
        tidings_api::bodies::unhealthy_reasons(&status.warnings, status.unreachable, &[]).len();
    writer.add_gauge(
        "tidings_reasons",
        "Number of problems that `tidings status` reports for this node.",
        to_f64(reason_count as u64),
    );
    writer.add_gauge(
        "tidings_keys",
        "Number of keys that this agent knows of, across all nodes.",
        to_f64(key_count),
    );
    let unreachable_counts = change_counts.counts_by_cause("unreachable");
    let count_for_cause =
        |cause: UnreachableCause| unreachable_counts.get(&cause.to_string()).copied().unwrap_or_default();
    let conviction_samples = [UnreachableCause::Silence, UnreachableCause::Attempts]
        .map(|cause| (format_label("cause", &cause.to_string()), to_f64(count_for_cause(cause))));
    writer.add_family(
        "tidings_convictions",
        MetricType::Counter,
        "Number of times this agent declared a node unreachable, by cause.",
        conviction_samples,
    );
    for (name, change_kind, help) in [
        ("tidings_returns", "returned", "Number of times an unreachable node became live again."),
        (
            "tidings_departures",
            "departed",
            "Number of times a node departed, that is, left the cluster gracefully.",
        ),
    ] {
        writer.add_counter(name, help, to_f64(change_counts.counts_by_cause(change_kind).values().sum()));
    }
}

fn add_state_size_metrics(writer: &mut MetricsWriter, (size, limits): (StateSize, StateSize)) {
    for (name, help, value) in [
        ("tidings_own_keys", "Number of this node's keys that count against max_keys.", size.keys),
        ("tidings_own_keys_max", "The setting max_keys: how many keys this node may have.", limits.keys),
        (
            "tidings_own_bytes",
            "Size of this node's keys and values that count against max_bytes.",
            size.bytes,
        ),
        ("tidings_own_bytes_max", "The setting max_bytes: how large this node's state may be.", limits.bytes),
    ] {
        writer.add_gauge(name, help, to_f64(value as u64));
    }
}

/// Adds the health of this node's service instances. Each agent exports only the instances of its own node.
fn add_service_metrics(writer: &mut MetricsWriter, healths: Vec<(Label, Label, Health)>) {
    let to_sample = |(service, id, health): (Label, Label, Health)| {
        let labels = [format_label("service", service.as_str()), format_label("id", id.as_str())];
        (labels.join(","), f64::from(u8::from(health == Health::Failing)))
    };
    let help = "1 if the service instance registered on this node is failing, otherwise 0.";
    writer.add_family("tidings_service_failing", MetricType::Gauge, help, healths.into_iter().map(to_sample));
}

/// Adds the gauges of the observed Cassandra cluster. Adds nothing if the agent does not observe Cassandra.
#[cfg(feature = "cassandra")]
fn add_cassandra_metrics(writer: &mut MetricsWriter) {
    for gauge in crate::cassandra::metrics::current_gauges() {
        let format_labels = |labels: Vec<(&str, String)>| {
            labels.iter().map(|(name, value)| format_label(name, value)).collect::<Vec<_>>().join(",")
        };
        let samples = gauge.samples.into_iter().map(|(labels, value)| (format_labels(labels), value));
        writer.add_family(gauge.name, MetricType::Gauge, gauge.help, samples);
    }
}

fn add_activity_metrics(writer: &mut MetricsWriter, status: &Status, state: &AppState) {
    writer.add_counter(
        "tidings_rounds",
        "Number of gossip rounds (periodic exchanges with other nodes) since the agent started.",
        to_f64(status.rounds),
    );
    writer.add_counter(
        "tidings_repairs",
        "Number of times this node fetched missing updates without waiting for its next periodic \
         gossip exchange.",
        to_f64(status.repairs),
    );
    type TrafficCounterGetter = fn(&Traffic) -> u64;
    let traffic_metrics: [(&str, &str, TrafficCounterGetter); 4] = [
        ("tidings_datagrams", "Number of UDP gossip datagrams, sent or received.", |traffic| {
            traffic.datagrams
        }),
        ("tidings_datagram_bytes", "Bytes of gossip in UDP datagrams, sent or received.", |traffic| {
            traffic.datagram_bytes
        }),
        ("tidings_streams", "Number of TCP gossip streams, sent or received.", |traffic| traffic.streams),
        ("tidings_stream_bytes", "Bytes of gossip in TCP streams, sent or received.", |traffic| {
            traffic.stream_bytes
        }),
    ];
    for (name, help, read_field) in traffic_metrics {
        let traffic_by_direction = [("sent", &status.sent), ("received", &status.received)];
        let samples = traffic_by_direction
            .map(|(direction, traffic)| (format_label("direction", direction), to_f64(read_field(traffic))));
        writer.add_family(name, MetricType::Counter, help, samples);
    }
    let mut dropped: BTreeMap<_, _> =
        NOTABLE_DATAGRAM_DROP_REASONS.into_iter().map(|reason| (reason, 0)).collect();
    dropped.extend(&status.dropped);
    let dropped = dropped.into_iter().map(|(reason, count)| (format_label("reason", reason), to_f64(count)));
    writer.add_family(
        "tidings_dropped",
        MetricType::Counter,
        "Number of incoming gossip datagrams, or parts of datagrams, that were rejected, by reason.",
        dropped,
    );
    writer.add_gauge(
        "tidings_streams_blocked",
        "Number of gossip addresses that this node cannot connect to over TCP. Large values from \
         these addresses arrive in pieces over UDP.",
        to_f64(status.blocked_streams.len() as u64),
    );
    let is_failing = matches!(status.disk, DiskHealth::Failing | DiskHealth::Damaged);
    writer.add_gauge(
        "tidings_disk_ok",
        "0 if the data directory is failing or damaged, otherwise 1.",
        f64::from(u8::from(!is_failing)),
    );
    writer.add_counter(
        "tidings_messages_refused",
        "Number of messages that this agent refused because its space for them was full. See the setting \
         topic_overflow.",
        to_f64(state.publish_refusals.count()),
    );
    let active_reader_count = state.max_watchers - state.watcher_permits.available_permits();
    writer.add_gauge(
        "tidings_event_readers",
        "Number of open event streams, topic subscriptions and blocking queries.",
        to_f64(active_reader_count as u64),
    );
    writer.add_gauge(
        "tidings_event_readers_max",
        "Maximum number of event streams, topic subscriptions and blocking queries that can be open at once.",
        to_f64(state.max_watchers as u64),
    );
}

/// Adds the process's use of CPU, memory and file descriptors, as far as the operating system reports it.
fn add_process_metrics(writer: &mut MetricsWriter) {
    let cpu_seconds = ProcessTime::now().as_duration().as_secs_f64();
    writer.add_counter("process_cpu_seconds", "CPU time used by the agent process, in seconds.", cpu_seconds);
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let resident_pages =
        statm.split(' ').nth(1).and_then(|resident_pages| resident_pages.parse::<u64>().ok());
    if let Some(resident_pages) = resident_pages {
        let bytes = resident_pages * rustix::param::page_size() as u64;
        writer.add_gauge(
            "process_resident_memory_bytes",
            "Resident memory of the agent process, in bytes.",
            to_f64(bytes),
        );
    }
    if let Ok(fd_entries) = fs::read_dir("/proc/self/fd") {
        // Reading the directory uses one descriptor, which is not counted.
        let open_fds = fd_entries.count().saturating_sub(1);
        writer.add_gauge(
            "process_open_fds",
            "Number of open file descriptors, including sockets.",
            to_f64(open_fds as u64),
        );
    }
    writer.add_counter(
        "tidings_log_lines_lost",
        "Number of log lines dropped because stderr was not read fast enough.",
        to_f64(crate::log::dropped_line_count()),
    );
    writer.add_gauge(
        "process_max_fds",
        "Maximum number of open file descriptors.",
        to_f64(crate::limits::open_file_limit() as u64),
    );
}
