//! The reports of `sim run` and `sim lab` start with the measured result in plain sentences.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::{Done, run};

fn example(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
    folder.join(name).with_extension("toml").to_string_lossy().into_owned()
}

/// Runs an example scenario that must keep all promises, and returns its JSON report.
fn report(name: &str, seed: u64) -> Value {
    let done = run(&["sim", "run", &example(name), "--seed", &seed.to_string(), "-o", "json"]);
    assert_eq!(done.code, Some(0), "{name}, seed {seed}: {}", done.err);
    serde_json::from_str(&done.out).expect("a JSON report")
}

fn run_text(scenario: &str) -> Done {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, scenario).expect("the scenario is written");
    run(&["sim", "run", &file.path().to_string_lossy()])
}

fn first_paragraph(done: &Done) -> &str {
    done.out.split("\n\n").next().unwrap_or_default()
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a count"))
}

#[test]
fn the_first_paragraph_is_the_summary_of_the_json_report() {
    let report = report("crash", 1);
    let done = run(&["sim", "run", &example("crash")]);
    let lines: Vec<_> = first_paragraph(&done).lines().collect();
    assert_eq!(json!(lines), report["summary"]);
    assert!(lines.iter().all(|line| line.ends_with('.') && line.len() <= 110), "{lines:#?}");
    assert!(lines.contains(&"No running node was marked as unreachable."), "{lines:#?}");
}

#[test]
fn the_detection_time_is_that_of_the_last_marking_in_the_trace() {
    let report = report("crash", 1);
    let crash = &report["measured"]["crashes"][0];
    let trace = run(&["sim", "replay", &example("crash"), "--to", "29s"]).out;
    let markings = trace.lines().filter(|line| line.contains("node-9 Unreachable"));
    let micros: Vec<u64> = markings.filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    assert_eq!((&crash["node"], &crash["detected_by"], micros.len()), (&json!(9), &json!(15), 15));
    assert_eq!(number(&crash["at_ms"]) + number(&crash["took_ms"]), micros[14] / 1_000);
}

#[test]
fn of_two_requests_based_on_one_version_only_one_is_granted() {
    for seed in 1..=5 {
        let report = report("ownership", seed);
        let requests = report["measured"]["requests"].as_array().expect("requests");
        let mut results: Vec<_> = requests.iter().map(|request| request["result"].as_str()).collect();
        results.sort_unstable();
        assert_eq!(results, [Some("conflict"), Some("granted")], "seed {seed}");
    }
}

#[test]
fn rumors_deliver_a_write_much_sooner_than_anti_entropy() {
    let [slow, fast] = ["anti-entropy", "rumors"].map(|name| report(name, 1)["measured"].clone());
    let slow_write = &slow["writes"][0];
    let fast_write = &fast["writes"][0];
    assert_eq!((&slow_write["by_rumor"], &slow_write["by_anti_entropy"]), (&json!(0), &json!(99)));
    assert!(number(&fast_write["by_rumor"]) >= 90, "{fast_write}");
    assert!(10 * number(&fast_write["took_ms"]) < number(&slow_write["took_ms"]));
    assert_eq!(slow["convergence"], json!({ "after": "write", "took_ms": slow_write["took_ms"] }));
}

#[test]
fn each_mode_sends_its_own_messages() {
    for (mode, sent, absent) in [
        ("push", &["push"][..], &["syn", "ack2", "rumor"][..]),
        ("pull", &["pull", "ack"], &["push", "syn", "ack2", "rumor"]),
        ("push-pull", &["syn", "ack", "ack2"], &["push", "pull", "rumor"]),
    ] {
        let report = report(mode, 1);
        let traffic = &report["measured"]["writes"][0]["traffic"];
        let count = |kind: &&str| number(&traffic["messages"][kind]);
        assert!(sent.iter().all(|kind| count(kind) > 0), "{mode}: {traffic}");
        assert!(absent.iter().all(|kind| count(kind) == 0), "{mode}: {traffic}");
        let targets = &traffic["targets"];
        assert!(count(&sent[0]) >= number(&targets["live"]) + number(&targets["seed"]), "{mode}: {traffic}");
    }
}

#[test]
fn a_partition_makes_rounds_choose_all_three_targets() {
    let measured = &report("targets", 1)["measured"];
    for target in ["live", "unreachable", "seed"] {
        assert!(number(&measured["traffic"]["targets"][target]) > 0, "{target}: {measured}");
    }
    assert_eq!(measured["at_rest"]["targets"]["unreachable"], 0);
    assert_eq!(measured["marked_while_running"], 10);
    assert_eq!(measured["convergence"]["after"], "fault_end");
    assert!(number(&measured["convergence"]["took_ms"]) > 0);
}

#[test]
fn four_seeds_stay_two_islands_unless_the_seed_rule_is_on() {
    let read = |name| fs::read_to_string(example(name)).expect("the scenario exists");
    assert_eq!(
        read("islands").replace("seed-rule = false", "seed-rule = true"),
        read("islands-with-seed-rule")
    );
    for seed in 1..=10 {
        let without = &report("islands", seed)["measured"];
        assert_eq!(without["islands"], json!([[0, 1], [2, 3]]), "seed {seed}");
        assert_eq!(without["convergence"], Value::Null, "seed {seed}");
        let with = &report("islands-with-seed-rule", seed)["measured"];
        assert_eq!(with["islands"], json!([]), "seed {seed}");
        assert!(number(&with["convergence"]["took_ms"]) > 0, "seed {seed}");
    }
}

#[test]
fn islands_break_a_promise_when_the_seed_rule_is_on() {
    // The only seed is gone for good before the other two nodes can meet through it.
    let done = run_text(
        r#"name = "no seed left"
        nodes = 3
        start = "1s"
        chaos = "10s"
        step = [{ at = "0s", do = "split", sides = [[0], [1], [2]] }, { at = "5s", do = "crash", node = 0, stays = true }]"#,
    );
    done.failed(1, "breaks L2");
    let summary = first_paragraph(&done);
    assert!(summary.starts_with("The cluster did not converge."), "{summary}");
    assert!(summary.contains("2 islands that do not know each other: node 1; node 2."), "{summary}");
}

#[test]
fn lost_writes_unanswered_requests_and_unnoticed_crashes_are_reported_as_such() {
    let done = run_text(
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
    let summary = first_paragraph(&done);
    for sentence in [
        "Node 2's write of \"color\" reached only 0 of 2 other nodes.",
        "Node 1's request to change \"k\" on node 2 timed out.",
        "Node 2 crashed, and no node marked it as unreachable while it was down.",
    ] {
        assert!(summary.contains(sentence), "{summary}{}", done.err);
    }
}

#[test]
fn many_writes_are_summarised() {
    let done = run_text(
        r#"name = "many writes"
        nodes = 3
        chaos = "15s"
        step = [{ at = "5s", every = "1s", do = "set", node = 2, key = "color" }]"#,
    );
    let summary = first_paragraph(&done);
    assert!(summary.contains("Of 10 writes, 10 reached all other running nodes."), "{summary}");
    assert_eq!(summary.lines().count(), 3, "{summary}");
}

#[test]
fn invalid_setup_keys_are_refused() {
    for (line, reason) in [("seed-rule = \"off\"", "line 4"), ("start = \"10s\"", "start is 10s")] {
        let done = run_text(&format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{line}\n"));
        assert!(done.code == Some(2) && done.err.contains(reason), "{}", done.err);
    }
}

#[test]
fn a_small_sample_of_spread_is_summarised_but_not_judged() {
    let done = run(&["sim", "lab", "spread", "--nodes", "100,1000", "--runs", "5", "--no-report"]);
    assert_eq!(done.code, Some(0), "{}", done.out);
    assert!(done.out.contains("none of them judged") && !done.out.contains("all ok"), "{}", done.out);
    let row = done.out.lines().find(|line| line.starts_with("push-pull") && line.contains(" rounds "));
    let rounds: f64 = row.and_then(|row| row.split_whitespace().nth(6)?.parse().ok()).expect("a mean");
    let summary = first_paragraph(&done);
    assert!(summary.contains(&format!("With push-pull, {rounds:.1} for 100 nodes")), "{summary}");
}

#[test]
fn balancing_is_summarised_with_the_figures_of_its_table() {
    let done = run(&["sim", "lab", "balancing", "--runs", "1", "--no-report"]);
    assert_eq!(done.code, Some(0), "{}", done.out);
    let row = done.out.lines().find(|line| line.starts_with("least-load   1 "));
    let wait = row.and_then(|row| row.split_whitespace().nth(3)).expect("a wait");
    assert!(first_paragraph(&done).contains(&format!("{wait} with figures 1 s old")), "{}", done.out);
}
