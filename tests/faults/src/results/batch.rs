//! The subcommand `batch`, which keeps late results from hiding a regression.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::guarantee_checker::{check_history, why_inconclusive};
use crate::results::history_file;
use crate::results::late_shares::LateShares;
use crate::trials::changes::LATE_SHARES_FILE;

#[derive(Args)]
pub(crate) struct BatchArgs {
    /// The directories of finished runs, such as `target/faults/seed-7`
    #[arg(required = true, value_name = "DIR")]
    runs: Vec<PathBuf>,
    /// The recorded shares of late results
    #[arg(long, value_name = "FILE", default_value = "tests/faults/late-shares.json")]
    recorded: PathBuf,
    /// Record the shares of these runs, instead of comparing them
    #[arg(long)]
    update: bool,
}

pub(crate) fn run(args: &BatchArgs) -> Result<ExitCode> {
    if args.update {
        shares_of(&args.runs)?.save(&args.recorded)?;
        println!("wrote {}", args.recorded.display());
        return Ok(ExitCode::SUCCESS);
    }
    let recorded =
        LateShares::load(&args.recorded).context("--recorded must name a file that --update wrote")?;
    let shares = shares_of(&args.runs)?;
    println!("{:<36}{:>12}{:>12}", "RULE", "LATE RUNS", "RECORDED");
    for (rule, share) in &shares.0 {
        let recorded_share = recorded.0.get(rule).map_or_else(|| "unknown".to_owned(), ToString::to_string);
        println!("{rule:<36}{share:>12}{recorded_share:>12}");
    }
    let risen = shares.risen_rules(&recorded);
    if risen.is_empty() {
        println!("\nbatch: no share of late results has risen significantly");
        return Ok(ExitCode::SUCCESS);
    }
    println!("\nbatch: FAILED; late results have become more frequent for {}", risen.join(", "));
    Ok(ExitCode::FAILURE)
}

/// Judges the histories again, so that a change to the checker needs no new runs.
fn shares_of(runs: &[PathBuf]) -> Result<LateShares> {
    let mut shares = LateShares::default();
    for dir in BTreeSet::from_iter(runs) {
        let history = history_file::load(&dir.join("history.jsonl"))
            .context("each directory must be that of a finished run")?;
        let results = check_history(&history);
        if let Some(reason) = why_inconclusive(&history, &results) {
            println!("{} does not count, because {reason}", dir.display());
            continue;
        }
        shares.add_runs(LateShares::of_run(&results));
        let second_part = dir.join("changes").join(LATE_SHARES_FILE);
        if second_part.exists() {
            shares.add_runs(LateShares::load(&second_part)?);
        }
    }
    ensure!(!shares.0.is_empty(), "no run was conclusive; repeat them on an idle machine");
    Ok(shares)
}
