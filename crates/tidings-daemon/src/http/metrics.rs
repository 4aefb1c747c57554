//! `GET /metrics`: figures for Prometheus, in its text format or as OpenMetrics.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use cpu_time::ProcessTime;
use tidings::{Cause, DiskHealth, Health, Label, Status, Traffic};

use crate::http::problem::Problem;
use crate::http::state::Desk;
use crate::timeline::chronicle::Tally;

/// The answer to a scrape.
struct Page {
    text: String,
    /// Whether it is OpenMetrics.
    is_open: bool,
}

/// The kind of a figure.
#[derive(Clone, Copy)]
enum Kind {
    /// It rises and falls.
    Gauge,
    /// It only grows, and begins anew with the agent.
    Counter,
}

impl Page {
    /// Adds a figure: a value for each set of labels.
    fn add(&mut self, name: &str, kind: Kind, help: &str, values: impl IntoIterator<Item = (String, f64)>) {
        let (word, end) = match kind {
            Kind::Gauge => ("gauge", ""),
            Kind::Counter => ("counter", "_total"),
        };
        // The name of a family of counters ends in `_total` in the text format, and not in OpenMetrics.
        let family = if self.is_open { name.to_owned() } else { format!("{name}{end}") };
        let text = &mut self.text;
        let _ = writeln!(text, "# HELP {family} {help}\n# TYPE {family} {word}");
        for (labels, value) in values {
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            let _ = writeln!(text, "{name}{end}{labels} {value}");
        }
    }

    fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.add(name, Kind::Gauge, help, [(String::new(), value)]);
    }

    fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.add(name, Kind::Counter, help, [(String::new(), value)]);
    }
}

/// The reasons for refused datagrams that an operator should look into. They are there from the start, with 0.
/// Otherwise the first refusal would not count as a rise.
const WATCHED: [&str; 8] =
    ["checksum", "cluster", "flood", "malformed", "own_name", "too_large", "unbelievable", "version"];

/// A label, with its value as the format wants it.
fn label(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{name}=\"{value}\"")
}

#[allow(clippy::cast_precision_loss)] // Figures of that size are shown rounded.
fn number(value: u64) -> f64 {
    value as f64
}

/// Answers the route.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, Problem> {
    let accept = headers.get_all(header::ACCEPT).iter().filter_map(|accept| accept.to_str().ok());
    let is_open = accept.into_iter().any(|accept| accept.contains("application/openmetrics-text"));
    let mut page = Page { text: String::new(), is_open };
    let mut status = desk.node.status().await?;
    status.disk = desk.registry.disk_health(status.disk);
    let keys = desk.node.members().await?.iter().map(|member| member.keys as u64).sum();
    add_members(&mut page, &status, &desk.news.timeline().await.tally(), keys);
    add_work(&mut page, &status, &desk);
    add_services(&mut page, desk.registry.healths().await);
    #[cfg(feature = "cassandra")]
    add_cassandra(&mut page);
    add_process(&mut page);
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

fn add_members(page: &mut Page, status: &Status, tally: &Tally, keys: u64) {
    let flag = |is_so: bool| f64::from(u8::from(is_so));
    let about = [
        label("node", status.name.as_str()),
        label("cluster", &status.cluster),
        label("version", env!("CARGO_PKG_VERSION")),
    ];
    page.add("tidings_info", Kind::Gauge, "The agent's node.", [(about.join(","), 1.0)]);
    let members = [("live", status.live), ("unreachable", status.unreachable), ("departed", status.departed)];
    page.add(
        "tidings_members",
        Kind::Gauge,
        "Nodes by their state, this one included.",
        members.map(|(state, count)| (label("state", state), number(count as u64))),
    );
    page.gauge(
        "tidings_members_silent",
        "Suspected nodes: they are live, and answer no node.",
        number(status.silent as u64),
    );
    page.gauge("tidings_joined", "Whether the node has joined its cluster.", flag(status.joined));
    page.gauge(
        "tidings_converged",
        "Whether the last exchanges found no missing updates.",
        flag(status.converged),
    );
    page.gauge(
        "tidings_lag_seconds",
        "For how long the node may lack updates that others have: some seconds are usual.",
        status.lag.as_secs_f64(),
    );
    let reasons = tidings_api::body::reasons(&status.warnings, status.unreachable, &[]).len();
    page.gauge(
        "tidings_reasons",
        "How many things are wrong, according to the status.",
        number(reasons as u64),
    );
    page.gauge("tidings_keys", "Keys of all nodes.", number(keys));
    let convicted = tally.of("unreachable");
    let times = |cause: Cause| convicted.get(&cause.to_string()).copied().unwrap_or_default();
    let convicted = [Cause::Silence, Cause::Attempts]
        .map(|cause| (label("cause", &cause.to_string()), number(times(cause))));
    page.add("tidings_convictions", Kind::Counter, "Nodes that were declared unreachable.", convicted);
    for (name, kind, help) in [
        ("tidings_returns", "returned", "Nodes that were live again after that."),
        ("tidings_departures", "departed", "Nodes that left."),
    ] {
        page.counter(name, help, number(tally.of(kind).values().sum()));
    }
}

/// Adds the instances of this node. Each agent has only its own.
fn add_services(page: &mut Page, healths: Vec<(Label, Label, Health)>) {
    let figure = |(service, id, health): (Label, Label, Health)| {
        let labels = [label("service", service.as_str()), label("id", id.as_str())];
        (labels.join(","), f64::from(u8::from(health == Health::Failing)))
    };
    let help = "Whether an instance of this node fails.";
    page.add("tidings_service_failing", Kind::Gauge, help, healths.into_iter().map(figure));
}

/// Adds the nodes of the Cassandra cluster that the agent observes, if there is one.
#[cfg(feature = "cassandra")]
fn add_cassandra(page: &mut Page) {
    for gauge in crate::cassandra::metrics::current() {
        let labels = |labels: Vec<(&str, String)>| {
            labels.iter().map(|(name, value)| label(name, value)).collect::<Vec<_>>().join(",")
        };
        let values = gauge.samples.into_iter().map(|(all, value)| (labels(all), value));
        page.add(gauge.name, Kind::Gauge, gauge.help, values);
    }
}

fn add_work(page: &mut Page, status: &Status, desk: &Desk) {
    page.counter("tidings_rounds", "Rounds of gossip since the agent started.", number(status.rounds));
    page.counter(
        "tidings_repairs",
        "How often missing updates were fetched between the rounds.",
        number(status.repairs),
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
        let values = ways.map(|(way, traffic)| (label("direction", way), number(part(traffic))));
        page.add(name, Kind::Counter, help, values);
    }
    let mut dropped: BTreeMap<_, _> = WATCHED.into_iter().map(|reason| (reason, 0)).collect();
    dropped.extend(&status.dropped);
    let dropped = dropped.into_iter().map(|(reason, times)| (label("reason", reason), number(times)));
    page.add("tidings_dropped", Kind::Counter, "Datagrams, or parts of them, that were refused.", dropped);
    page.gauge(
        "tidings_streams_blocked",
        "Addresses to which no TCP connection works: large values arrive in pieces.",
        number(status.blocked_streams.len() as u64),
    );
    let is_failing = matches!(status.disk, DiskHealth::Failing | DiskHealth::Damaged);
    page.gauge("tidings_disk_ok", "Whether the data directory is well.", f64::from(u8::from(!is_failing)));
    let readers = desk.readers - desk.seats.available_permits();
    page.gauge("tidings_event_readers", "Clients that read /v1/events.", number(readers as u64));
    page.gauge("tidings_event_readers_max", "How many there can be.", number(desk.readers as u64));
}

/// Adds what the process uses, as far as the system tells.
fn add_process(page: &mut Page) {
    let cpu = ProcessTime::now().as_duration().as_secs_f64();
    page.counter("process_cpu_seconds", "Processor time.", cpu);
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    if let Some(pages) = pages {
        let bytes = pages * rustix::param::page_size() as u64;
        page.gauge("process_resident_memory_bytes", "Memory.", number(bytes));
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // The folder itself is open while it is read.
        let open = open.count().saturating_sub(1);
        page.gauge("process_open_fds", "Open files and connections.", number(open as u64));
    }
    page.counter("tidings_log_lines_lost", "Lines of the log that nobody read.", number(crate::log::lost()));
    page.gauge("process_max_fds", "How many there can be.", number(crate::limits::open_files() as u64));
}
