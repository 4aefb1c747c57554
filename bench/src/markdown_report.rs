//! Generates the Markdown report that `--docs` writes.
//!
//! The report starts with every measurement in which a peer library is better, and then has one table for each
//! entry of `SECTIONS`.

use std::fmt::Write;

use serde_json::Value;

use crate::false_positives_chart;
use crate::result_row::Row;
use crate::terminal_table::format_number;
use crate::workload::{self, Workload};

/// One section of the Markdown report: a heading, a paragraph and a table of benchmark results.
struct ReportSection {
    title: &'static str,
    /// The paragraph above the table. It says what is measured and, where a peer library beats Tidings,
    /// explains why.
    description: &'static str,
    table_rows: &'static [TableRowSpec],
}

/// The specification of one row of a report table: its label, and the metric name (such as `crash/median`)
/// and workload parameters that select the results to show.
struct TableRowSpec {
    label: &'static str,
    metric_name: &'static str,
    workload_param_filter: &'static [(&'static str, &'static str)],
}

const fn table_row(
    label: &'static str,
    metric_name: &'static str,
    workload_param_filter: &'static [(&'static str, &'static str)],
) -> TableRowSpec {
    TableRowSpec { label, metric_name, workload_param_filter }
}

/// Renders the benchmark report as Markdown. `image_markdown`, if given, embeds the false-positives chart,
/// and is inserted after the section on false positives.
pub(crate) fn render_report(results: &[(Workload, Vec<Row>)], image_markdown: Option<&str>) -> String {
    let rows: Vec<_> = results.iter().flat_map(|(_, rows)| rows).collect();
    let mut page = PAGE_INTRO.to_owned();
    page.push_str(&render_cases_where_tidings_loses(&rows));
    for section in SECTIONS {
        page.push_str(&render_section(section, &rows));
        if let Some(image_markdown) = image_markdown
            && section.table_rows[0].metric_name == workload::FALSE_POSITIVES_WORKLOAD.name
        {
            let _ = write!(page, "\n{image_markdown}\n\n{}\n", false_positives_chart::CAPTION);
        }
    }
    page
}

/// Renders the table of all measurements in which another library beats Tidings.
fn render_cases_where_tidings_loses(rows: &[&Row]) -> String {
    let mut text = PEER_WINS_HEADER.to_owned();
    for row in rows.iter().filter(|row| row.ratio.is_some_and(|ratio| ratio > 1.0)) {
        // The wire format is part of the peer's label, and the number of repetitions is of no interest here.
        let is_shown = |name: &str| name != "wire" && !name.contains("runs") && !name.contains("hours");
        let mut shown_row = Row::clone(row);
        shown_row.params.retain(|name, _| is_shown(name));
        let cells = [
            row.work.clone(),
            shown_row.format_params(),
            peer_library_label(row),
            format_measurement(row.theirs, row),
            format_measurement(row.ours, row),
            row.ratio.map_or_else(String::new, format_number),
        ];
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
    text
}

/// Renders `section`, or returns an empty string if `rows` has no result for any of the section's metrics.
fn render_section(section: &ReportSection, rows: &[&Row]) -> String {
    let matches_spec = |spec: &TableRowSpec, row: &Row| {
        let has_param = |(name, value): &(&str, &str)| {
            row.params.get(*name).is_some_and(|actual| format_param(actual) == *value)
        };
        row.work == spec.metric_name && spec.workload_param_filter.iter().all(has_param)
    };
    let matched: Vec<(&TableRowSpec, Vec<&Row>)> = section
        .table_rows
        .iter()
        .map(|spec| (spec, rows.iter().copied().filter(|row| matches_spec(spec, row)).collect::<Vec<_>>()))
        .filter(|(_, rows)| !rows.is_empty())
        .collect();
    if matched.is_empty() {
        return String::new();
    }
    let mut peers = Vec::new();
    for row in matched.iter().flat_map(|(_, rows)| rows).filter(|row| row.peer.is_some()) {
        if !peers.contains(&peer_library_label(row)) {
            peers.push(peer_library_label(row));
        }
    }
    let mut headings = vec!["Measurement".to_owned(), "Tidings".to_owned()];
    headings.extend(peers.iter().cloned());
    let mut page = format!("\n## {}\n\n{}\n\n", section.title, section.description);
    let _ = writeln!(page, "| {} |\n|---|{}", headings.join(" | "), "--:|".repeat(headings.len() - 1));
    for (spec, rows) in matched {
        let mut cells = vec![spec.label.to_owned(), format_measurement(rows[0].ours, rows[0])];
        let row_of_peer =
            |name: &String| rows.iter().find(|row| row.peer.is_some() && peer_library_label(row) == *name);
        cells.extend(peers.iter().map(|name| {
            row_of_peer(name).map_or_else(String::new, |row| format_measurement(row.theirs, row))
        }));
        let _ = writeln!(page, "| {} |", cells.join(" | "));
    }
    page
}

/// Returns the name of the library that `row` compares Tidings with, without its version. If that library has
/// several wire formats, the name of the measured one is appended.
fn peer_library_label(row: &Row) -> String {
    let name = row.peer.as_deref().and_then(|peer| peer.split(' ').next()).unwrap_or_default();
    row.params.get("wire").map_or_else(|| name.to_owned(), |wire| format!("{name} {}", format_param(wire)))
}

fn format_param(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Formats a measurement with the unit of `row`. A missing measurement becomes a dash.
fn format_measurement(measurement: Option<f64>, row: &Row) -> String {
    let Some(value) = measurement else { return "–".to_owned() };
    match row.unit.split('/').next().unwrap_or_default() {
        "s" if value < 1.0 => format_number(value * 1_000.0) + " ms",
        unit @ ("B" | "s" | "ms" | "µs" | "%") => format!("{} {unit}", format_number(value)),
        _ => format_number(value),
    }
}

const PAGE_INTRO: &str = "# Tidings compared with chitchat and foca

This report compares Tidings with [chitchat](https://crates.io/crates/chitchat) and [foca](https://crates.io/crates/foca) by running \
the same workloads on each library. To regenerate it, run `cargo run --release --manifest-path bench/Cargo.toml -- --docs`. That \
command also prints a fuller table with library versions, repetitions and goals. The file `bench/README.md` in the repository \
explains how each library is configured.

Except for the real processes in the last section, \
latencies and byte counts come from clusters that are simulated in virtual time, so they do not depend on the machine. CPU times do \
depend on the machine, so compare the ratios between libraries rather than the absolute values.

**foca does less work than the other two libraries**: it tracks which nodes are live, but stores no shared state. chitchat has two \
wire formats, V0 and V1, of which V1 compresses its digests. A dash in a table means that the library cannot run the workload, or \
that the case was skipped because it takes minutes. Pass `--slow` to include the skipped cases.
";

const PEER_WINS_HEADER: &str = "
## Where another library is better

This table lists every measurement in which another library beats Tidings. The sections below explain the reasons.

| Measurement | Parameters | Library | Its result | Tidings | Ratio |
|---|---|---|--:|--:|--:|
";

const SECTIONS: &[ReportSection] = &[
    ReportSection {
        title: "Cost of one gossip exchange",
        description: "Two nodes that each know 1,000 nodes, with ten keys per node, compare their state. In the first case, \
                they already agree. In the second case, 100 keys on 100 different nodes have changed, and only one of the \
                two nodes has the updates. The table shows the bytes sent in both directions, and the CPU time of both \
                nodes together.",
        table_rows: &[
            table_row("nothing changed, bytes", "idle-exchange/bytes", &[("nodes", "1000")]),
            table_row("nothing changed, CPU time", "idle-exchange/cpu", &[("nodes", "1000")]),
            table_row("100 keys changed, bytes", "changed-exchange/bytes", &[("owners", "100")]),
            table_row("100 keys changed, CPU time", "changed-exchange/cpu", &[("owners", "100")]),
        ],
    },
    ReportSection {
        title: "Largest cluster",
        description: "This is the largest cluster in which two nodes can still complete a gossip exchange. The search stops at \
                50,000 nodes. chitchat is limited because its digest, which has an entry for every node, must fit in one \
                datagram.",
        table_rows: &[table_row("maximum number of nodes", "largest", &[])],
    },
    ReportSection {
        title: "Idle cluster",
        description: "The table shows the bytes and CPU time that each node uses per second when there are no writes or \
                failures. Every second, a Tidings node compares its state with one peer, and a chitchat node with three \
                peers. foca is cheaper because it only probes one peer.",
        table_rows: &[
            table_row("128 nodes, bytes", "idle-cluster/bytes", &[("nodes", "128")]),
            table_row("128 nodes, CPU time", "idle-cluster/cpu", &[("nodes", "128")]),
            table_row("1,000 nodes, bytes", "idle-cluster/bytes", &[("nodes", "1000")]),
            table_row("1,000 nodes, CPU time", "idle-cluster/cpu", &[("nodes", "1000")]),
        ],
    },
    ReportSection {
        title: "Spreading one write",
        description: "One node writes a 64-byte value. The table shows the time until all other nodes have received the value, \
                and the traffic per node. foca sends fewer bytes because it only broadcasts the value, whereas Tidings \
                also compares state with its peers to repair lost messages.",
        table_rows: &[
            table_row("128 nodes, median time", "update/all", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("128 nodes, 99th percentile", "update/all-p99", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("128 nodes, copies per node", "update/copies", &[("nodes", "128"), ("loss", "0.0")]),
            table_row(
                "128 nodes, bytes per node in the first 3 s",
                "update/bytes",
                &[("nodes", "128"), ("loss", "0.0")],
            ),
            table_row(
                "128 nodes, 25 % packet loss, median time",
                "update/all",
                &[("nodes", "128"), ("loss", "0.25")],
            ),
            table_row(
                "128 nodes, 25 % packet loss, percentage of writes that some node lacks after 30 s",
                "update/missed",
                &[("nodes", "128"), ("loss", "0.25")],
            ),
            table_row("1,000 nodes, median time", "update/all", &[("nodes", "1000"), ("loss", "0.0")]),
        ],
    },
    ReportSection {
        title: "Continuous writes",
        description: "Each of 128 nodes writes a 64-byte value every ten seconds. The table shows how long a write takes to \
                reach a node, and the bytes and CPU time that each node uses per second. foca uses less CPU time because \
                it forwards each update and then forgets it. Tidings stores and compares every update. It also asks \
                whether a peer needs an update before sending it, so each node receives one copy instead of eight.",
        table_rows: &[
            table_row("median delay", "load/delay", &[]),
            table_row("99th percentile of the delay", "load/delay-p99", &[]),
            table_row("bytes", "load/bytes", &[]),
            table_row("CPU time", "load/cpu", &[]),
        ],
    },
    ReportSection {
        title: "Crash detection",
        description: "One of 128 nodes crashes. The table shows the time until all other nodes have marked it as unreachable, \
                as the median over the crashes that every node detected. Each library runs with its default failure \
                detection timeout, and with a timeout of two seconds. The results for Tidings come from only 15 crashes, \
                so they can differ from those of the larger sample in `tidings sim lab`.\n\nchitchat has no timeout \
                setting, so the two-second cases set its `phi_threshold` to 2. With that threshold, half of the chitchat \
                nodes detect a crash sooner than Tidings nodes do. However, chitchat then marks running nodes as failed \
                so often (see the next section) that its earliest detection (`crash/first`) is a matter of chance.",
        table_rows: &[
            table_row(
                "default timeout",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "default")],
            ),
            table_row(
                "default timeout, 25 % packet loss",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "default")],
            ),
            table_row("2 s timeout", "crash/last", &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")]),
            table_row(
                "2 s timeout, until half of the nodes detect the crash",
                "crash/median",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")],
            ),
            table_row(
                "2 s timeout, 25 % packet loss",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
            table_row(
                "2 s timeout, 25 % packet loss, percentage of crashes that some node has not detected after 60 s",
                "crash/unseen",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
        ],
    },
    ReportSection {
        title: "False positives",
        description: "The table shows how often a running node is wrongly marked as unreachable, per node and hour, in a \
                cluster of 64 nodes. In the cases with pauses, one node per second stops for 1.5 s. The timeout is the \
                failure detection timeout. The libraries are simulated for different lengths of time, so a single false \
                positive adds 0.0156 to the rate for Tidings, 0.09 for foca and 0.6 for chitchat.",
        table_rows: &[
            table_row(
                "default timeout, 25 % packet loss",
                "false-convictions",
                &[("loss", "0.25"), ("patience", "default")],
            ),
            table_row(
                "default timeout, pauses",
                "false-convictions",
                &[("stalls", "true"), ("patience", "default")],
            ),
            table_row(
                "2 s timeout, no faults",
                "false-convictions",
                &[("loss", "0.0"), ("stalls", "false"), ("patience", "2 s")],
            ),
            table_row(
                "2 s timeout, 25 % packet loss",
                "false-convictions",
                &[("loss", "0.25"), ("patience", "2 s")],
            ),
            table_row("2 s timeout, pauses", "false-convictions", &[("stalls", "true"), ("patience", "2 s")]),
        ],
    },
    ReportSection {
        title: "Forming a cluster",
        description: "All nodes start at once, with the first node as their only seed. The table shows the seconds until every \
                node knows all other nodes, and the bytes that each node has sent by then. Tidings sends more than foca, \
                because it also exchanges each node's name, restart generation and heartbeats, and validates each \
                address. If more than 16 nodes join within one gossip interval, Tidings announces them through its \
                periodic exchanges instead of pushing each announcement immediately, which is slower but takes fewer \
                bytes.",
        table_rows: &[
            table_row("128 nodes, seconds", "join/rounds", &[("nodes", "128")]),
            table_row("128 nodes, bytes", "join/bytes", &[("nodes", "128")]),
            table_row("1,000 nodes, seconds", "join/rounds", &[("nodes", "1000")]),
            table_row("1,000 nodes, bytes", "join/bytes", &[("nodes", "1000")]),
        ],
    },
    ReportSection {
        title: "Joining a large cluster",
        description: "A new node fetches the state of 1,000 nodes, each of which has ten keys of 32 bytes. Traffic is shown as \
                a multiple of the size of that state. chitchat V1 sends less than Tidings because it compresses its \
                messages. Tidings leaves compression to the application, which can compress a value once instead of at \
                every hop.",
        table_rows: &[
            table_row("traffic as a multiple of the state size", "cold-join/bytes", &[]),
            table_row("CPU time of both nodes", "cold-join/cpu", &[]),
        ],
    },
    ReportSection {
        title: "Memory",
        description: "The table shows the memory that a node needs for each member of a 500-node cluster. Tidings is measured \
                after half an hour of running. foca needs much less because it stores only an 8-byte address and a number \
                for each member, without a name or any keys.",
        table_rows: &[
            table_row("with ten keys of 32 bytes", "memory", &[("keys", "10")]),
            table_row("without keys", "memory", &[("keys", "0")]),
        ],
    },
    ReportSection {
        title: "Consistent hashing",
        description: "This workload assigns keys to 1,000 nodes, with an average of 1,000 keys per node, and compares Tidings \
                with the crates hrw-hash and hashring. The table shows how evenly the keys are spread, and the time to \
                find the node for one key. hashring searches a sorted list of virtual nodes, which is faster but spreads \
                the keys less evenly.",
        table_rows: &[
            table_row(
                "keys on the fullest node, as a multiple of the mean",
                "ring/fullest",
                &[("nodes", "1000")],
            ),
            table_row("CPU time per lookup", "ring/cpu", &[("nodes", "1000")]),
        ],
    },
    ReportSection {
        title: "Encryption",
        description: "The table shows the CPU time per second of an idle agent, including system calls. It is measured with \
                real agents on loopback, in clusters of eight.",
        table_rows: &[
            table_row("without encryption", "encryption/cpu", &[("keys", "false")]),
            table_row("with encryption", "encryption/cpu", &[("keys", "true")]),
        ],
    },
    ReportSection {
        title: "Real processes",
        description: "These figures come from real processes on loopback, so they all depend on the machine. Under load, \
                Tidings batches writes, which saves traffic but adds latency. Valkey streams from one primary to its \
                replicas, and retains no messages. A dash means that the program is not installed or that its run failed.",
        table_rows: &[
            table_row("write to a watcher, median", "real-write/median", &[("disk", "false")]),
            table_row("the same with a data directory", "real-write/median", &[("disk", "true")]),
            table_row("1,000 writes a second, 99th percentile", "real-load/p99", &[]),
            table_row("write to all of 30 agents, median", "real-spread/median", &[]),
            table_row("`kill -9` known to all of 2 agents", "real-crash/median", &[("nodes", "2")]),
            table_row("`kill -9` known to all of 5 agents", "real-crash/median", &[("nodes", "5")]),
            table_row("`kill -9` known to all of 30 agents", "real-crash/median", &[("nodes", "30")]),
            table_row("messages a second", "real-messages/rate", &[]),
            table_row("messages missed", "real-messages/missed", &[]),
            table_row("Consul health queries a second", "real-consul", &[]),
            table_row("30 idle agents, bytes per agent and second", "real-cost/bytes", &[("rate", "0")]),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result_row::BetterDirection;

    fn row_with_peer(measure: &str, unit: &'static str, peer: &str, ours: f64, theirs: f64) -> Row {
        let row = Row::new(measure, unit, BetterDirection::Less, Some(ours))
            .with_param("keys", 10)
            .with_param("their runs", 7);
        row.with_peer(peer.to_owned(), Some(theirs), 0.0)
    }

    #[test]
    fn page_shows_measured_sections_and_all_peer_wins() {
        let rows = vec![
            row_with_peer("cold-join/cpu", "ms", "chitchat 0.13.0", 5.0, 45.0).with_param("wire", "V0"),
            row_with_peer("cold-join/cpu", "ms", "chitchat 0.13.0", 5.0, 4.0).with_param("wire", "V1"),
            row_with_peer("memory", "B/known node", "foca 2.0.0", 549.0, 12.0),
            row_with_peer("of no section", "B", "foca 2.0.0", 9.0, 3.0),
        ];
        let page = render_report(&[(workload::ALL_WORKLOADS[0], rows)], None);
        for expected in [
            "| Measurement | Tidings | chitchat V0 | chitchat V1 |\n|---|--:|--:|--:|\n| CPU time of both nodes | 5.00 ms | 45.0 ms | 4.00 ms |\n",
            "| with ten keys of 32 bytes | 549 B | 12.0 B |\n",
            "| cold-join/cpu | keys 10 | chitchat V1 | 4.00 ms | 5.00 ms | 1.25 |\n",
            "| of no section | keys 10 | foca | 3.00 B | 9.00 B | 3.00 |\n",
        ] {
            assert!(page.contains(expected), "{expected}{page}");
        }
        assert!(!page.contains("## Crash detection"), "{page}");
    }

    #[test]
    fn every_table_row_refers_to_an_existing_workload() {
        let workload_names = workload::ALL_WORKLOADS.map(|workload| workload.name);
        for spec in SECTIONS.iter().flat_map(|section| section.table_rows) {
            let name = spec.metric_name.split('/').next().unwrap_or_default();
            assert!(workload_names.contains(&name), "{}", spec.metric_name);
        }
    }
}
