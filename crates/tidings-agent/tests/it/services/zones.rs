//! Tests the zone that the HTTP API reports for a service instance, and the errors for invalid lookup filters.

use crate::harness::Agent;

#[test]
fn instance_registered_before_its_node_had_a_zone_is_reported_in_that_zone() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = dir.path().join("data");
    let data_dir = data_dir.to_str().expect("UTF-8");
    let mut agent = Agent::start("a", &["--data-dir", data_dir]);
    agent.request("PUT", "/v1/services/web/old", br#"{"port": 1}"#);
    agent.request("PUT", "/v1/services/db/pinned", br#"{"port": 2, "zone": "west"}"#);
    assert!(agent.get_json("/v1/services/web/old")["zone"].is_null());
    agent.signal("KILL");
    agent.wait_for_exit();

    let agent = Agent::start("a", &["--data-dir", data_dir, "--zone", "east"]);
    for (service, id, zone) in [("web", "old", "east"), ("db", "pinned", "west")] {
        assert_eq!(agent.get_json(&format!("/v1/services/{service}"))[0]["zone"], zone);
        assert_eq!(agent.get_json(&format!("/v1/services/{service}/{id}"))["zone"], zone);
        assert_eq!(agent.get_json(&format!("/v1/services/{service}/pick?zone={zone}"))["zone"], zone);
        let targets = agent.get_json(&format!("/v1/sd/prometheus?service={service}"));
        assert_eq!(targets[0]["labels"]["__meta_tidings_zone"], zone);
    }
}

#[test]
fn invalid_lookup_parameter_gets_advice_for_that_parameter() {
    let agent = Agent::start("a", &[]);
    for (path, expected_fix) in [
        (
            "/v1/services/pay?tag=role%EF%BC%9Dprimary",
            "`＝` (U+FF1D) is a full-width character; type `=` instead",
        ),
        ("/v1/services/pay?live=maybe", "use true or false"),
        ("/v1/services/pay/pick?by=luck", "use adaptive, two-choices, least-load, round-robin or random"),
        ("/v1/route/key?n=0", "use a number of 1 or more"),
        ("/v1/sd/prometheus?live=maybe", "use true or false"),
    ] {
        let response = agent.request("GET", path, b"");
        response.assert_problem_json(400, "bad-request");
        assert_eq!(response.json()["fix"], expected_fix, "{path}");
    }
}
