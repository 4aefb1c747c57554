//! Tests the Prometheus metrics, and that the dashboard and the alerts in `deploy/` use only metrics that
//! exist.

use std::collections::BTreeSet;

use crate::harness::{Agent, http_request};

/// The Grafana dashboard that is shipped with Tidings.
const DASHBOARD: &str = include_str!("../../../../../deploy/grafana.json");
const ALERTS: &str = include_str!("../../../../../deploy/prometheus/alerts.yaml");

/// Returns the names of all samples in a `/metrics` response.
fn metric_names(metrics: &str) -> BTreeSet<&str> {
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    samples.map(|line| line.split(['{', ' ']).next().expect("a name")).collect()
}

/// Returns the metric names that occur in a dashboard or an alert file.
fn referenced_metrics(text: &str) -> BTreeSet<&str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("tidings_") || word.starts_with("process_")).collect()
}

#[test]
fn serves_metrics_in_prometheus_and_openmetrics_formats() {
    let agent = Agent::start("api-1", &[]);
    let peer = Agent::start_with_seed("api-2", &agent, &[]);
    agent.wait_for_live_members(2);
    peer.run_cli_ok(&["set", "a", "1"]);
    agent.wait_for_key("api-2/a=1");
    let text_response = agent.request("GET", "/metrics", b"");
    assert!(
        text_response.headers.contains("content-type: text/plain; version=0.0.4; charset=utf-8\r\n"),
        "{}",
        text_response.headers
    );
    for expected_line in [
        "# TYPE tidings_members gauge",
        "tidings_members{state=\"live\"} 2",
        "tidings_members{state=\"unreachable\"} 0",
        "tidings_joined 1",
        "tidings_keys 1",
        "tidings_reasons 0",
        "# TYPE tidings_rounds_total counter",
        "tidings_convictions_total{cause=\"silence\"} 0",
        "tidings_disk_ok 1",
        "tidings_event_readers 0",
    ] {
        assert!(
            text_response.body.lines().any(|actual_line| actual_line == expected_line),
            "{expected_line} is not in {}",
            text_response.body
        );
    }
    assert!(!text_response.body.contains("api-2"), "there is no series for a peer");

    let host = format!("Host: {}", agent.api_address);
    let accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3";
    let openmetrics_response =
        http_request(agent.api_address, "GET /metrics HTTP/1.1", &[&host, accept], b"");
    assert!(
        openmetrics_response.headers.contains("content-type: application/openmetrics-text; version=1.0.0"),
        "{}",
        openmetrics_response.headers
    );
    assert!(
        openmetrics_response.body.ends_with("\n# EOF\n")
            && openmetrics_response.body.contains("\n# TYPE tidings_rounds counter\n")
    );
    assert_eq!(metric_names(&openmetrics_response.body), metric_names(&text_response.body));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn dashboard_and_alerts_use_only_exported_metrics() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":8080"]);
    let metrics = agent.request("GET", "/metrics", b"").body;
    for text in [DASHBOARD, ALERTS] {
        let referenced = referenced_metrics(text);
        let exported = metric_names(&metrics);
        assert!(!referenced.is_empty());
        assert!(referenced.is_subset(&exported), "{:?} is not there", referenced.difference(&exported));
    }
}
