//! `GET /metrics`: figures for Prometheus, in its text format or as OpenMetrics.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use cpu_time::ProcessTime;
use tidings::{DiskHealth, Health, Label, Status, Traffic, UnreachableCause};

use crate::http::problem::Problem;
use crate::http::state::AppState;
use crate::timeline::logger::ChangeCounts;

/// The answer to a scrape.
struct MetricsWriter {
    text: String,
    /// Whether it is OpenMetrics.
    is_openmetrics: bool,
}

/// The kind of a figure.
#[derive(Clone, Copy)]
enum MetricType {
    /// It rises and falls.
    Gauge,
    /// It only grows, and begins anew with the agent.
    Counter,
}

impl MetricsWriter {
    /// Adds a figure: a value for each set of labels.
    fn add_family(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        values: impl IntoIterator<Item = (String, f64)>,
    ) {
        let (word, end) = match kind {
            MetricType::Gauge => ("gauge", ""),
            MetricType::Counter => ("counter", "_total"),
        };
        // The name of a family of counters ends in `_total` in the text format, and not in OpenMetrics.
        let family = if self.is_openmetrics { name.to_owned() } else { format!("{name}{end}") };
        let text = &mut self.text;
        let _ = writeln!(text, "# HELP {family} {help}\n# TYPE {family} {word}");
        for (labels, value) in values {
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            let _ = writeln!(text, "{name}{end}{labels} {value}");
        }
    }

    fn add_gauge(&mut self, name: &str, help: &str, value: f64) {
        self.add_family(name, MetricType::Gauge, help, [(String::new(), value)]);
    }

    fn add_counter(&mut self, name: &str, help: &str, value: f64) {
        self.add_family(name, MetricType::Counter, help, [(String::new(), value)]);
    }
}

/// The reasons for refused datagrams that an operator should look into. They are there from the start, with 0.
/// Otherwise the first refusal would not count as a rise.
const PREDECLARED_DROP_REASONS: [&str; 8] =
    ["checksum", "cluster", "flood", "malformed", "own_name", "too_large", "unbelievable", "version"];

/// A label, with its value as the format wants it.
fn format_label(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[allow(clippy::cast_precision_loss)] // Figures of that size are shown rounded.
fn to_f64(value: u64) -> f64 {
    value as f64
}

/// Answers the route.
pub(super) async fn get_metrics(
    State(desk): State<Arc<AppState>>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Problem> {
    let accept = headers.get_all(header::ACCEPT).iter().filter_map(|accept| accept.to_str().ok());
    let is_open = accept.into_iter().any(|accept| accept.contains("application/openmetrics-text"));
    let mut page = MetricsWriter { text: String::new(), is_openmetrics: is_open };
    let mut status = desk.node.status().await?;
    status.disk = desk.registry.disk_health(status.disk);
    let keys = desk.node.members().await?.iter().map(|member| member.keys as u64).sum();
    add_membership_metrics(&mut page, &status, &desk.event_log.timeline().await.change_counts(), keys);
    add_activity_metrics(&mut page, &status, &desk);
    add_service_metrics(&mut page, desk.registry.instance_healths().await);
    #[cfg(feature = "cassandra")]
    add_cassandra_metrics(&mut page);
    add_process_metrics(&mut page);
    if is_open {
        page.text.push_str("# EOF\n");
    }
    let kind = if is_open {
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    } else {
        "text/plain; version=0.0.4; charset=utf-8"
    };
    Ok(([(header::CONTENT_TYPE, kind)], page.text))
}

fn add_membership_metrics(page: &mut MetricsWriter, status: &Status, tally: &ChangeCounts, keys: u64) {
    let flag = |is_so: bool| f64::from(u8::from(is_so));
    let about = [
        format_label("node", status.name.as_str()),
        format_label("cluster", &status.cluster),
        format_label("version", env!("CARGO_PKG_VERSION")),
    ];
    page.add_family("tidings_info", MetricType::Gauge, "The agent's node.", [(about.join(","), 1.0)]);
    let members = [("live", status.live), ("unreachable", status.unreachable), ("departed", status.departed)];
    page.add_family(
        "tidings_members",
        MetricType::Gauge,
        "Nodes by their state, this one included.",
        members.map(|(state, count)| (format_label("state", state), to_f64(count as u64))),
    );
    page.add_gauge(
        "tidings_members_silent",
        "Suspected nodes: they are live, and answer no node.",
        to_f64(status.silent as u64),
    );
    page.add_gauge("tidings_joined", "Whether the node has joined its cluster.", flag(status.joined));
    page.add_gauge(
        "tidings_converged",
        "Whether the last exchanges found no missing updates.",
        flag(status.converged),
    );
    page.add_gauge(
        "tidings_lag_seconds",
        "For how long the node may lack updates that others have: some seconds are usual.",
        status.lag.as_secs_f64(),
    );
    let reasons = tidings_api::body::unhealthy_reasons(&status.warnings, status.unreachable, &[]).len();
    page.add_gauge(
        "tidings_reasons",
        "How many things are wrong, according to the status.",
        to_f64(reasons as u64),
    );
    page.add_gauge("tidings_keys", "Keys of all nodes.", to_f64(keys));
    let convicted = tally.counts_by_cause("unreachable");
    let times = |cause: UnreachableCause| convicted.get(&cause.to_string()).copied().unwrap_or_default();
    let convicted = [UnreachableCause::Silence, UnreachableCause::Attempts]
        .map(|cause| (format_label("cause", &cause.to_string()), to_f64(times(cause))));
    page.add_family(
        "tidings_convictions",
        MetricType::Counter,
        "Nodes that were declared unreachable.",
        convicted,
    );
    for (name, kind, help) in [
        ("tidings_returns", "returned", "Nodes that were live again after that."),
        ("tidings_departures", "departed", "Nodes that left."),
    ] {
        page.add_counter(name, help, to_f64(tally.counts_by_cause(kind).values().sum()));
    }
}

/// Adds the instances of this node. Each agent has only its own.
fn add_service_metrics(page: &mut MetricsWriter, healths: Vec<(Label, Label, Health)>) {
    let figure = |(service, id, health): (Label, Label, Health)| {
        let labels = [format_label("service", service.as_str()), format_label("id", id.as_str())];
        (labels.join(","), f64::from(u8::from(health == Health::Failing)))
    };
    let help = "Whether an instance of this node fails.";
    page.add_family("tidings_service_failing", MetricType::Gauge, help, healths.into_iter().map(figure));
}

/// Adds the nodes of the Cassandra cluster that the agent observes, if there is one.
#[cfg(feature = "cassandra")]
fn add_cassandra_metrics(page: &mut MetricsWriter) {
    for gauge in crate::cassandra::metrics::current_gauges() {
        let labels = |labels: Vec<(&str, String)>| {
            labels.iter().map(|(name, value)| format_label(name, value)).collect::<Vec<_>>().join(",")
        };
        let values = gauge.samples.into_iter().map(|(all, value)| (labels(all), value));
        page.add_family(gauge.name, MetricType::Gauge, gauge.help, values);
    }
}

fn add_activity_metrics(page: &mut MetricsWriter, status: &Status, desk: &AppState) {
    page.add_counter("tidings_rounds", "Rounds of gossip since the agent started.", to_f64(status.rounds));
    page.add_counter(
        "tidings_repairs",
        "How often missing updates were fetched between the rounds.",
        to_f64(status.repairs),
    );
    type Part = fn(&Traffic) -> u64;
    let parts: [(&str, &str, Part); 4] = [
        ("tidings_datagrams", "Datagrams of gossip.", |traffic| traffic.datagrams),
        ("tidings_datagram_bytes", "Bytes in these datagrams.", |traffic| traffic.datagram_bytes),
        ("tidings_streams", "Streams of gossip, over TCP.", |traffic| traffic.streams),
        ("tidings_stream_bytes", "Bytes in these streams.", |traffic| traffic.stream_bytes),
    ];
    for (name, help, part) in parts {
        let ways = [("sent", &status.sent), ("received", &status.received)];
        let values = ways.map(|(way, traffic)| (format_label("direction", way), to_f64(part(traffic))));
        page.add_family(name, MetricType::Counter, help, values);
    }
    let mut dropped: BTreeMap<_, _> =
        PREDECLARED_DROP_REASONS.into_iter().map(|reason| (reason, 0)).collect();
    dropped.extend(&status.dropped);
    let dropped = dropped.into_iter().map(|(reason, times)| (format_label("reason", reason), to_f64(times)));
    page.add_family(
        "tidings_dropped",
        MetricType::Counter,
        "Datagrams, or parts of them, that were refused.",
        dropped,
    );
    page.add_gauge(
        "tidings_streams_blocked",
        "Addresses to which no TCP connection works: large values arrive in pieces.",
        to_f64(status.blocked_streams.len() as u64),
    );
    let is_failing = matches!(status.disk, DiskHealth::Failing | DiskHealth::Damaged);
    page.add_gauge(
        "tidings_disk_ok",
        "Whether the data directory is well.",
        f64::from(u8::from(!is_failing)),
    );
    let readers = desk.max_readers - desk.reader_permits.available_permits();
    page.add_gauge("tidings_event_readers", "Clients that read /v1/events.", to_f64(readers as u64));
    page.add_gauge("tidings_event_readers_max", "How many there can be.", to_f64(desk.max_readers as u64));
}

/// Adds what the process uses, as far as the system tells.
fn add_process_metrics(page: &mut MetricsWriter) {
    let cpu = ProcessTime::now().as_duration().as_secs_f64();
    page.add_counter("process_cpu_seconds", "Processor time.", cpu);
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    if let Some(pages) = pages {
        let bytes = pages * rustix::param::page_size() as u64;
        page.add_gauge("process_resident_memory_bytes", "Memory.", to_f64(bytes));
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // The folder itself is open while it is read.
        let open = open.count().saturating_sub(1);
        page.add_gauge("process_open_fds", "Open files and connections.", to_f64(open as u64));
    }
    page.add_counter(
        "tidings_log_lines_lost",
        "Lines of the log that nobody read.",
        to_f64(crate::log::dropped_line_count()),
    );
    page.add_gauge(
        "process_max_fds",
        "How many there can be.",
        to_f64(crate::limits::open_file_limit() as u64),
    );
}
