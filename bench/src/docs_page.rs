//! Generates the manual's benchmark page, `docs/bench.md`.
//!
//! The page starts with every measurement in which a peer library is better, and then has one table for each
//! entry of `SECTIONS`.

use std::fmt::Write;

use serde_json::Value;

use crate::false_positives_chart;
use crate::result_row::Row;
use crate::terminal_table::format_number;
use crate::workload::{self, Workload};

/// One section of the page: a heading, a paragraph and a table.
struct Section {
    title: &'static str,
    /// The paragraph above the table. It says what is measured and, where a peer library beats Tidings,
    /// explains why.
    description: &'static str,
    table_rows: &'static [TableRowSpec],
}

/// The specification of one table row: its label, and the measure and parameters that select its results.
struct TableRowSpec {
    label: &'static str,
    measure: &'static str,
    params: &'static [(&'static str, &'static str)],
}

const fn table_row(
    label: &'static str,
    measure: &'static str,
    params: &'static [(&'static str, &'static str)],
) -> TableRowSpec {
    TableRowSpec { label, measure, params }
}

/// Renders the page as Markdown. `image_markdown`, if given, is inserted after the section on false
/// positives.
pub(crate) fn render_page(results: &[(Workload, Vec<Row>)], image_markdown: Option<&str>) -> String {
    let rows: Vec<_> = results.iter().flat_map(|(_, rows)| rows).collect();
    let mut page = PAGE_INTRO.to_owned();
    page.push_str(&render_peer_wins(&rows));
    for section in SECTIONS {
        page.push_str(&render_section(section, &rows));
        if let Some(image_markdown) = image_markdown
            && section.table_rows[0].measure == workload::FALSE_POSITIVES_WORKLOAD.name
        {
            let _ = write!(page, "\n{image_markdown}\n\n{}\n", false_positives_chart::CAPTION);
        }
    }
    page
}

/// Renders the table of all measurements in which a peer is better than Tidings.
fn render_peer_wins(rows: &[&Row]) -> String {
    let mut text = PEER_WINS_HEADER.to_owned();
    for row in rows.iter().filter(|row| row.ratio.is_some_and(|ratio| ratio > 1.0)) {
        // The wire format is part of the peer's label, and the number of repetitions is of no interest here.
        let is_shown = |name: &str| name != "wire" && !name.contains("runs") && !name.contains("hours");
        let mut shown_row = Row::clone(row);
        shown_row.params.retain(|name, _| is_shown(name));
        let cells = [
            row.work.clone(),
            shown_row.format_params(),
            peer_label(row),
            format_measurement(row.theirs, row),
            format_measurement(row.ours, row),
            row.ratio.map_or_else(String::new, format_number),
        ];
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
    text
}

/// Renders `section`, or returns an empty string if none of its measures is in `rows`.
fn render_section(section: &Section, rows: &[&Row]) -> String {
    let matches_spec = |spec: &TableRowSpec, row: &Row| {
        let has_param = |(name, value): &(&str, &str)| {
            row.params.get(*name).is_some_and(|actual| format_param(actual) == *value)
        };
        row.work == spec.measure && spec.params.iter().all(has_param)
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
        if !peers.contains(&peer_label(row)) {
            peers.push(peer_label(row));
        }
    }
    let mut headings = vec!["".to_owned(), "Tidings".to_owned()];
    headings.extend(peers.iter().cloned());
    let mut page = format!("\n## {}\n\n{}\n\n", section.title, section.description);
    let _ = writeln!(page, "| {} |\n|---|{}", headings.join(" | "), "--:|".repeat(headings.len() - 1));
    for (spec, rows) in matched {
        let mut cells = vec![spec.label.to_owned(), format_measurement(rows[0].ours, rows[0])];
        let row_of_peer =
            |name: &String| rows.iter().find(|row| row.peer.is_some() && peer_label(row) == *name);
        cells.extend(peers.iter().map(|name| {
            row_of_peer(name).map_or_else(String::new, |row| format_measurement(row.theirs, row))
        }));
        let _ = writeln!(page, "| {} |", cells.join(" | "));
    }
    page
}

/// Returns the name of the peer in `row` without its version, followed by the wire format if the peer has
/// several.
fn peer_label(row: &Row) -> String {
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

const PAGE_INTRO: &str = "# Beside chitchat and foca

What Tidings, [chitchat](https://crates.io/crates/chitchat) and [foca](https://crates.io/crates/foca) cost at the same work, in \
the same run. `cargo run --release --manifest-path bench/Cargo.toml -- --docs` measures all of it and generates this page. Without \
`--docs` it prints more: every figure, with versions, repetitions and goals. [bench/README.md](../bench/README.md) says how each \
system is run.

Seconds and bytes come from clusters in virtual time, and are the same on every machine. Processor time is that of one machine with \
two cores: trust the ratios.

**foca does less than the others**: it says which nodes are live, and keeps no state. chitchat has two formats, V0 and V1, and V1 \
compresses. A dash means that a system cannot do the work, or that it takes minutes (`--slow`).
";

const PEER_WINS_HEADER: &str = "
## Where a peer is better

All figures at which Tidings loses. The sections below say why.

| figure | with | peer | theirs | ours | ratio |
|---|---|---|--:|--:|--:|
";

const SECTIONS: &[Section] = &[
    Section {
        title: "Exchange",
        description: "Two nodes know the same 1,000 nodes with ten keys each, and compare their states. Or one key of 100 nodes has changed \
                at one of the two. All bytes both ways, and the processor time of both nodes:",
        table_rows: &[
            table_row("nothing changed, bytes", "idle-exchange/bytes", &[("nodes", "1000")]),
            table_row("nothing changed, processor time", "idle-exchange/cpu", &[("nodes", "1000")]),
            table_row("100 keys changed, bytes", "changed-exchange/bytes", &[("owners", "100")]),
            table_row("100 keys changed, processor time", "changed-exchange/cpu", &[("owners", "100")]),
        ],
    },
    Section {
        title: "Largest",
        description: "The largest cluster: how many nodes two nodes can know and still exchange. 50,000 were tried. The digest of chitchat has to fit a datagram.",
        table_rows: &[table_row("nodes", "largest", &[])],
    },
    Section {
        title: "Idle cluster",
        description: "What a node sends and computes in a second while nothing happens. Tidings compares states with one node in each second, \
                chitchat with three. foca only probes one node, and so takes less.",
        table_rows: &[
            table_row("128 nodes, bytes", "idle-cluster/bytes", &[("nodes", "128")]),
            table_row("128 nodes, processor time", "idle-cluster/cpu", &[("nodes", "128")]),
            table_row("1,000 nodes, bytes", "idle-cluster/bytes", &[("nodes", "1000")]),
            table_row("1,000 nodes, processor time", "idle-cluster/cpu", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Update",
        description: "A node writes 64 bytes. Time until all other nodes have the write, and what that takes for each node. foca broadcasts, \
                and repeats nothing that was lost. It sends fewer bytes, since Tidings also compares states.",
        table_rows: &[
            table_row("128 nodes, median", "update/all", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("99th percentile", "update/all-p99", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("copies per node", "update/copies", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("bytes in 3 s", "update/bytes", &[("nodes", "128"), ("loss", "0.0")]),
            table_row("25 % of messages lost, median", "update/all", &[("nodes", "128"), ("loss", "0.25")]),
            table_row(
                "of 100 such writes, not everywhere after 30 s",
                "update/missed",
                &[("nodes", "128"), ("loss", "0.25")],
            ),
            table_row("1,000 nodes, median", "update/all", &[("nodes", "1000"), ("loss", "0.0")]),
        ],
    },
    Section {
        title: "Load",
        description: "Each of 128 nodes writes 64 bytes every ten seconds. Time until a node has a write, and what a node sends and computes in \
                a second. foca takes less processor time, since it passes each update on and forgets it. Tidings keeps and compares it, \
                and offers it before it sends it, so that each node gets one copy and not eight.",
        table_rows: &[
            table_row("median", "load/delay", &[]),
            table_row("99th percentile", "load/delay-p99", &[]),
            table_row("bytes", "load/bytes", &[]),
            table_row("processor time", "load/cpu", &[]),
        ],
    },
    Section {
        title: "Crash",
        description: "One of 128 nodes crashes. Time until all others have marked it as unreachable: the median of the crashes that all \
                detected. Each system has its default patience, or two seconds. chitchat has no such setting: there, its `phi_threshold` is 2. \
                Half of its nodes then see a crash sooner. But it marks running nodes so often (below) that the first node (`crash/first`) \
                is there by chance. The figures for Tidings come from 15 crashes, so they differ from those of \
                [the lab's larger sample](lab.md#how-soon-is-a-crash-detected).",
        table_rows: &[
            table_row(
                "default patience",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "default")],
            ),
            table_row(
                "default patience, 25 % of messages lost",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "default")],
            ),
            table_row("2 s", "crash/last", &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")]),
            table_row(
                "2 s, median node",
                "crash/median",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")],
            ),
            table_row(
                "2 s, 25 % of messages lost",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
            table_row(
                "of 100 such crashes, not seen by all after 60 s",
                "crash/unseen",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
        ],
    },
    Section {
        title: "False positives",
        description: "<a id=\"false-convictions\"></a>How often a running node is marked as unreachable, per node and hour, among 64 nodes. Stalls: in each second, one node \
                stands still for 1.5 s. A single event is 0.0156 for Tidings, 0.09 for foca and 0.6 for chitchat, which was simulated for \
                the shortest time.",
        table_rows: &[
            table_row(
                "default patience, 25 % of messages lost",
                "false-convictions",
                &[("loss", "0.25"), ("patience", "default")],
            ),
            table_row(
                "default patience, stalls",
                "false-convictions",
                &[("stalls", "true"), ("patience", "default")],
            ),
            table_row(
                "2 s, no faults",
                "false-convictions",
                &[("loss", "0.0"), ("stalls", "false"), ("patience", "2 s")],
            ),
            table_row(
                "2 s, 25 % of messages lost",
                "false-convictions",
                &[("loss", "0.25"), ("patience", "2 s")],
            ),
            table_row("2 s, stalls", "false-convictions", &[("stalls", "true"), ("patience", "2 s")]),
        ],
    },
    Section {
        title: "Join",
        description: "All nodes start at once and know only the first one. Seconds until each knows all others, and what it sent until then. \
                Of each node, Tidings sends more than foca: name, incarnation, heartbeats and a proof of the address. If more than \
                16 nodes join in an interval, rounds spread them and not rumors. That takes longer, and fewer bytes.",
        table_rows: &[
            table_row("128 nodes, seconds", "join/rounds", &[("nodes", "128")]),
            table_row("128 nodes, bytes", "join/bytes", &[("nodes", "128")]),
            table_row("1,000 nodes, seconds", "join/rounds", &[("nodes", "1000")]),
            table_row("1,000 nodes, bytes", "join/bytes", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Cold join",
        description: "A new node gets the state of 1,000 nodes with ten keys of 32 bytes each. Bytes are a multiple of that state. chitchat V1 \
                sends less, since it compresses. Tidings leaves that to the writer, who then does it once and not at each hop.",
        table_rows: &[
            table_row("bytes / state", "cold-join/bytes", &[]),
            table_row("processor time of both nodes", "cold-join/cpu", &[]),
        ],
    },
    Section {
        title: "Memory",
        description: "Memory for each known node, among 500. Tidings has run for half an hour. foca keeps an address of 8 bytes and a number: no name, no state.",
        table_rows: &[
            table_row("with ten keys of 32 bytes", "memory", &[("keys", "10")]),
            table_row("without keys", "memory", &[("keys", "0")]),
        ],
    },
    Section {
        title: "Owner of a key",
        description: "1,000 nodes, and 1,000 keys for each, beside the crates hrw-hash and hashring. How many keys the fullest node has, as a multiple of the mean, and the time to find \
                the owner of a key. hashring searches a sorted list of virtual nodes: that is faster, and spreads keys less evenly.",
        table_rows: &[
            table_row("fullest node / mean", "ring/fullest", &[("nodes", "1000")]),
            table_row("processor time", "ring/cpu", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Encryption",
        description: "Processor time of an idle agent in a second, system calls included: real agents on loopback, eight in a cluster.",
        table_rows: &[
            table_row("without keys", "encryption/cpu", &[("keys", "false")]),
            table_row("with keys", "encryption/cpu", &[("keys", "true")]),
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
        let page = render_page(&[(workload::ALL_WORKLOADS[0], rows)], None);
        for expected in [
            "|  | Tidings | chitchat V0 | chitchat V1 |\n|---|--:|--:|--:|\n| processor time of both nodes | 5.00 ms | 45.0 ms | 4.00 ms |\n",
            "| with ten keys of 32 bytes | 549 B | 12.0 B |\n",
            "| cold-join/cpu | keys 10 | chitchat V1 | 4.00 ms | 5.00 ms | 1.25 |\n",
            "| of no section | keys 10 | foca | 3.00 B | 9.00 B | 3.00 |\n",
        ] {
            assert!(page.contains(expected), "{expected}{page}");
        }
        assert!(!page.contains("## Crash"), "{page}");
    }

    #[test]
    fn every_table_row_refers_to_an_existing_workload() {
        let workload_names = workload::ALL_WORKLOADS.map(|workload| workload.name);
        for spec in SECTIONS.iter().flat_map(|section| section.table_rows) {
            let name = spec.measure.split('/').next().unwrap_or_default();
            assert!(workload_names.contains(&name), "{}", spec.measure);
        }
    }
}
