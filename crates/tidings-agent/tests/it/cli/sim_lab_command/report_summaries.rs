//! Tests that the reports of `sim run` and `sim lab` start with a correct summary of the measured result in
//! plain sentences.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::{CommandOutput, run_tidings};

fn scenario_path(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
    dir.join(name).with_extension("toml").to_string_lossy().into_owned()
}

/// Runs a scenario from `scenarios/`, asserts that it violates none of the protocol's promises (invariants),
/// and returns its JSON report.
fn run_bundled_scenario(name: &str, seed: u64) -> Value {
    let output =
        run_tidings(&["sim", "run", &scenario_path(name), "--seed", &seed.to_string(), "-o", "json"]);
    assert_eq!(output.exit_code, Some(0), "{name}, seed {seed}: {}", output.stderr);
    serde_json::from_str(&output.stdout).expect("a JSON report")
}

fn run_scenario_text(scenario: &str) -> CommandOutput {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, scenario).expect("the scenario is written");
    run_tidings(&["sim", "run", &file.path().to_string_lossy()])
}

fn first_paragraph(output: &CommandOutput) -> &str {
    output.stdout.split("\n\n").next().unwrap_or_default()
}

fn as_count(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a count"))
}

#[test]
fn text_report_starts_with_the_json_summary() {
    let report = run_bundled_scenario("crash", 1);
    let output = run_tidings(&["sim", "run", &scenario_path("crash")]);
    let lines: Vec<_> = first_paragraph(&output).lines().collect();
    assert_eq!(json!(lines), report["summary"]);
    assert!(lines.iter().all(|line| line.ends_with('.') && line.len() <= 110), "{lines:#?}");
    assert!(lines.contains(&"No running node was marked as unreachable."), "{lines:#?}");
}

#[test]
fn crash_detection_time_matches_the_event_trace() {
    let report = run_bundled_scenario("crash", 1);
    let crash = &report["measured"]["crashes"][0];
    let trace = run_tidings(&["sim", "replay", &scenario_path("crash"), "--to", "29s"]).stdout;
    let conviction_lines = trace.lines().filter(|line| line.contains("node-9 Unreachable"));
    let times_us: Vec<u64> =
        conviction_lines.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    assert_eq!((&crash["node"], &crash["detected_by"], times_us.len()), (&json!(9), &json!(15), 15));
    assert_eq!(as_count(&crash["at_ms"]) + as_count(&crash["took_ms"]), times_us[14] / 1_000);
}

#[test]
fn only_one_of_two_conflicting_change_requests_succeeds() {
    for seed in 1..=5 {
        let report = run_bundled_scenario("ownership", seed);
        let requests = report["measured"]["requests"].as_array().expect("requests");
        let mut results: Vec<_> = requests.iter().map(|request| request["result"].as_str()).collect();
        results.sort_unstable();
        assert_eq!(results, [Some("conflict"), Some("granted")], "seed {seed}");
    }
}

#[test]
fn rumors_deliver_a_write_much_sooner_than_anti_entropy() {
    let [anti_entropy, rumors] =
        ["anti-entropy", "rumors"].map(|name| run_bundled_scenario(name, 1)["measured"].clone());
    let anti_entropy_write = &anti_entropy["writes"][0];
    let rumor_write = &rumors["writes"][0];
    assert_eq!(
        (&anti_entropy_write["by_rumor"], &anti_entropy_write["by_anti_entropy"]),
        (&json!(0), &json!(99))
    );
    assert!(as_count(&rumor_write["by_rumor"]) >= 90, "{rumor_write}");
    assert!(10 * as_count(&rumor_write["took_ms"]) < as_count(&anti_entropy_write["took_ms"]));
    assert_eq!(
        anti_entropy["convergence"],
        json!({ "after": "write", "took_ms": anti_entropy_write["took_ms"] })
    );
}

#[test]
fn gossip_mode_determines_the_message_kinds() {
    for (mode, sent_kinds, absent_kinds) in [
        ("push", &["push"][..], &["syn", "ack2", "rumor"][..]),
        ("pull", &["pull", "ack"], &["push", "syn", "ack2", "rumor"]),
        ("push-pull", &["syn", "ack", "ack2"], &["push", "pull", "rumor"]),
    ] {
        let report = run_bundled_scenario(mode, 1);
        let traffic = &report["measured"]["writes"][0]["traffic"];
        let count = |kind: &&str| as_count(&traffic["messages"][kind]);
        assert!(sent_kinds.iter().all(|kind| count(kind) > 0), "{mode}: {traffic}");
        assert!(absent_kinds.iter().all(|kind| count(kind) == 0), "{mode}: {traffic}");
        let targets = &traffic["targets"];
        assert!(
            count(&sent_kinds[0]) >= as_count(&targets["live"]) + as_count(&targets["seed"]),
            "{mode}: {traffic}"
        );
    }
}

#[test]
fn partitioned_nodes_gossip_with_live_unreachable_and_seed_nodes() {
    let measured = &run_bundled_scenario("targets", 1)["measured"];
    for target in ["live", "unreachable", "seed"] {
        assert!(as_count(&measured["traffic"]["targets"][target]) > 0, "{target}: {measured}");
    }
    assert_eq!(measured["at_rest"]["targets"]["unreachable"], 0);
    assert_eq!(measured["marked_while_running"], 10);
    assert_eq!(measured["convergence"]["after"], "fault_end");
    assert!(as_count(&measured["convergence"]["took_ms"]) > 0);
}

#[test]
fn split_cluster_merges_only_with_periodic_seed_gossip() {
    let read_scenario = |name| fs::read_to_string(scenario_path(name)).expect("the scenario exists");
    assert_eq!(
        read_scenario("islands").replace("seed-rule = false", "seed-rule = true"),
        read_scenario("islands-with-seed-rule")
    );
    for seed in 1..=10 {
        let without_seed_rule = &run_bundled_scenario("islands", seed)["measured"];
        assert_eq!(without_seed_rule["islands"], json!([[0, 1], [2, 3]]), "seed {seed}");
        assert_eq!(without_seed_rule["convergence"], Value::Null, "seed {seed}");
        let with_seed_rule = &run_bundled_scenario("islands-with-seed-rule", seed)["measured"];
        assert_eq!(with_seed_rule["islands"], json!([]), "seed {seed}");
        assert!(as_count(&with_seed_rule["convergence"]["took_ms"]) > 0, "seed {seed}");
    }
}

#[test]
fn split_despite_seed_gossip_is_an_invariant_violation() {
    // The only seed is gone for good before the other two nodes can meet through it.
    let output = run_scenario_text(
        r#"name = "no seed left"
        nodes = 3
        start = "1s"
        chaos = "10s"
        step = [{ at = "0s", do = "split", sides = [[0], [1], [2]] }, { at = "5s", do = "crash", node = 0, stays = true }]"#,
    );
    output.assert_failed(1, "the protocol broke promise L2");
    let summary = first_paragraph(&output);
    assert!(summary.starts_with("The cluster did not converge."), "{summary}");
    assert!(summary.contains("2 islands that do not know each other: node 1; node 2."), "{summary}");
}

#[test]
fn summary_reports_lost_writes_unanswered_requests_and_undetected_crashes() {
    let output = run_scenario_text(
        r#"name = "an isolated owner"
        nodes = 3
        chaos = "20s"
        step = [
            { at = "5s", for = "10s", do = "split", sides = [[0, 1], [2]] },
            { at = "6s", do = "set", node = 2, key = "color" },
            { at = "6s", do = "request", node = 1, owner = 2, key = "k", wait = "1s" },
            { at = "6100ms", do = "crash", node = 2 },
            { at = "6200ms", do = "restart", node = 2, disk = "lost" },
        ]"#,
    );
    let summary = first_paragraph(&output);
    for sentence in [
        "Node 2's write of \"color\" reached only 0 of 2 other nodes.",
        "Node 1's request to change \"k\" on node 2 timed out.",
        "Node 2 crashed, and no node marked it as unreachable while it was down.",
    ] {
        assert!(summary.contains(sentence), "{summary}{}", output.stderr);
    }
}

#[test]
fn summary_reports_many_writes_as_one_total() {
    let output = run_scenario_text(
        r#"name = "many writes"
        nodes = 3
        chaos = "15s"
        step = [{ at = "5s", every = "1s", do = "set", node = 2, key = "color" }]"#,
    );
    let summary = first_paragraph(&output);
    assert!(summary.contains("Of 10 writes, 10 reached all other running nodes."), "{summary}");
    assert_eq!(summary.lines().count(), 3, "{summary}");
}

#[test]
fn rejects_invalid_scenario_settings() {
    for (line, reason) in [("seed-rule = \"off\"", "line 4"), ("start = \"10s\"", "`start` is 10s")] {
        let output = run_scenario_text(&format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{line}\n"));
        assert!(output.exit_code == Some(2) && output.stderr.contains(reason), "{}", output.stderr);
    }
}

#[test]
fn spread_experiment_with_few_runs_gives_no_verdict() {
    let output = run_tidings(&["sim", "lab", "spread", "--nodes", "100,1000", "--runs", "5", "--no-report"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stdout);
    assert!(output.stdout.contains("none checked") && !output.stdout.contains("all ok"), "{}", output.stdout);
    let row = output.stdout.lines().find(|line| line.starts_with("push-pull") && line.contains(" rounds "));
    let rounds: f64 = row.and_then(|row| row.split_whitespace().nth(6)?.parse().ok()).expect("a mean");
    let summary = first_paragraph(&output);
    assert!(summary.contains(&format!("With push-pull, {rounds:.1} for 100 nodes")), "{summary}");
}

#[test]
fn load_balancing_summary_matches_the_result_table() {
    let output = run_tidings(&["sim", "lab", "balancing", "--runs", "1", "--no-report"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stdout);
    let row = output.stdout.lines().find(|line| line.starts_with("least-load   1 "));
    let wait = row.and_then(|row| row.split_whitespace().nth(3)).expect("a wait");
    assert!(first_paragraph(&output).contains(&format!("{wait} with figures 1 s old")), "{}", output.stdout);
}
