//! Generates the reference pages on routes, errors and metrics from what a real agent serves, and checks that
//! the pages in `docs/reference` are up to date.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;

use serde_json::Value;

use crate::harness::Agent;

const HTTP_INTRODUCTION: &str = "\
# Routes and errors

<!-- Generated from the code. To update this page, see CONTRIBUTING.md. -->

[HTTP API](../http.md) explains how to use these routes. The agent's `/openapi.json` also describes every field of the
requests and responses.

## Routes
";

fn one_line(text: &Value) -> String {
    text.as_str().expect("text").replace('\n', " ")
}

fn entries(object: &Value) -> &serde_json::Map<String, Value> {
    object.as_object().expect("an object")
}

/// `first_routes` has the route that first describes a parameter, by the parameter's name and description.
fn write_route(
    page: &mut String,
    route: &str,
    operation: &Value,
    first_routes: &mut HashMap<String, String>,
) {
    writeln!(page, "\n### `{route}`\n\n{}.", one_line(&operation["summary"])).unwrap();
    let mut items = Vec::from_iter(operation["x-right"].as_str().map(|right| match right {
        "full" => "Needs the full token.".to_owned(),
        _ => format!("Needs the right `{right}`."),
    }));
    let mut names_by_first_route = BTreeMap::<_, Vec<_>>::new();
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    for parameter in parameters.filter(|parameter| parameter["in"] != "path") {
        let name = one_line(&parameter["name"]);
        let name = if parameter["in"] == "header" { format!("`{name}:`") } else { format!("`?{name}=`") };
        let item = format!("{name} {}", one_line(&parameter["description"]));
        let first_route = first_routes.entry(item.clone()).or_insert(route.to_owned());
        if first_route == route {
            items.push(item);
        } else {
            names_by_first_route.entry(first_route.clone()).or_default().push(name);
        }
    }
    for (route, names) in names_by_first_route {
        let anchor = route.to_lowercase().replace(['/', '{', '}'], "").replace(' ', "-");
        items.push(format!("{} See [`{route}`](#{anchor}).", names.join(", ")));
    }
    if !items.is_empty() {
        writeln!(page, "\n- {}", items.join("\n- ")).unwrap();
    }
}

#[test]
fn route_reference_is_up_to_date() {
    let document = Agent::start("a", &[]).get_json("/openapi.json");
    let mut page = HTTP_INTRODUCTION.to_owned();
    let mut first_routes = HashMap::new();
    for (path, operations) in entries(&document["paths"]) {
        for (method, operation) in entries(operations) {
            write_route(
                &mut page,
                &format!("{} {path}", method.to_uppercase()),
                operation,
                &mut first_routes,
            );
        }
    }
    page.push_str(
        "\n## Errors\n\nAn error's `type` is `urn:tidings:problem:` followed by one of these names.\n",
    );
    page.push_str("\n| Status | Name | Cause |\n|--:|---|---|\n");
    let to_row = |(name, example): (&String, &Value)| {
        format!("| {} | `{name}` | {} |\n", example["value"]["status"], one_line(&example["description"]))
    };
    page.extend(entries(&document["components"]["examples"]).iter().map(to_row).collect::<BTreeSet<_>>());
    expect_test::expect_file!["../../../../../docs/reference/http.md"].assert_eq(&page);
}

#[cfg(feature = "cassandra")]
const METRICS_INTRODUCTION: &str = "\
# Metrics

<!-- Generated from the code. To update this page, see CONTRIBUTING.md. -->

An agent serves these metrics at `/metrics`, and those about Cassandra only while it
[observes a cluster](../cassandra.md). [Monitoring](../monitoring.md) explains how to alert on them.

| Metric | Type | Labels | Meaning |
|---|---|---|---|
";

#[test]
#[cfg(feature = "cassandra")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn metric_reference_is_up_to_date() {
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    let mut text = agent.request("GET", "/metrics", b"").body;
    // An agent serves these only while it observes Cassandra.
    for (name, help) in tidings_daemon::cassandra::metrics::GAUGE_DESCRIPTIONS {
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge").unwrap();
    }
    let comments = |kind: &str| -> BTreeMap<&str, &str> {
        text.lines().filter_map(|line| line.strip_prefix(kind)?.split_once(' ')).collect()
    };
    let types = comments("# TYPE ");
    let mut page = METRICS_INTRODUCTION.to_owned();
    for (name, help) in comments("# HELP ") {
        let sample = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'));
        let labels = sample.into_iter().flat_map(|sample| sample.split(','));
        let labels: Vec<_> =
            labels.filter_map(|label| Some(format!("`{}`", label.split_once('=')?.0))).collect();
        writeln!(page, "| `{name}` | {} | {} | {help} |", types[name], labels.join(", ")).unwrap();
    }
    expect_test::expect_file!["../../../../../docs/reference/metrics.md"].assert_eq(&page);
}
