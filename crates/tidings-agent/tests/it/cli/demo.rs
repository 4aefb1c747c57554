//! Tests that `tidings demo` completes its scripted steps without input, and that `--stay` then accepts
//! actions over HTTP.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::process::{Process, isolated_command};
use crate::harness::wait::poll_until_ok;
use crate::harness::{Agent, CommandOutput, HttpResponse, http_request, run_tidings, tidings_command};

fn parse_steps(output: &CommandOutput) -> Vec<Value> {
    output.stdout.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
}

#[test]
fn demo_ends_with_a_converged_cluster() {
    let output = run_tidings(&["demo", "--nodes", "3"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    for expected_text in [
        "\n1. ",
        "\n4. ",
        "\n5. ",
        "converged: all nodes have the same data again",
        "predicted: ",
        "unreachable",
        " bytes, ",
    ] {
        assert!(output.stdout.contains(expected_text), "{expected_text:?} in {}", output.stdout);
    }
    assert!(
        !output.stdout.contains("checksum") && !output.stdout.contains("generation"),
        "{}",
        output.stdout
    );
    assert!(!output.stdout.contains('\u{1b}'), "no live table in a pipe");
}

#[test]
fn demo_shows_a_lookup_that_follows_the_crash_and_the_restart() {
    let output = run_tidings(&["demo", "--nodes", "7"]);
    let lookups: Vec<_> =
        output.stdout.lines().filter_map(|line| line.strip_prefix("   lookup of web")).collect();
    let expected = [
        ": node-1 node-2 node-3 node-4 node-7",
        ", before: node-1 node-2 node-3 node-4 node-7",
        ", now:    node-1 node-2 node-3 node-4",
        ": node-1 node-2 node-3 node-4 node-7",
    ];
    assert_eq!(lookups, expected, "{}{}", output.stdout, output.stderr);
    assert!(!output.stdout.contains("next step in"), "no pauses in a pipe");
}

#[test]
#[ignore = "needs util-linux's script"]
fn demo_pauses_while_each_step_fits_a_small_terminal() {
    const ROWS: usize = 24;
    let command = format!("'{}' demo --seconds 20", env!("CARGO_BIN_EXE_tidings"));
    let demo = Process::spawn_reading(isolated_command("script").args(["-qc", &command, "/dev/null"]));
    let mut screen = Vec::<String>::new();
    let mut paused_steps = BTreeSet::new();
    for line in demo.lines().take_while(|line| !line.contains("You can now inject faults")) {
        // The demo erases its table by moving the cursor up, and clearing the rest of the screen.
        let mut parts: Vec<_> = line.split("A\r\u{1b}[J").collect();
        let text = parts.pop().unwrap();
        for part in parts {
            let erased_rows: usize = part.trim_start_matches("\u{1b}[").parse().expect(part);
            screen.truncate(screen.len() - erased_rows);
        }
        screen.push(text.to_owned());
        if text.starts_with("next step in") {
            let is_heading = |line: &&String| line.get(1..3) == Some(". ");
            // The cursor takes the last row.
            let heading = screen.iter().rev().take(ROWS - 1).find(is_heading);
            let heading =
                heading.unwrap_or_else(|| panic!("a step has scrolled away:\n{}", screen.join("\n")));
            paused_steps.insert(heading[..1].to_owned());
        }
    }
    assert_eq!(Vec::from_iter(paused_steps), ["1", "2", "3", "4"], "{}", screen.join("\n"));
}

#[test]
fn demo_prints_every_step_as_json() {
    let output = run_tidings(&["demo", "--nodes", "2", "--seed-number", "7", "-o", "jsonl"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    let steps = parse_steps(&output);
    let names: Vec<_> = steps.iter().map(|step| step["step"].as_str().expect("a name")).collect();
    let expected = [
        "start",
        "known",
        "converged",
        "write",
        "arrival",
        "spread",
        "kill",
        "convicted",
        "unreachable",
        "readable",
        "restart",
        "restarted",
        "live",
        "generation",
        "converged",
        "rest",
        "rested",
    ];
    assert_eq!(names, expected);
    for step in &steps {
        for field in ["ms", "rounds", "datagrams", "bytes", "lost"] {
            assert!(step[field].is_number(), "{field} in {step}");
        }
        assert!(step["said"].is_string(), "{step}");
    }
    assert_eq!(steps[4]["node"], "node-1");
    assert!(steps[14]["said"].as_str().unwrap().starts_with("converged: both checksums are "));
    assert!(steps[5]["expected_rounds"].is_number());
    assert!(steps.last().is_some_and(|step| step["processor_us"].as_u64() > Some(0)), "{steps:?}");
}

#[test]
fn demo_completes_with_25_percent_packet_loss() {
    let started_at = Instant::now();
    let output = run_tidings(&["demo", "--loss", "0.25", "-o", "jsonl"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    assert!(started_at.elapsed() < Duration::from_secs(40), "thirty seconds, and some for a busy machine");
    let steps = parse_steps(&output);
    // The counters restart at zero in each phase of the demo, so the maximum is the largest total of a phase.
    let max_counter = |field: &str| {
        let values = steps.iter().map(|step| step[field].as_u64().expect("a number"));
        values.max().unwrap_or(0)
    };
    let lost = max_counter("lost");
    let sent = max_counter("datagrams");
    assert!(lost > 0 && lost < sent / 2, "{lost} of {sent}");
    assert!(steps.iter().skip(10).any(|step| step["step"] == "converged"), "{steps:?}");
}

#[test]
fn demo_output_with_packet_loss_fits_80_columns() {
    let output = run_tidings(&["demo", "--nodes", "2", "--loss", "0.1", "--seconds", "20"]);
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    assert!(output.stdout.contains("\n10% of datagrams are dropped at random."), "{}", output.stdout);
    assert!(output.stdout.contains(" lost) and "), "{}", output.stdout);
    let long_lines: Vec<_> = output.stdout.lines().filter(|line| line.chars().count() > 80).collect();
    assert!(long_lines.is_empty(), "a terminal has 80 columns: {long_lines:?}");
}

#[test]
fn demo_exits_with_1_on_timeout() {
    let output = run_tidings(&["demo", "--loss", "0.9", "--seconds", "1", "-o", "json"]);
    output.assert_failed(1, " within 1 s");
    output.assert_failed(1, "\nfix: run the demo again with fewer --nodes, more --seconds");
    let steps: Value = serde_json::from_str(&output.stdout).expect("what was told so far is JSON");
    assert_eq!(steps[0]["step"], "start");
}

#[test]
fn demo_exits_with_2_for_out_of_range_flags() {
    for (args, expected_message) in [
        (["--nodes", "1"], "2..=1000"),
        (["--nodes", "0"], "2..=1000"),
        (["--seconds", "0"], "--seconds"),
        (["--loss", "2"], "--loss"),
        (["--loss", "-0.1"], "--loss"),
        (["--loss", "NaN"], "--loss"),
        (["--loss", "much"], "--loss"),
    ] {
        let output = run_tidings(&[&["demo"][..], &args].concat());
        output.assert_failed(2, expected_message);
        assert_eq!(output.stdout, "", "{args:?}");
    }
}

#[test]
fn demo_api_accepts_actions_only_after_the_scripted_steps() {
    let demo = Process::spawn_reading(tidings_command().args(["demo", "--nodes", "3", "--stay"]));
    let wait_for_line = |text: &str| demo.lines().find(|line| line.contains(text)).expect(text);
    let url_line = wait_for_line("http://");
    let api: SocketAddr =
        url_line.split('/').nth(2).and_then(|host| host.parse().ok()).expect("an address in the line");
    let host = format!("Host: {api}");
    let post_action = |body: &str, extra_header: &str| -> HttpResponse {
        let headers = [host.as_str(), extra_header];
        http_request(
            api,
            "POST /v1/demo HTTP/1.1",
            &headers[..1 + usize::from(!extra_header.is_empty())],
            body.as_bytes(),
        )
    };
    let kill_action = r#"{"act": "kill"}"#;
    post_action(kill_action, "").assert_problem_json(409, "not-now");
    wait_for_line("You can now inject faults");

    post_action(kill_action, "Origin: http://elsewhere.example").assert_problem_json(403, "foreign-site");
    for (body, status, problem_type) in [
        ("kill", 400, "bad-request"),
        (r#"{"act": "burn"}"#, 400, "bad-request"),
        (r#"{"act": "kill", "node": "node-9"}"#, 404, "no-such-node"),
        (r#"{"act": "kill", "node": "node-1"}"#, 409, "not-now"),
        (r#"{"act": "resume"}"#, 409, "not-now"),
        (r#"{"act": "lose", "share": 1.5}"#, 400, "bad-request"),
    ] {
        post_action(body, "").assert_problem_json(status, problem_type);
    }
    let response = post_action(kill_action, "");
    assert_eq!(response.status, 200, "{}", response.body);
    assert_eq!(response.json()["killed"], serde_json::json!(["node-3"]));
    wait_for_line("node-3 is killed");
    let state_after_heal = post_action(r#"{"act": "heal"}"#, "").json();
    assert_eq!(state_after_heal["killed"], serde_json::json!([]));
}

#[test]
fn demo_has_a_service_whose_instances_can_fail_and_go_into_maintenance() {
    let args = ["demo", "--nodes", "3", "--seconds", "10", "--stay"];
    let demo = Process::spawn_reading(tidings_command().args(args));
    // The line that ends the walkthrough repeats the URL.
    let url_line = demo.lines().find(|line| line.starts_with("Open http://")).expect("the walkthrough ends");
    let api: SocketAddr =
        url_line.split('/').nth(2).and_then(|host| host.parse().ok()).expect("an address in the line");
    let host = format!("Host: {api}");
    let request = |method_and_path: &str, body: &str| {
        let response = http_request(api, &format!("{method_and_path} HTTP/1.1"), &[&host], body.as_bytes());
        assert_eq!(response.status, 200, "{method_and_path}: {}", response.body);
        response.json()
    };
    let wait_for_health = |expected: [&str; 3]| {
        poll_until_ok(Duration::from_secs(20), || {
            let instances = request("GET /v1/services", "");
            let health_on = |node: &str| {
                let instance = instances.as_array()?.iter().find(|instance| instance["node"] == node)?;
                instance["health"].as_str()
            };
            let health = ["node-1", "node-2", "node-3"].map(health_on);
            if health == expected.map(Some) {
                Ok(())
            } else {
                Err(format!("expected {expected:?}: {instances}"))
            }
        });
    };
    wait_for_health(["passing", "passing", "passing"]);

    assert_eq!(request("POST /v1/demo", r#"{"act": "fail"}"#)["failing"], serde_json::json!(["node-3"]));
    request("PUT /v1/services/web/8080/maintenance", "on");
    wait_for_health(["maintenance", "passing", "failing"]);

    assert_eq!(request("POST /v1/demo", r#"{"act": "heal"}"#)["failing"], serde_json::json!([]));
    wait_for_health(["maintenance", "passing", "passing"]);
}

#[test]
fn ordinary_agent_does_not_serve_the_demo_routes() {
    let agent = Agent::start("api-1", &[]);
    for (method, path) in [("GET", "/v1/demo"), ("POST", "/v1/demo"), ("GET", "/v1/demo/exchanges")] {
        agent.request(method, path, br#"{"act": "kill"}"#).assert_problem_json(404, "no-such-route");
    }
}
