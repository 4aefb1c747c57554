//! Tests the simulator's commands for scenarios: `tidings sim fuzz`, `run`, `replay` and `compare`.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::harness::{CommandOutput, run_tidings, tidings_command};

/// Returns the path of the repository's `scenarios` directory.
fn scenarios_dir() -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios").to_string_lossy().into_owned()
}

fn parse_json(output: &CommandOutput) -> Value {
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}{}", output.stdout, output.stderr))
}

/// This test only checks that the trace hash is the same for different thread counts. CI also compares the
/// hashes of builds with and without optimisation.
#[test]
fn fuzz_trace_hash_does_not_depend_on_the_thread_count() {
    let output = run_tidings(&["sim", "fuzz", "--seeds", "0..20", "-o", "json"]);
    let report = parse_json(&output);
    assert_eq!((output.exit_code, output.stderr.as_str()), (Some(0), ""));
    assert_eq!(report["seeds"], 20);
    assert_eq!(report["failures"], Value::Array(Vec::new()));
    let coverage = report["coverage"].as_object().expect("names");
    assert!(coverage.len() >= 20 && coverage.values().all(Value::is_u64), "{coverage:?}");
    assert!(report["simulated_hours"].as_f64().is_some_and(|hours| hours > 0.1));
    assert!(report["core_seconds"].as_f64().is_some_and(|seconds| seconds > 0.0));
    let threaded_output = run_tidings(&["sim", "fuzz", "--seeds", "0..20", "--threads", "3", "-o", "json"]);
    assert_eq!(parse_json(&threaded_output)["trace_hash"], report["trace_hash"]);
}

#[test]
fn sharded_fuzz_run_prints_a_coverage_table() {
    let output = run_tidings(&["sim", "fuzz", "--seeds", "0..8", "--shard", "2/2"]);
    assert_eq!(output.exit_code, Some(0), "{}{}", output.stdout, output.stderr);
    assert!(output.stdout.contains("COUNT  EVENT") && output.stdout.contains("crashes"), "{}", output.stdout);
    assert!(output.stdout.contains("\n4 seeds, "), "{}", output.stdout);
}

#[test]
fn invalid_seed_ranges_and_shards_exit_with_2() {
    for (args, reason) in [
        (["--seeds", "7"], "expected a range START..END with START below END"),
        (["--seeds", "7..7"], "with START below END"),
        (["--seeds", "0..18446744073709551615"], "the range has more than 1000000000 seeds"),
        (["--shard", "0/4"], "expected K/N with K from 1 to N, such as 3/16"),
        (["--shard", "5/4"], "with K from 1 to N"),
    ] {
        let output = run_tidings(&[&["sim", "fuzz"], &args[..]].concat());
        assert_eq!(output.exit_code, Some(2), "{}", output.stderr);
        assert!(output.stderr.contains(reason), "{}", output.stderr);
    }
}

#[test]
fn same_rng_seed_reproduces_a_scenario_run() {
    let file = format!("{}/crash.toml", scenarios_dir());
    let report = parse_json(&run_tidings(&["sim", "run", &file, "-o", "json"]));
    assert_eq!(report, parse_json(&run_tidings(&["sim", "run", &file, "-o", "json"])));
    let other_seed_report = parse_json(&run_tidings(&["sim", "run", &file, "--seed", "2", "-o", "json"]));
    assert_ne!(report["trace_hash"], other_seed_report["trace_hash"]);
    assert_eq!((&report["broken"], &report["nodes"]), (&Value::Null, &16.into()));
    assert!(report["messages"].as_u64().is_some_and(|messages| messages > 1_000), "{report}");
    let text_report = run_tidings(&["sim", "run", &file]).stdout;
    assert!(
        text_report.contains("crashes, seed 1\n")
            && text_report.contains("kept all its promises (invariants), trace hash "),
        "{text_report}"
    );
}

#[test]
fn replay_prints_the_trace_filtered_by_time_and_node() {
    let file = format!("{}/crash.toml", scenarios_dir());
    let replay = run_tidings(&["sim", "replay", &file, "--from", "19s", "--to", "25s", "--node", "9"]).stdout;
    assert!(replay.contains("    20000000    9 crash\n"), "{replay}");
    assert!(
        !replay.contains("   8 crash") && replay.ends_with("kept all its promises (invariants)\n"),
        "{replay}"
    );
    assert!(
        run_tidings(&["sim", "replay", "5", "--to", "1ms"]).stdout.contains("\n[[step]]\n"),
        "a seed shows its scenario"
    );
    let seed_replay = parse_json(&run_tidings(&["sim", "replay", "5", "-o", "json"]));
    assert!(seed_replay["lines"].as_array().is_some_and(|lines| lines.len() > 100));
    let trace_hash = |command: &str, seed: &str| {
        parse_json(&run_tidings(&["sim", command, &file, "--seed", seed, "-o", "json"]))["trace_hash"].clone()
    };
    assert_eq!(trace_hash("replay", "2"), trace_hash("run", "2"));
    assert_ne!(trace_hash("replay", "2"), trace_hash("replay", "3"));
    run_tidings(&["sim", "replay", "5", "--seed", "2"]).assert_failed(2, "remove --seed");
}

#[test]
fn invariant_violation_report_includes_a_replay_command() {
    let dir = tempfile::tempdir().expect("a folder");
    // With more nodes than `max-nodes`, not all nodes can know each other.
    let text = "name = \"too many\"\nnodes = 6\nchaos = \"5s\"\nmax-nodes = 4\n";
    fs::write(dir.path().join("many.toml"), text).expect("it is written");
    let run_in_dir = |args: &[&str]| -> CommandOutput {
        tidings_command().args(args).current_dir(&dir).output().expect("the binary runs").into()
    };
    let output = run_in_dir(&["sim", "run", "many.toml", "--seed", "7"]);
    output.assert_failed(1, "\"too many\", the protocol broke promise L2 at ");
    assert!(output.stderr.contains("run `tidings sim replay many.toml --seed 7`"), "{}", output.stderr);
    run_in_dir(&["sim", "replay", "many.toml", "--seed", "7"]).assert_failed(1, "--seed 7");
    let output = run_in_dir(&["sim", "compare", ".", "--update"]);
    output.assert_failed(1, "\"too many\", the protocol broke promise L2 at ");
    assert!(output.stderr.contains("run `tidings sim replay ./many.toml`"), "{}", output.stderr);
}

#[test]
fn sim_run_warns_about_skipped_scenario_steps() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("idle.toml");
    let step = |time: &str, action: &str| format!("[[step]]\nat = \"{time}\"\ndo = \"{action}\"\nnode = 1\n");
    let steps = [step("1s", "crash"), step("2s", "crash")].concat();
    fs::write(&file, format!("name = \"idle\"\nnodes = 3\nchaos = \"5s\"\n{steps}")).expect("it is written");
    let output = run_tidings(&["sim", "run", &file.to_string_lossy()]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    assert!(output.stderr.starts_with("note: the step at 2s (crashes) had no effect"), "{}", output.stderr);
    assert_eq!(output.stderr.lines().count(), 1, "{}", output.stderr);
}

#[test]
fn invalid_scenario_exits_with_2_and_names_the_line() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("x.toml");
    fs::write(&file, "name = \"x\"\nnodes = 3\nchaos = \"10s\"\n[[step]]\nat = \"1s\"\ndo = \"crush\"\n")
        .expect("it is written");
    let output = run_tidings(&["sim", "run", &file.to_string_lossy()]);
    assert_eq!(output.exit_code, Some(2));
    assert!(
        output.stderr.contains("unknown variant `crush`") && output.stderr.contains("line 4"),
        "{}",
        output.stderr
    );
    assert_eq!(run_tidings(&["sim", "replay", "nowhere.toml"]).exit_code, Some(2));
}

#[test]
fn compare_reports_differences_from_the_baseline() {
    let dir = tempfile::tempdir().expect("a folder");
    let path_in_dir = |name: &str| dir.path().join(name);
    fs::copy(format!("{}/namesake.toml", scenarios_dir()), path_in_dir("namesake.toml"))
        .expect("it is copied");
    let compare = |args: &[&str]| -> CommandOutput {
        let args = [&["sim", "compare", "."], args].concat();
        tidings_command().args(args).current_dir(&dir).output().expect("the binary runs").into()
    };
    let output = compare(&[]);
    assert_eq!(output.exit_code, Some(2));
    assert!(output.stderr.contains("--update"), "{}", output.stderr);
    assert_eq!(compare(&["--update"]).exit_code, Some(0));
    let output = compare(&["--tolerance", "0"]);
    assert_eq!(output.exit_code, Some(0), "{}{}", output.stdout, output.stderr);
    let baseline = fs::read_to_string(path_in_dir("baseline.toml")).expect("it was written");
    fs::write(path_in_dir("baseline.toml"), baseline.replace("messages = ", "messages = 1"))
        .expect("it is written");
    let jsonl = compare(&["-o", "jsonl"]).stdout;
    assert_eq!(
        jsonl.lines().filter(|line| serde_json::from_str::<Value>(line).is_ok()).count(),
        5,
        "{jsonl}"
    );
    let output = compare(&["-o", "json"]);
    assert_eq!(output.exit_code, Some(1));
    assert!(output.stderr.contains("1 of 5 figures differ by more than 5 %"), "{}", output.stderr);
    let messages_row = &parse_json(&output)[1];
    assert!(
        messages_row["difference_percent"].as_f64().is_some_and(|difference| difference < -50.0),
        "{messages_row}"
    );
    fs::rename(path_in_dir("namesake.toml"), path_in_dir("other.toml")).expect("it is moved");
    compare(&[]).assert_failed(1, "lists the scenario namesake, but namesake.toml does not exist");
}

#[test]
fn compare_fails_if_an_ordinary_scenario_has_become_slower() {
    let dir = tempfile::tempdir().unwrap();
    let ordinary = dir.path().join("ordinary");
    fs::create_dir(&ordinary).unwrap();
    fs::copy(format!("{}/namesake.toml", scenarios_dir()), dir.path().join("namesake.toml")).unwrap();
    let scenario = fs::read_to_string(format!("{}/ordinary/lost-machine.toml", scenarios_dir())).unwrap();
    let compare = |setting: &str, args: &[&str]| -> CommandOutput {
        fs::write(ordinary.join("lost.toml"), format!("{setting}\n{scenario}")).unwrap();
        tidings_command().args(["sim", "compare"]).args(args).current_dir(&dir).output().unwrap().into()
    };
    assert_eq!(compare("", &["ordinary", "--update", "--runs", "4"]).exit_code, Some(0));
    // This must not replace the record of the subdirectory.
    assert_eq!(compare("mongering = 'off'", &[".", "--update"]).exit_code, Some(0));
    assert_eq!(compare("seed = 100", &[".", "--tolerance", "0"]).exit_code, Some(0));
    for (setting, figure) in
        [("mongering = 'off'", "writes of load, p50 (ms)"), ("interval = '2s'", "crash detection, p50 (ms)")]
    {
        let output = compare(setting, &[".", "--tolerance", "1000", "-o", "json"]);
        assert_eq!(output.exit_code, Some(1), "{}", output.stderr);
        let rows = parse_json(&output);
        let row = rows.as_array().unwrap().iter().find(|row| row["figure"] == figure).unwrap();
        assert!(row["now"].as_u64().unwrap() > row["limit"].as_u64().unwrap(), "{row}");
    }
}

#[test]
fn compare_fails_if_messages_wait_for_a_batch() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = fs::read_to_string(format!("{}/ordinary/busy-topic.toml", scenarios_dir())).unwrap();
    let compare = |setting: &str, args: &[&str]| {
        fs::write(dir.path().join("topic.toml"), format!("{setting}\n{scenario}")).unwrap();
        run_tidings(&[&["sim", "compare", dir.path().to_str().unwrap(), "-o", "json"], args].concat())
    };
    assert_eq!(compare("", &["--update", "--runs", "2"]).exit_code, Some(0));
    // Rumors that are spread at random always wait for `hold`.
    let rows = parse_json(&compare("mongering = 'blind-counter-2x2'", &[]));
    let row = rows
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["figure"] == "delivery of messages, p50 (ms)")
        .unwrap();
    assert!(row["now"].as_u64().unwrap() > row["limit"].as_u64().unwrap(), "{row}");
}

#[test]
fn compare_counts_the_runs_in_which_a_write_misses_its_deadline() {
    let dir = tempfile::tempdir().unwrap();
    for (pause, late_runs) in [("1s", 0), ("8s", 3)] {
        let steps = format!(
            "{{ at = '5s', for = '{pause}', do = 'pause', node = 1, lossy = false }}, {{ at = '5s', do = 'set', node = 0, key = 'k' }}"
        );
        fs::write(
            dir.path().join("x.toml"),
            format!("name = 'x'\nnodes = 3\nchaos = '20s'\nstep = [{steps}]"),
        )
        .unwrap();
        let output = run_tidings(&[
            "sim",
            "compare",
            dir.path().to_str().unwrap(),
            "--update",
            "--runs",
            "3",
            "-o",
            "json",
        ]);
        assert_eq!(parse_json(&output)[0]["now"], late_runs, "{}", output.stdout);
    }
}
