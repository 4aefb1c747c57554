//! Previewing, applying, tracing and rolling back a change of the configuration.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::import::{export, import};
use super::start_pair;
use crate::consul_api::kv::kv_status;
use crate::harness::{Agent, wait_for_log};

fn file(keys: &[(&str, &str)]) -> String {
    json!({"keys": Value::from_iter(keys.iter().map(|(key, value)| json!({"key": key, "value": value})))})
        .to_string()
}

/// Returns the changes of shared keys in the agent's `timeline`, as `WRITER CHANGE`, once there are `count`.
fn timeline(agent: &Agent, count: usize) -> Vec<String> {
    agent.poll_json_until("/v1/timeline", |body| body["shared_changes"].as_array().unwrap().len() >= count);
    let table = agent.run_cli_ok(&["timeline"]);
    let rows = table.lines().filter(|line| line.contains("shared key") && !line.contains("only since"));
    rows.map(|row| row.split_whitespace().skip(1).filter(|word| *word != "-").collect::<Vec<_>>().join(" "))
        .collect()
}

#[test]
fn team_previews_applies_traces_and_rolls_back_a_push() {
    let ann = Agent::start("ann", &[]);
    let [bob, carl] = ["bob", "carl"].map(|name| Agent::start_with_seed(name, &ann, &[]));
    ann.wait_for_live_members(3);
    ann.run_cli_ok(&["shared", "set", "first", "1"]);
    import(&ann, &file(&[("app/db", "db-1"), ("app/old", "1"), ("app/same", "1"), ("apple", "1")]), &[]);
    timeline(&bob, 2);
    let backup = bob.run_cli_ok(&["shared", "export", "app/"]);
    let untouched = bob.get_json("/v1/shared/app/same");

    let push = file(&[("app/db", "db-typo"), ("app/new", "1"), ("app/same", "1")]);
    let before = bob.get_json("/v1/shared");
    assert_eq!(
        import(&bob, &push, &["--prune", "app/", "--dry-run"]).stdout,
        "change app/db\nadd    app/new\ndelete app/old\nwould import 3 keys: 1 added, 1 changed, 1 deleted\n"
    );
    assert_eq!(bob.get_json("/v1/shared"), before);
    assert_eq!(
        import(&bob, &push, &["--prune", "app/"]).stdout,
        "change app/db\nadd    app/new\ndelete app/old\nimported 3 keys: 1 added, 1 changed, 1 deleted\n"
    );
    assert_eq!(timeline(&carl, 3)[2], "bob set shared keys app/db, app/new; deleted shared key app/old");
    assert_eq!(carl.run_cli_json(&["shared", "get", "app/db"])["writer"], "bob");

    let rollback = carl.request("POST", "/v1/shared?prune=app/", backup.as_bytes()).json();
    let applied = [("change", "app/db"), ("delete", "app/new"), ("add", "app/old")]
        .map(|(action, key)| json!({"action": action, "key": key}));
    assert_eq!(
        rollback,
        json!({"imported": 3, "added": 1, "changed": 1, "deleted": 1, "applied": applied, "confirmed": true})
    );
    for agent in [&ann, &bob, &carl] {
        let changes = timeline(agent, 4);
        assert_eq!(changes[3..], ["carl set shared keys app/db, app/old; deleted shared key app/new"]);
        assert_eq!(changes[2], timeline(&carl, 4)[2]);
        let keys = agent.get_json("/v1/shared?prefix=app")["keys"].take();
        let rows =
            keys.as_array().unwrap().iter().map(|key| json!([key["key"], key["value"], key["writer"]]));
        assert_eq!(
            Value::from_iter(rows),
            json!([
                ["app/db", "db-1", "carl"],
                ["app/old", "1", "carl"],
                ["app/same", "1", "ann"],
                ["apple", "1", "ann"]
            ])
        );
        assert_eq!(keys[2]["written_at"], untouched["written_at"]);
        assert_eq!(keys[2]["stamp"], untouched["stamp"]);
    }
    // A new agent could show only what is left of these requests.
    let dan = Agent::start_with_seed("dan", &ann, &[]);
    dan.run_cli_ok(&["wait", "--shared"]);
    assert_eq!(dan.get_json("/v1/timeline")["shared_changes"], json!([]));
    assert!(dan.run_cli_ok(&["timeline"]).contains("shared keys only since"));
}

#[test]
fn empty_or_mistyped_prefix_deletes_and_exports_nothing() {
    let (ann, _bob) = start_pair(&[]);
    let before = ann.get_json("/v1/shared");
    let other = file(&[("other", "1")]);
    for (prefix, reason) in [("", "prefix to prune is empty"), ("flags/", "no key under \"flags/\"")] {
        import(&ann, &other, &["--prune", prefix]).assert_failed(1, reason);
        for body in [other.as_str(), r#"{"keys": []}"#] {
            let path = format!("/v1/shared?prune={prefix}");
            ann.request("POST", &path, body.as_bytes()).assert_problem_json(400, "bad-request");
        }
    }
    for query in ["", "?prefix=", "?prefix", "?prefix=/", "?prefix=flags/&dry_run"] {
        ann.request("DELETE", &format!("/v1/shared{query}"), b"").assert_problem_json(400, "bad-request");
    }
    assert_ne!(ann.run_cli(&["shared", "delete", "--prefix", ""]).exit_code, Some(0));
    let export = ann.run_cli(&["shared", "export", "flgs/"]);
    export.assert_failed(1, "no shared key begins with \"flgs/\"");
    assert_eq!((export.stdout.as_str(), ann.get_json("/v1/shared")), ("", before));
}

#[test]
fn prefix_without_its_slash_is_refused_except_by_the_consul_api() {
    let agent = Agent::start("ann", &["--consul", "127.0.0.1:0", "--consul-kv", "on"]);
    import(&agent, &file(&[("envs/pr-4/a", "1"), ("envs/pr-42/a", "1")]), &[]);
    let before = agent.get_json("/v1/shared");
    let push = file(&[("envs/pr-4/a", "2")]);
    for (method, query) in [("DELETE", "prefix"), ("POST", "prune"), ("POST", "dry_run&prune")] {
        let body = if method == "POST" { push.as_bytes() } else { b"" };
        let response = agent.request(method, &format!("/v1/shared?{query}=envs/pr-4"), body);
        response.assert_problem_json(400, "bad-request");
        assert!(response.json()["fix"].as_str().unwrap().contains("\"envs/pr-4/\""));
    }
    // Code 2 shows that the command itself refuses, as it must for an agent of an earlier release.
    for args in [
        &["shared", "delete", "--prefix", "envs/pr-4"][..],
        &["shared", "import", "-", "--prune", "envs/pr-4"],
    ] {
        let output = agent.run_cli(args);
        assert!(output.exit_code == Some(2) && output.stderr.contains("\"envs/pr-4/\""), "{}", output.stderr);
    }
    assert_eq!(agent.get_json("/v1/shared"), before);
    assert_eq!(kv_status(&agent, "DELETE", "envs/pr-4?recurse"), 200);
    assert_eq!(agent.get_json("/v1/shared")["keys"], json!([]));
}

#[test]
fn one_folder_is_restored_from_a_whole_backup() {
    let agent = Agent::start("ann", &[]);
    let backup = file(&[("app/color", "red"), ("billing/limit", "1"), ("billing/old", "1")]);
    import(&agent, &file(&[("app/color", "blue"), ("app/new", "1"), ("billing/limit", "2")]), &[]);
    let billing = agent.get_json("/v1/shared?prefix=billing/");
    assert_eq!(
        import(&agent, &backup, &["--prune", "app/", "--dry-run"]).stdout,
        "change app/color\ndelete app/new\nwould import 1 key: 0 added, 1 changed, 1 deleted\n\
         ignored 2 keys outside the pruned folder\n"
    );
    let output = import(&agent, &backup, &["--prune", "app/", "-o", "json"]).stdout;
    assert_eq!(
        serde_json::from_str::<Value>(&output).unwrap(),
        json!({"imported": 1, "ignored": 2, "added": 0, "changed": 1, "deleted": 1, "confirmed": false,
            "applied": [{"action": "change", "key": "app/color"}, {"action": "delete", "key": "app/new"}]})
    );
    for path in ["/v1/shared?prune=app/&dry_run", "/v1/shared?prune=app/"] {
        let result = agent.request("POST", path, backup.as_bytes()).json();
        assert_eq!([&result["imported"], &result["ignored"], &result["added"]], [1, 2, 0]);
    }
    assert_eq!(agent.run_cli_ok(&["shared", "get", "app/color"]), "red");
    assert_eq!(agent.get_json("/v1/shared?prefix=billing/"), billing);
}

#[test]
fn folder_is_deleted_only_by_its_prefix_and_is_one_change() {
    let (ann, bob) = start_pair(&[]);
    // Most of so many tombstones lose their writer before they spread.
    import(&ann, &export(10_000, 0), &[]);
    timeline(&bob, 2);
    for name in ["app", "app/"] {
        let stderr = bob.run_cli(&["shared", "delete", name]).stderr;
        assert!(
            stderr.contains("still has 10000 keys") && stderr.contains("delete --prefix app/`"),
            "{stderr}"
        );
    }
    assert_eq!(bob.run_cli_ok(&["shared", "delete", "--prefix", "app/"]), "deleted 10000 keys under app/\n");
    assert_eq!(bob.request("DELETE", "/v1/shared?prefix=app/", b"").json()["deleted"], 0);
    for agent in [&ann, &bob] {
        assert_eq!(agent.get_json("/v1/status")["shared"]["keys"], 1);
        let changes = timeline(agent, 3);
        assert_eq!(changes.len(), 3);
        for (change, request) in changes[1..].iter().zip(["ann set", "bob deleted"]) {
            assert!(
                change.starts_with(&format!("{request} 10000 shared keys under app/: app/0, app/1, ")),
                "{change}"
            );
            assert!(change.ends_with(" and 9900 more"), "{change}");
        }
    }
}

#[test]
fn log_has_the_keys_and_the_client_of_each_write_but_no_value() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("log");
    let agent = Agent::start_with_log_file("ann", &["--consul", "127.0.0.1:0", "--consul-kv", "on"], &path);
    agent.run_cli_ok(&["shared", "set", "password", "hunter2"]);
    import(&agent, &export(300, 0).replace("old", "hunter2"), &[]);
    import(&agent, &file(&[("app/0", "hunter2"), ("previewed", "1")]), &["--dry-run"]);
    import(&agent, &file(&[("app/0", "hunter2")]), &["--prune", "app/"]);
    assert_eq!(kv_status(&agent, "DELETE", "password"), 200);
    let expected = [
        "set shared key password",
        "set 300 shared keys under app/",
        "deleted 299 shared keys under app/: app/1, ",
        " and 199 more; kept shared key app/0",
        "deleted shared key password",
    ];
    let log = wait_for_log(&path, &expected);
    let lines: Vec<_> = log.lines().filter(|line| line.contains("accepted a write")).collect();
    assert!(lines.len() == 4 && lines.iter().all(|line| line.contains("client=127.0.0.1:")), "{log}");
    assert!(!log.contains("hunter2"), "{log}");
}
