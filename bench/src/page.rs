//! The page of the manual: a table for each question that a reader has, and every figure at which a peer is better.

use std::fmt::Write;

use serde_json::Value;

use crate::figure;
use crate::row::Row;
use crate::table::number;
use crate::work::{self, Work};

/// A section of the page.
struct Section {
    title: &'static str,
    /// What is measured, and why a peer is better where it is.
    about: &'static str,
    lines: &'static [Line],
}

/// A line of a table: one measure of a work, with some settings.
struct Line {
    label: &'static str,
    measure: &'static str,
    with: &'static [(&'static str, &'static str)],
}

const fn line(
    label: &'static str,
    measure: &'static str,
    with: &'static [(&'static str, &'static str)],
) -> Line {
    Line { label, measure, with }
}

/// The page, with the picture where it belongs, if there is one.
pub(crate) fn page(done: &[(Work, Vec<Row>)], picture: Option<&str>) -> String {
    let rows: Vec<_> = done.iter().flat_map(|(_, rows)| rows).collect();
    let mut page = HEAD.to_owned();
    page.push_str(&better(&rows));
    for section in SECTIONS {
        page.push_str(&answer(section, &rows));
        if let Some(picture) = picture.filter(|_| section.lines[0].measure == work::CONVICTIONS.name) {
            let _ = write!(page, "\n{picture}\n\n{}\n", figure::ABOUT);
        }
    }
    page
}

/// Every figure at which a peer is better.
fn better(rows: &[&Row]) -> String {
    let mut text = LOSSES.to_owned();
    for row in rows.iter().filter(|row| row.ratio.is_some_and(|ratio| ratio > 1.0)) {
        // The format stands with the peer, and how often something was repeated says nothing here.
        let is_said = |name: &str| name != "wire" && !name.contains("runs") && !name.contains("hours");
        let mut said = Row::clone(row);
        said.params.retain(|name, _| is_said(name));
        let cells = [
            row.work.clone(),
            said.params(),
            peer(row),
            figure(row.theirs, row),
            figure(row.ours, row),
            row.ratio.map_or_else(String::new, number),
        ];
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
    text
}

/// A section, or nothing if nothing of it was measured.
fn answer(section: &Section, rows: &[&Row]) -> String {
    let is_of = |line: &Line, row: &Row| {
        let has =
            |(name, value): &(&str, &str)| row.params.get(*name).is_some_and(|other| text(other) == *value);
        row.work == line.measure && line.with.iter().all(has)
    };
    let lines: Vec<(&Line, Vec<&Row>)> = section
        .lines
        .iter()
        .map(|line| (line, rows.iter().copied().filter(|row| is_of(line, row)).collect::<Vec<_>>()))
        .filter(|(_, rows)| !rows.is_empty())
        .collect();
    if lines.is_empty() {
        return String::new();
    }
    let mut peers = Vec::new();
    for row in lines.iter().flat_map(|(_, rows)| rows).filter(|row| row.peer.is_some()) {
        if !peers.contains(&peer(row)) {
            peers.push(peer(row));
        }
    }
    let mut heads = vec!["".to_owned(), "Tidings".to_owned()];
    heads.extend(peers.iter().cloned());
    let mut page = format!("\n## {}\n\n{}\n\n", section.title, section.about);
    let _ = writeln!(page, "| {} |\n|---|{}", heads.join(" | "), "--:|".repeat(heads.len() - 1));
    for (line, rows) in lines {
        let mut cells = vec![line.label.to_owned(), figure(rows[0].ours, rows[0])];
        let theirs = |name: &String| rows.iter().find(|row| row.peer.is_some() && peer(row) == *name);
        cells.extend(
            peers.iter().map(|name| theirs(name).map_or_else(String::new, |row| figure(row.theirs, row))),
        );
        let _ = writeln!(page, "| {} |", cells.join(" | "));
    }
    page
}

/// The peer of a row without its version, and with the format that it uses, if it has several.
fn peer(row: &Row) -> String {
    let name = row.peer.as_deref().and_then(|peer| peer.split(' ').next()).unwrap_or_default();
    row.params.get("wire").map_or_else(|| name.to_owned(), |wire| format!("{name} {}", text(wire)))
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// A figure with its unit; a dash where there is none.
fn figure(figure: Option<f64>, row: &Row) -> String {
    let Some(figure) = figure else { return "–".to_owned() };
    match row.unit.split('/').next().unwrap_or_default() {
        "s" if figure < 1.0 => number(figure * 1_000.0) + " ms",
        unit @ ("B" | "s" | "ms" | "µs" | "%") => format!("{} {unit}", number(figure)),
        _ => number(figure),
    }
}

const HEAD: &str = "# Beside chitchat and foca

What Tidings, [chitchat](https://crates.io/crates/chitchat) and [foca](https://crates.io/crates/foca) cost at the same work, in \
the same run. `cargo run --release --manifest-path bench/Cargo.toml -- --docs` measures all of it and generates this page. Without \
`--docs` it prints more: every figure, with versions, repetitions and goals. [bench/README.md](../bench/README.md) says how each \
system is run.

Seconds and bytes come from clusters in virtual time, and are the same on every machine. Processor time is that of one machine with \
two cores: trust the ratios.

**foca does less than the others**: it says which nodes are live, and keeps no state. chitchat has two formats, V0 and V1, and V1 \
compresses. A dash means that a system cannot do the work, or that it takes minutes (`--slow`).
";

const LOSSES: &str = "
## Where a peer is better

All figures at which Tidings loses. The sections below say why.

| figure | with | peer | theirs | ours | ratio |
|---|---|---|--:|--:|--:|
";

const SECTIONS: &[Section] = &[
    Section {
        title: "Exchange",
        about: "Two nodes know the same 1,000 nodes with ten keys each, and compare their states. Or one key of 100 nodes has changed \
                at one of the two. All bytes both ways, and the processor time of both nodes:",
        lines: &[
            line("nothing changed, bytes", "idle-exchange/bytes", &[("nodes", "1000")]),
            line("nothing changed, processor time", "idle-exchange/cpu", &[("nodes", "1000")]),
            line("100 keys changed, bytes", "changed-exchange/bytes", &[("owners", "100")]),
            line("100 keys changed, processor time", "changed-exchange/cpu", &[("owners", "100")]),
        ],
    },
    Section {
        title: "Largest",
        about: "The largest cluster: how many nodes two nodes can know and still exchange. 50,000 were tried. The digest of chitchat has to fit a datagram.",
        lines: &[line("nodes", "largest", &[])],
    },
    Section {
        title: "Idle cluster",
        about: "What a node sends and computes in a second while nothing happens. Tidings compares states with one node in each second, \
                chitchat with three. foca only probes one node, and so takes less.",
        lines: &[
            line("128 nodes, bytes", "idle-cluster/bytes", &[("nodes", "128")]),
            line("128 nodes, processor time", "idle-cluster/cpu", &[("nodes", "128")]),
            line("1,000 nodes, bytes", "idle-cluster/bytes", &[("nodes", "1000")]),
            line("1,000 nodes, processor time", "idle-cluster/cpu", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Update",
        about: "A node writes 64 bytes. Time until all other nodes have the write, and what that takes for each node. foca broadcasts, \
                and repeats nothing that was lost. It sends fewer bytes, since Tidings also compares states.",
        lines: &[
            line("128 nodes, median", "update/all", &[("nodes", "128"), ("loss", "0.0")]),
            line("99th percentile", "update/all-p99", &[("nodes", "128"), ("loss", "0.0")]),
            line("copies per node", "update/copies", &[("nodes", "128"), ("loss", "0.0")]),
            line("bytes in 3 s", "update/bytes", &[("nodes", "128"), ("loss", "0.0")]),
            line("25 % of messages lost, median", "update/all", &[("nodes", "128"), ("loss", "0.25")]),
            line(
                "of 100 such writes, not everywhere after 30 s",
                "update/missed",
                &[("nodes", "128"), ("loss", "0.25")],
            ),
            line("1,000 nodes, median", "update/all", &[("nodes", "1000"), ("loss", "0.0")]),
        ],
    },
    Section {
        title: "Load",
        about: "Each of 128 nodes writes 64 bytes every ten seconds. Time until a node has a write, and what a node sends and computes in \
                a second. foca takes less processor time, since it passes each update on and forgets it. Tidings keeps and compares it, \
                and offers it before it sends it, so that each node gets one copy and not eight.",
        lines: &[
            line("median", "load/delay", &[]),
            line("99th percentile", "load/delay-p99", &[]),
            line("bytes", "load/bytes", &[]),
            line("processor time", "load/cpu", &[]),
        ],
    },
    Section {
        title: "Crash",
        about: "One of 128 nodes crashes. Time until all others have marked it as unreachable: the median of the crashes that all \
                detected. Each system has its default patience, or two seconds. chitchat has no such setting: there, its `phi_threshold` is 2. \
                Half of its nodes then see a crash sooner. But it marks running nodes so often (below) that the first node (`crash/first`) \
                is there by chance. The figures for Tidings come from 15 crashes, so they differ from those of \
                [the lab's larger sample](lab.md#how-soon-is-a-crash-detected).",
        lines: &[
            line(
                "default patience",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "default")],
            ),
            line(
                "default patience, 25 % of messages lost",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "default")],
            ),
            line("2 s", "crash/last", &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")]),
            line(
                "2 s, median node",
                "crash/median",
                &[("nodes", "128"), ("loss", "0.0"), ("patience", "2 s")],
            ),
            line(
                "2 s, 25 % of messages lost",
                "crash/last",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
            line(
                "of 100 such crashes, not seen by all after 60 s",
                "crash/unseen",
                &[("nodes", "128"), ("loss", "0.25"), ("patience", "2 s")],
            ),
        ],
    },
    Section {
        title: "False positives",
        about: "<a id=\"false-convictions\"></a>How often a running node is marked as unreachable, per node and hour, among 64 nodes. Stalls: in each second, one node \
                stands still for 1.5 s. A single event is 0.0156 for Tidings, 0.09 for foca and 0.6 for chitchat, which was simulated for \
                the shortest time.",
        lines: &[
            line(
                "default patience, 25 % of messages lost",
                "false-convictions",
                &[("loss", "0.25"), ("patience", "default")],
            ),
            line(
                "default patience, stalls",
                "false-convictions",
                &[("stalls", "true"), ("patience", "default")],
            ),
            line(
                "2 s, no faults",
                "false-convictions",
                &[("loss", "0.0"), ("stalls", "false"), ("patience", "2 s")],
            ),
            line("2 s, 25 % of messages lost", "false-convictions", &[("loss", "0.25"), ("patience", "2 s")]),
            line("2 s, stalls", "false-convictions", &[("stalls", "true"), ("patience", "2 s")]),
        ],
    },
    Section {
        title: "Join",
        about: "All nodes start at once and know only the first one. Seconds until each knows all others, and what it sent until then. \
                Of each node, Tidings sends more than foca: name, incarnation, heartbeats and a proof of the address. If more than \
                16 nodes join in an interval, rounds spread them and not rumors. That takes longer, and fewer bytes.",
        lines: &[
            line("128 nodes, seconds", "join/rounds", &[("nodes", "128")]),
            line("128 nodes, bytes", "join/bytes", &[("nodes", "128")]),
            line("1,000 nodes, seconds", "join/rounds", &[("nodes", "1000")]),
            line("1,000 nodes, bytes", "join/bytes", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Cold join",
        about: "A new node gets the state of 1,000 nodes with ten keys of 32 bytes each. Bytes are a multiple of that state. chitchat V1 \
                sends less, since it compresses. Tidings leaves that to the writer, who then does it once and not at each hop.",
        lines: &[
            line("bytes / state", "cold-join/bytes", &[]),
            line("processor time of both nodes", "cold-join/cpu", &[]),
        ],
    },
    Section {
        title: "Memory",
        about: "Memory for each known node, among 500. Tidings has run for half an hour. foca keeps an address of 8 bytes and a number: no name, no state.",
        lines: &[
            line("with ten keys of 32 bytes", "memory", &[("keys", "10")]),
            line("without keys", "memory", &[("keys", "0")]),
        ],
    },
    Section {
        title: "Owner of a key",
        about: "1,000 nodes, and 1,000 keys for each, beside the crates hrw-hash and hashring. How many keys the fullest node has, as a multiple of the mean, and the time to find \
                the owner of a key. hashring searches a sorted list of virtual nodes: that is faster, and spreads keys less evenly.",
        lines: &[
            line("fullest node / mean", "ring/fullest", &[("nodes", "1000")]),
            line("processor time", "ring/cpu", &[("nodes", "1000")]),
        ],
    },
    Section {
        title: "Encryption",
        about: "Processor time of an idle agent in a second, system calls included: real agents on loopback, eight in a cluster.",
        lines: &[
            line("without keys", "encryption/cpu", &[("keys", "false")]),
            line("with keys", "encryption/cpu", &[("keys", "true")]),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::Better;

    fn row(work: &str, unit: &'static str, peer: &str, ours: f64, theirs: f64) -> Row {
        let row = Row::new(work, unit, Better::Less, Some(ours)).with("keys", 10).with("their runs", 7);
        row.beside(peer.to_owned(), Some(theirs), 0.0)
    }

    #[test]
    fn the_page_has_what_was_measured_and_all_losses() {
        let rows = vec![
            row("cold-join/cpu", "ms", "chitchat 0.13.0", 5.0, 45.0).with("wire", "V0"),
            row("cold-join/cpu", "ms", "chitchat 0.13.0", 5.0, 4.0).with("wire", "V1"),
            row("memory", "B/known node", "foca 2.0.0", 549.0, 12.0),
            row("of no section", "B", "foca 2.0.0", 9.0, 3.0),
        ];
        let page = page(&[(work::ALL[0], rows)], None);
        for part in [
            "|  | Tidings | chitchat V0 | chitchat V1 |\n|---|--:|--:|--:|\n| processor time of both nodes | 5.00 ms | 45.0 ms | 4.00 ms |\n",
            "| with ten keys of 32 bytes | 549 B | 12.0 B |\n",
            "| cold-join/cpu | keys 10 | chitchat V1 | 4.00 ms | 5.00 ms | 1.25 |\n",
            "| of no section | keys 10 | foca | 3.00 B | 9.00 B | 3.00 |\n",
        ] {
            assert!(page.contains(part), "{part}{page}");
        }
        assert!(!page.contains("## Crash"), "{page}");
    }

    #[test]
    fn each_line_is_of_a_work() {
        let works = work::ALL.map(|work| work.name);
        for line in SECTIONS.iter().flat_map(|section| section.lines) {
            let name = line.measure.split('/').next().unwrap_or_default();
            assert!(works.contains(&name), "{}", line.measure);
        }
    }
}
