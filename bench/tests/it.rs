//! Runs the benchmark program with `--quick`, and checks its table, its JSON output and its exit status.

use std::process::{Command, Output};

use serde_json::Value;

fn run_bench(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidings-bench"));
    command.args(args).output().expect("the program runs")
}

fn json_rows(args: &[&str]) -> Vec<Value> {
    let output = run_bench(args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("an array of objects")
}

/// Returns a description of the first problem with a JSON row, or `None` if the row is well formed.
fn find_row_problem(row: &Value) -> Option<&'static str> {
    let number = |name: &str| row[name].as_f64();
    let is_number_or_null = |name: &str| row[name].is_null() || row[name].is_f64();
    let expected_keys =
        ["better", "comparable", "goal", "ours", "params", "peer", "ratio", "theirs", "unit", "work"];
    if !row.as_object().is_some_and(|object| object.keys().map(String::as_str).eq(expected_keys)) {
        return Some("unexpected set of fields");
    }
    if !row["work"].is_string() || !row["unit"].is_string() || !row["params"].is_object() {
        return Some("invalid work, unit or params");
    }
    if !["goal", "ours", "ratio", "theirs"].into_iter().all(is_number_or_null) {
        return Some("a measurement is not a number");
    }
    if !row["comparable"].is_boolean() {
        return Some("invalid comparable");
    }
    let is_valid_peer = |peer: &str| {
        let libraries = ["chitchat", "foca", "hrw-hash", "hashring"];
        let programs = ["baseline", "etcd", "Valkey", "serf", "Consul"];
        // A program that is not installed has no version.
        let Some((name, version)) = peer.split_once(' ') else { return programs.contains(&peer) };
        (libraries.contains(&name) || programs.contains(&name))
            && version.split('.').all(|part| part.parse::<u32>().is_ok())
    };
    if !(row["peer"].is_null() || row["peer"].as_str().is_some_and(is_valid_peer)) {
        return Some("invalid peer");
    }
    let lower_is_better = match row["better"].as_str() {
        Some("less") => true,
        Some("more") => false,
        _ => return Some("invalid better"),
    };
    let ours = number("ours");
    let theirs = number("theirs");
    match (number("ratio"), ours, theirs) {
        (None, Some(_), Some(_)) => Some("the ratio is missing"),
        (Some(_), None, _) | (Some(_), _, None) => Some("a ratio without both measurements"),
        (Some(ratio), Some(ours), Some(theirs)) if ours != theirs && ratio != 1.0 => {
            let is_peer_better = if lower_is_better { ours > theirs } else { ours < theirs };
            (is_peer_better != (ratio > 1.0)).then_some("the ratio is inverted")
        }
        _ => None,
    }
}

#[test]
fn every_workload_produces_well_formed_json_rows() {
    let rows = json_rows(&["--quick", "-o", "json"]);
    for row in &rows {
        assert_eq!(find_row_problem(row), None, "{row}");
    }
    let workloads = String::from_utf8(run_bench(&["--list"]).stdout).expect("text");
    assert_eq!(workloads.lines().count(), 28);
    for workload in workloads.lines() {
        let belongs_to_workload =
            |row: &&Value| row["work"].as_str().is_some_and(|name| name.starts_with(workload));
        let workload_rows: Vec<_> = rows.iter().filter(belongs_to_workload).collect();
        assert!(!workload_rows.is_empty(), "{workload} has no row");
        // `instructions` and the `real-` workloads need programs that may be missing, and
        // `encryption` has no peer.
        let has_both_measurements = |row: &&&Value| row["ours"].is_f64() && row["theirs"].is_f64();
        assert!(
            ["instructions", "encryption"].contains(&workload)
                || workload.starts_with("real-")
                || workload_rows.iter().any(|row| has_both_measurements(&row)),
            "{workload} has no measurements"
        );
    }
}

#[test]
fn missing_programs_are_explained_in_notes() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidings-bench"));
    command.args(["real", "--quick", "--agent", "no-agent", "--baseline", "no-baseline"]).env("PATH", "");
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8_lossy(&output.stdout);
    for note in [
        "cannot measure Tidings: no-agent does not exist",
        "cannot measure baseline: no-baseline does not exist",
        "cannot measure etcd: etcd is not on PATH",
        "cannot measure Valkey: valkey-server is not on PATH",
        "cannot measure serf: serf is not on PATH",
        "cannot measure Consul: consul is not on PATH",
    ] {
        assert!(table.contains(note), "{note}\n{table}");
    }
}

#[test]
fn row_checker_detects_malformed_rows() {
    let row = serde_json::json!({
        "work": "w", "params": {}, "peer": "foca 2.0.0", "theirs": 2.0, "ours": 4.0, "ratio": 2.0, "unit": "s",
        "better": "less", "goal": null, "comparable": true,
    });
    assert_eq!(find_row_problem(&row), None);
    let problem_with = |name: &str, value: Value| {
        let mut row = row.clone();
        row[name] = value;
        find_row_problem(&row)
    };
    assert_eq!(problem_with("better", "more".into()), Some("the ratio is inverted"));
    assert_eq!(problem_with("theirs", Value::Null), Some("a ratio without both measurements"));
    assert_eq!(problem_with("peer", "foca".into()), Some("invalid peer"));
    assert_eq!(problem_with("note", "more".into()), Some("unexpected set of fields"));
}

#[test]
fn runs_only_the_selected_workloads() {
    let rows = json_rows(&["idle-ex", "--quick", "-o", "json"]);
    assert!(!rows.is_empty());
    assert!(
        rows.iter()
            .all(|row| row["work"].as_str().is_some_and(|workload| workload.starts_with("idle-exchange")))
    );
}

#[test]
fn invalid_arguments_exit_with_status_two() {
    for args in [&["--nonsense"][..], &["-o", "xml"], &["no-such-work"]] {
        let output = run_bench(args);
        assert_eq!((output.status.code(), output.stdout.is_empty()), (Some(2), true), "{args:?}");
    }
}

#[test]
fn prints_a_table_on_stdout_and_progress_on_stderr() {
    let output = run_bench(&["largest", "--quick"]);
    let table = String::from_utf8_lossy(&output.stdout);
    let progress = String::from_utf8_lossy(&output.stderr);
    assert!(
        table.starts_with("workload")
            && table.contains("ratio above 1 means that the other library is better"),
        "{table}"
    );
    assert!(progress.contains("largest, up to"), "{progress}");
}
