//! Figures for Prometheus, and the files of `deploy/` that ask for them.

use std::collections::BTreeSet;

use crate::harness::{Agent, http};

/// The files that name figures.
const DASHBOARD: &str = include_str!("../../../../deploy/grafana.json");
const ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yaml");

/// The names of the samples of a page.
fn names(page: &str) -> BTreeSet<&str> {
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    samples.map(|line| line.split(['{', ' ']).next().expect("a name")).collect()
}

/// The figures that a text asks for.
fn asked_for(text: &str) -> BTreeSet<&str> {
    let words = text.split(|byte: char| !byte.is_ascii_alphanumeric() && byte != '_');
    words.filter(|word| word.starts_with("tidings_") || word.starts_with("process_")).collect()
}

#[test]
fn figures_tell_how_the_node_is_in_both_formats() {
    let agent = Agent::start("api-1", &[]);
    let other = Agent::join("api-2", &agent, &[]);
    agent.wait_for_members(2);
    other.ok(&["set", "a", "1"]);
    agent.wait_for_key("api-2/a=1");
    let text = agent.http("GET", "/metrics", b"");
    assert!(
        text.head.contains("content-type: text/plain; version=0.0.4; charset=utf-8\r\n"),
        "{}",
        text.head
    );
    for line in [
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
        assert!(text.body.lines().any(|found| found == line), "{line} is not in {}", text.body);
    }
    assert!(!text.body.contains("api-2"), "there is no series for a peer");

    let host = format!("Host: {}", agent.api);
    let accept = "Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3";
    let open = http(agent.api, "GET /metrics HTTP/1.1", &[&host, accept], b"");
    assert!(open.head.contains("content-type: application/openmetrics-text; version=1.0.0"), "{}", open.head);
    assert!(open.body.ends_with("\n# EOF\n") && open.body.contains("\n# TYPE tidings_rounds counter\n"));
    assert_eq!(names(&open.body), names(&text.body));
}

#[test]
fn dashboard_and_alerts_ask_for_figures_that_there_are() {
    let agent = Agent::start("api-1", &[]);
    agent.ok(&["service", "register", "web", "--address", ":8080"]);
    let page = agent.http("GET", "/metrics", b"").body;
    for text in [DASHBOARD, ALERTS] {
        let asked_for = asked_for(text);
        let there = names(&page);
        assert!(!asked_for.is_empty());
        assert!(asked_for.is_subset(&there), "{:?} is not there", asked_for.difference(&there));
    }
}
