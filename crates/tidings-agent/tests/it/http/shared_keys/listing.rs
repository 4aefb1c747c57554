//! Folders, pages and searches.

use serde_json::json;

use super::import::{export, import};
use crate::harness::Agent;

#[test]
fn listing_has_folders_pages_and_a_search() {
    let agent = Agent::start("ann", &[]);
    import(&agent, &export(3_000, 1), &[]);
    for (key, value) in [("a", "Grüße"), ("app/x/y", "1"), ("b", "2")] {
        agent.run_cli_ok(&["shared", "set", key, value]);
    }
    let list = |query: &str| {
        let body = agent.get_json(&format!("/v1/shared?{query}"));
        let names: Vec<_> = body["keys"].as_array().unwrap().iter().map(|key| &key["key"]).collect();
        json!([names, body["folders"], body["next"]])
    };
    assert_eq!(list("separator=/"), json!([["a", "b"], [{"prefix": "app/", "keys": 3_001}], null]));
    assert_eq!(list("separator=/&limit=1"), json!([["a"], null, "app/"]));
    assert_eq!(
        list("prefix=app/&separator=/&start=app/999"),
        json!([["app/999"], [{"prefix": "app/x/", "keys": 1}], null])
    );
    assert_eq!(list("search=NEW+app"), json!([["app/0"], null, null]));
    assert_eq!(list("search=GR%C3%9C"), json!([["a"], null, null]));
    assert_eq!(list("search=ann+299&limit=2"), json!([["app/1299", "app/2299"], null, "app/299"]));
    for query in ["limit=0", "search=a&separator=/"] {
        agent.request("GET", &format!("/v1/shared?{query}"), b"").assert_problem_json(400, "bad-request");
    }
}

#[test]
fn page_ends_after_a_megabyte_of_values() {
    let agent = Agent::start("ann", &[]);
    for key in ["a", "b", "c"] {
        agent.request("PUT", &format!("/v1/shared/{key}"), &vec![b'x'; 512 << 10]);
    }
    assert_eq!(agent.get_json("/v1/shared?limit=10")["next"], "c");
    assert_eq!(agent.get_json("/v1/shared")["keys"][2]["key"], "c");
}
