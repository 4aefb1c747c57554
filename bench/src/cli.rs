//! The command-line options of the benchmark program.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

/// Compares Tidings with its peers, such as chitchat, foca and etcd, by running the same workloads on each.
#[derive(Debug, Parser)]
#[command(name = "tidings-bench", max_term_width = 100)]
pub(crate) struct Cli {
    /// Run only the workloads whose name contains one of these strings, such as `idle` or `crash`
    #[arg(value_name = "WORKLOAD")]
    pub(crate) works: Vec<String>,
    /// Output format of the results
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
    /// Also write a Markdown report to FILE, or to bench/target/report.md if FILE is omitted
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true, default_missing_value = DEFAULT_REPORT_PATH)]
    pub(crate) docs: Option<PathBuf>,
    /// Use the smallest sizes and fewest repetitions, only to check that the workloads run
    #[arg(long)]
    pub(crate) quick: bool,
    /// Also run the cases with 1,000 chitchat nodes, which take many minutes
    #[arg(long, conflicts_with = "quick")]
    pub(crate) slow: bool,
    /// The `tidings` executable to measure [default: target/release/tidings in the main workspace]
    #[arg(long, value_name = "PATH", default_value = DEFAULT_AGENT_PATH, hide_default_value = true)]
    pub(crate) agent: PathBuf,
    /// An earlier `tidings` executable, which the `real-` workloads measure as one more peer
    #[arg(long, value_name = "PATH")]
    pub(crate) baseline: Option<PathBuf>,
    /// List the names of the workloads and exit
    #[arg(long)]
    pub(crate) list: bool,
    /// Run only this number of idle exchanges, so that valgrind can count their instructions
    #[arg(long, hide = true, num_args = 3, value_names = ["LIBRARY", "NODES", "EXCHANGES"])]
    pub(crate) exchanges: Option<Vec<String>>,
}

/// The output format of the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A human-readable table
    #[default]
    Table,
    /// A JSON array with one object per measurement
    Json,
}

/// The path of the `tidings` binary that `cargo build --release` produces in the main workspace.
const DEFAULT_AGENT_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/release/tidings");

/// The path of the report that `--docs` writes by default.
const DEFAULT_REPORT_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/report.md");
