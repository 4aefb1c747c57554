//! The `instructions` workload: the number of CPU instructions in one idle exchange.

use std::process::Command;

use chitchat::ProtocolVersion;

use crate::library_versions;
use crate::peer_libraries::chitchat_pair::ChitchatPair;
use crate::result_row::{BetterDirection, Row};
use crate::synthetic_data;
use crate::tidings_nodes::directly_linked_nodes::DirectlyLinkedNodes;
use crate::tidings_nodes::prebuilt_cluster::PrebuiltCluster;
use crate::workload::{BenchContext, Workload};

/// Counts the CPU instructions of one exchange between two nodes that already agree, set up as in the
/// `idle-exchange` workload.
///
/// The benchmark runs itself under valgrind twice, with different numbers of exchanges. It divides the
/// difference in instructions by the difference in exchanges. Unlike CPU time, the result does not change on
/// a busy machine. Without valgrind, the rows have no measurement.
pub(crate) const WORKLOAD: Workload = Workload { name: "instructions", run };

fn run(bench: &BenchContext<'_>) -> Vec<Row> {
    let mut rows = Vec::new();
    for node_count in bench.full_or_quick(vec![100, 1_000], vec![20]) {
        bench.report_progress(&format!("instructions, {node_count} nodes"));
        let [ours, theirs] =
            ["ours", "chitchat"].map(|implementation| instructions_per_exchange(implementation, node_count));
        let row = Row::new(
            "instructions/idle-exchange",
            "instructions",
            BetterDirection::Less,
            ours.as_ref().ok().copied(),
        );
        let row = row.with_param("nodes", node_count).with_param("keys", 10).with_param("wire", "V0");
        let row = row.with_peer(library_versions::chitchat_label(), theirs.as_ref().ok().copied(), 0.0);
        rows.push(match ours.and(theirs) {
            Ok(_) => row,
            Err(error) => row.with_note(error),
        });
    }
    rows
}

/// Returns the instructions per idle exchange of `implementation`, or the reason why they could not be
/// counted.
fn instructions_per_exchange(implementation: &str, node_count: usize) -> Result<f64, String> {
    let few_exchanges = 4;
    let many_exchanges = 12;
    let few_instructions = count_instructions(implementation, node_count, few_exchanges);
    let many_instructions = count_instructions(implementation, node_count, many_exchanges);
    let baseline = few_instructions?;
    Ok((many_instructions? - baseline) / f64::from(many_exchanges - few_exchanges))
}

fn count_instructions(implementation: &str, node_count: usize, exchanges: u32) -> Result<f64, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut valgrind = Command::new("valgrind");
    valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]).arg(program);
    let output = valgrind
        .args(["--exchanges", implementation, &node_count.to_string(), &exchanges.to_string()])
        .output();
    let output =
        output.map_err(|_| "cannot count instructions, because valgrind could not be started".to_owned())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let summary_line =
        stderr.lines().find_map(|line| line.split_once("I refs:").or_else(|| line.split_once("I   refs:")));
    let digits: String = summary_line.map_or_else(String::new, |(_, number)| number.replace(',', ""));
    digits.trim().parse().map_err(|_| "the output of valgrind contains no instruction count".to_owned())
}

/// Runs `exchanges` idle exchanges, as the process that valgrind measures. Returns `false` if
/// `implementation` is neither `ours` nor `chitchat`.
pub(crate) fn run_idle_exchanges(implementation: &str, node_count: usize, exchanges: u64) -> bool {
    match implementation {
        "ours" => {
            let cluster = PrebuiltCluster::new(node_count, 10);
            // The first exchanges are not idle, because the two nodes still learn each other's state.
            DirectlyLinkedNodes::pair_simulating_cluster(&cluster).run_exchanges(20 + exchanges);
        }
        "chitchat" => {
            let pair = ChitchatPair::new(ProtocolVersion::V0);
            for side in 0..2 {
                pair.preload_members(side, node_count, 10, |owner, _| {
                    synthetic_data::key_rewrite_count(owner)
                });
            }
            for _ in 0..exchanges {
                pair.run_exchange();
            }
        }
        _ => return false,
    }
    true
}
