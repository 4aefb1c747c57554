//! Tests the results, the output and the processes of script checks.

use std::fs;

use serde_json::{Value, json};

use super::definition_files::ConfigDir;
use super::{consul_get, consul_put, repeat_blocking_query_until};
use crate::harness::Agent;
use crate::harness::wait::wait_until;

/// Starts an agent that runs `script`, and returns it with the check's first result.
fn run_script(script: &str, timeout: &str) -> (Agent, Value) {
    let check =
        json!({"args": ["sh", "-c", script], "interval": "1h", "timeout": timeout, "status": "warning"});
    let file = json!({"service": {"name": "web", "port": 1, "check": check}}).to_string();
    let dir = ConfigDir::new(&[("web.json", &file)]);
    let agent = Agent::start("a", &[dir.flags(), vec!["--consul-local-script-checks", "on"]].concat());
    let has_run = |checks: &Value| checks[0]["Status"].as_str().is_some_and(|status| status != "warning");
    repeat_blocking_query_until(&agent, "health/checks/web", has_run);
    let result = consul_get(&agent, "agent/checks")["service:web"].take();
    (agent, result)
}

#[test]
fn the_exit_code_decides_and_the_end_of_the_output_is_kept() {
    for (script, timeout, status, end) in [
        ("echo 'fork: retry'; exit 2", "1m", "critical", "fork: retry\n"),
        ("seq 5000; echo why >&2; exit 2", "1m", "critical", "5000\nwhy\n"),
        ("seq 5000", "1m", "passing", "4999\n5000\n"),
        ("echo waiting; sleep 600", "3s", "critical", "timed out after 3s\nwaiting\n"),
        ("echo fine; kill -9 $$", "1m", "critical", "(SIGKILL)\nfine\n"),
        ("exit 3", "1m", "critical", "exited with status 3"),
    ] {
        let (_agent, check) = run_script(script, timeout);
        assert!(
            check["Status"] == status && check["Output"].as_str().unwrap().ends_with(end),
            "{script}: {check}"
        );
    }
}

#[test]
fn background_processes_end_at_the_timeout_or_with_the_agent() {
    for (timeout, should_leave) in [("3s", false), ("1h", true)] {
        let (agent, check) = run_script("sleep 600 & echo $!", timeout);
        assert_eq!(check["Status"], "passing");
        let path = format!("/proc/{}/stat", check["Output"].as_str().unwrap().trim());
        let is_running = || fs::read_to_string(&path).is_ok_and(|stat| !stat.contains(") Z "));
        if should_leave {
            assert!(is_running());
            agent.run_cli_ok(&["leave"]);
        }
        wait_until("the background process has ended", || !is_running());
    }
}

/// With 494 further bytes, the end of the output begins inside the URL.
#[test]
fn a_password_in_the_output_is_not_gossiped() {
    for padding in [1, 494] {
        let (agent, check) =
            run_script(&format!("printf 'https://app:hunter2@db/ %0{padding}d' 0; exit 2"), "1m");
        consul_put(&agent, "agent/check/register", &json!({"Name": "ttl", "ServiceID": "web", "TTL": "1h"}));
        consul_put(&agent, "agent/check/warn/ttl?note=https://app:hunter2@queue/", &Value::Null);
        let keys = agent.poll_json_until("/v1/kv", |keys| keys.to_string().contains("@queue")).to_string();
        let output = check["Output"].as_str().unwrap();
        assert!(output.contains("@db") && !format!("{output} {keys}").contains("hunter2"), "{output} {keys}");
    }
}
