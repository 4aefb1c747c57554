//! Benchmarks Tidings against its peers, with the same workloads in the same run: the libraries chitchat and
//! foca in virtual time, and etcd, Valkey, serf and Consul as real processes.
//!
//! Each workload returns rows that put a peer's measurement next to that of Tidings. The program prints them
//! as a table or as JSON, and can write a Markdown report. `README.md` explains how to read the results.

mod cli;
mod cpu_time;
mod false_positives_chart;
mod library_versions;
mod markdown_report;
mod peer_libraries;
mod process_usage;
mod real_systems;
mod result_row;
mod simulated_cluster;
mod statistics;
mod synthetic_data;
mod terminal_table;
mod tidings_nodes;
mod workload;

use std::alloc::System;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, bail};
use cap::Cap;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use indicatif::{ProgressBar, ProgressStyle};

use cli::{Cli, OutputFormat};
use result_row::Row;
use workload::{BenchContext, Workload};

/// The allocator that counts allocated bytes for the memory workload. It costs one addition per allocation,
/// for Tidings and the compared libraries alike.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    if cli.list {
        for workload in workload::ALL_WORKLOADS {
            println!("{}", workload.name);
        }
        return Ok(());
    }
    if let Some([implementation, nodes, exchanges]) = cli.exchanges.as_deref() {
        if !workload::cpu_instruction_count::run_idle_exchanges(
            implementation,
            nodes.parse()?,
            exchanges.parse()?,
        ) {
            bail!("unknown library {implementation:?}: expected `ours` or `chitchat`");
        }
        return Ok(());
    }
    let workloads = select_workloads(&cli.works);
    if cli.docs.is_some() && (cli.quick || !cli.works.is_empty()) {
        let message = "--docs cannot be combined with --quick or workload names, because the report needs all workloads at full size";
        Cli::command().error(ErrorKind::ArgumentConflict, message).exit();
    }
    let results = run_workloads(&workloads, &cli);
    let rows = || results.iter().flat_map(|(_, rows)| rows);
    match cli.output {
        OutputFormat::Table => print!("{}", terminal_table::render_table(&results)),
        OutputFormat::Json => println!("{}", serde_json::to_string_pretty(&rows().collect::<Vec<_>>())?),
    }
    if let Some(page_path) = cli.docs {
        write_markdown_report(&page_path, &results)
            .with_context(|| format!("cannot write the report {}", page_path.display()))?;
    }
    Ok(())
}

/// Writes the Markdown report to `page_path`, and its chart to a sibling folder with the same name as the
/// report. Creates any missing directories.
fn write_markdown_report(page_path: &Path, results: &[(Workload, Vec<Row>)]) -> std::io::Result<()> {
    if let Some(parent) = page_path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    let folder = page_path.with_extension("");
    let mut image_markdown = None;
    if let Some(figure) = false_positives_chart::false_positives_chart(results) {
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join(false_positives_chart::FILE_NAME), figure.to_svg())?;
        let folder_name = folder.file_name().unwrap_or_default().to_string_lossy();
        image_markdown =
            Some(format!("![{}]({folder_name}/{})", figure.title, false_positives_chart::FILE_NAME));
    }
    std::fs::write(page_path, markdown_report::render_report(results, image_markdown.as_deref()))
}

/// Returns the workloads whose name contains one of `filters`, or all workloads if there are no filters.
/// Exits with status 2 if a filter matches no workload.
fn select_workloads(filters: &[String]) -> Vec<Workload> {
    for filter in filters {
        if !workload::ALL_WORKLOADS.iter().any(|workload| workload.name.contains(filter.as_str())) {
            let names = workload::ALL_WORKLOADS.map(|workload| workload.name).join(", ");
            let message = format!("no workload name contains {filter:?}; the workloads are {names}");
            Cli::command().error(ErrorKind::InvalidValue, message).exit();
        }
    }
    let is_selected =
        |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()));
    workload::ALL_WORKLOADS.into_iter().filter(|workload| is_selected(workload.name)).collect()
}

/// Runs `workloads` in order and returns the rows of each. Reports progress on stderr.
fn run_workloads(workloads: &[Workload], cli: &Cli) -> Vec<(Workload, Vec<Row>)> {
    let style =
        ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} {msg}").expect("the template is valid");
    let is_terminal = std::io::stderr().is_terminal();
    let bar = if is_terminal { ProgressBar::new(workloads.len() as u64) } else { ProgressBar::hidden() };
    bar.set_style(style);
    let started_at = Instant::now();
    let report_progress = |status: &str| {
        if is_terminal {
            bar.set_message(status.to_owned());
        } else {
            // Progress output is optional, so a closed stderr is not an error.
            let _ = writeln!(std::io::stderr(), "{:>4} s  {status}", started_at.elapsed().as_secs());
        }
    };
    let mut results = Vec::new();
    for &workload in workloads {
        let rows = (workload.run)(&BenchContext {
            is_quick: cli.quick,
            includes_slow_cases: cli.slow,
            agent: &cli.agent,
            baseline: cli.baseline.as_deref(),
            on_progress: &report_progress,
        });
        results.push((workload, rows));
        bar.inc(1);
    }
    bar.finish_and_clear();
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_written_into_a_missing_directory() {
        let directory = std::env::temp_dir().join(format!("tidings-bench-report-{}", std::process::id()));
        let path = directory.join("target/report.md");
        write_markdown_report(&path, &[]).expect("the report is written");
        let report = std::fs::read_to_string(&path).expect("the report exists");
        std::fs::remove_dir_all(&directory).expect("the directory is removed");
        assert!(report.starts_with("# Tidings compared with chitchat and foca"), "{report}");
    }
}
