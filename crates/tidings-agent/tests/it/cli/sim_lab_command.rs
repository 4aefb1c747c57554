//! Tests `tidings sim lab`, which runs experiments and reports them as JSON rows, as a table, or as HTML and
//! Markdown.

mod report_summaries;

use std::fs;

use serde_json::{Value, json};

use crate::harness::{CommandOutput, run_tidings, tidings_command};

fn parse_rows(output: &CommandOutput) -> Vec<Value> {
    serde_json::from_str(&output.stdout).expect("an array of rows")
}

#[test]
fn lab_with_json_output_prints_rows_and_writes_no_files() {
    let dir = tempfile::tempdir().expect("a folder");
    let command_line = "sim lab spread --mode push-pull,push --nodes 100 --runs 100 --seed-number 2 -o json";
    let args = command_line.split(' ');
    let output: CommandOutput =
        tidings_command().args(args).current_dir(&dir).output().expect("the binary runs").into();
    assert_eq!((output.exit_code, output.stderr.as_str()), (Some(0), ""), "{}", output.stdout);
    assert_eq!(fs::read_dir(&dir).expect("a folder").count(), 0);
    let rows = parse_rows(&output);
    let rounds_row = rows.iter().find(|row| row["params"]["metric"] == "rounds").expect("a mean");
    let params = json!({
        "mode": "push-pull", "nodes": 100, "fanout": 1, "loss": 0.0, "timing": "sync", "metric": "rounds",
    });
    assert_eq!((&rounds_row["experiment"], &rounds_row["params"]), (&json!("spread"), &params));
    let measured = rounds_row["measured"].as_f64().expect("a number");
    assert!((6.33..6.73).contains(&measured), "{measured}");
    assert_eq!((&rounds_row["expected"], &rounds_row["ok"]), (&json!(6.53), &json!(true)));
    for field in ["low", "high"] {
        assert!(rounds_row[field].is_f64(), "{field} in {rounds_row}");
    }
    for timing in ["sync", "event", "event-0.1T", "protocol"] {
        assert!(rows.iter().any(|row| row["params"]["timing"] == timing), "{timing}");
    }
}

#[test]
fn same_rng_seed_gives_the_same_experiment_results() {
    let run_lab = |seed| {
        run_tidings(&["sim", "lab", "heal", "--runs", "1", "-o", "jsonl", "--seed-number", seed]).stdout
    };
    let seed_7_rows = run_lab("7");
    assert_eq!(seed_7_rows, run_lab("7"));
    assert_ne!(seed_7_rows, run_lab("8"));
    assert!(seed_7_rows.lines().all(|row| serde_json::from_str::<Value>(row).is_ok()));
}

#[test]
fn lab_prints_a_table_and_writes_html_and_markdown_reports() {
    let dir = tempfile::tempdir().expect("a folder");
    let args = ["sim", "lab", "spread", "--nodes", "50", "--runs", "100", "--docs", "pages/lab.md"];
    let output: CommandOutput =
        tidings_command().args(args).current_dir(&dir).output().expect("the binary runs").into();
    assert_eq!(output.exit_code, Some(0), "{}{}", output.stdout, output.stderr);
    assert!(
        output.stdout.contains("measured  expected  accepted") && output.stdout.contains("all ok"),
        "{}",
        output.stdout
    );
    assert!(output.stdout.contains("report: tidings-lab/spread.html"), "{}", output.stdout);
    let read_file = |path: &str| fs::read_to_string(dir.path().join(path)).expect("it was written");
    assert!(read_file("tidings-lab/spread.html").contains("<svg"));
    assert!(read_file("tidings-lab/spread-2.svg").starts_with("<svg"));
    let page = read_file("pages/lab.md");
    assert!(
        page.contains("| nodes | push | pull | push-pull |") && page.contains("](lab/spread-1.svg)"),
        "{page}"
    );
    assert!(!page.contains("a crash"), "nothing of what was not measured: {page}");
    assert!(read_file("pages/lab/spread-1.svg").starts_with("<svg"));
}

#[test]
fn result_outside_the_accepted_range_exits_with_1() {
    // The accepted ranges are for the mean of many runs, so a single run misses at least one of them.
    let output = run_tidings(&["sim", "lab", "rumors", "--runs", "1", "-o", "json"]);
    output.assert_failed(1, " fell outside the accepted range");
    let rows = parse_rows(&output);
    assert!(rows.iter().any(|row| row["ok"] == false));
    let metrics = ["residue", "traffic", "t_ave", "t_last"];
    for (table, k) in (1..=5).flat_map(|k| [(1, k), (2, k)]).chain([(3, 1), (3, 2), (3, 3)]) {
        for metric in metrics {
            let params = json!({"table": table, "k": k, "metric": metric});
            assert!(rows.iter().any(|row| row["params"] == params), "{params}");
        }
    }
}

#[test]
fn invalid_experiment_parameters_exit_with_2() {
    for (args, expected_message) in [
        (
            &["gossip"][..],
            "spread, scale, rumors, mongering, messages, broadcast, staleness, flow, digest, detect, detection, sick-links, heal, join, balancing, all",
        ),
        (&[], "<NAME>"),
        (&["rumors", "--nodes", "100"], "apply only to the `spread` experiment"),
        (&["all", "--loss", "0.1"], "apply only to the `spread` experiment"),
        (
            &["spread", "--mode", "shout"],
            "invalid gossip mode: use `push`, `pull` or `push-pull` (separate several modes with commas)",
        ),
        (&["spread", "--nodes", "1"], "expected a number from 2 to 10000000"),
        (&["spread", "--fanout", "0"], "1..=32"),
        (&["spread", "--loss", "1"], "expected a fraction from 0 to 0.9"),
        (&["spread", "--runs", "0"], "--runs"),
        (&["spread", "--no-report", "--out", "x"], "cannot be used with"),
    ] {
        let output = run_tidings(&[&["sim", "lab"][..], args].concat());
        output.assert_failed(2, expected_message);
        assert_eq!(output.stdout, "", "{args:?}");
    }
}

#[test]
fn unwritable_report_directory_fails_before_the_experiment_runs() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let out_dir = file.path().join("folder");
    let output = run_tidings(&["sim", "lab", "spread", "--out", out_dir.to_str().expect("a proper path")]);
    output.assert_failed(1, &format!("cannot write {}: ", out_dir.display()));
    assert_eq!(output.stdout, "");
}
