//! An import is one change.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use tidings::internal::shared::read_saved_records;
use tidings_api::bodies::shared_keys::ImportedKeyBody;
use tidings_api::shared_import;

use super::start_pair;
use crate::harness::process::Process;
use crate::harness::{Agent, CommandOutput, tidings_command};
use crate::services::third_party_tools::write_temp_file;

/// Returns an export of `count` keys under `app/`, of which the first `new_count` are `new` and the others `old`.
pub(crate) fn export(count: usize, new_count: usize) -> String {
    let entry = |index| json!({"key": format!("app/{index}"), "value": if index < new_count { "new" } else { "old" }});
    json!({"keys": (0..count).map(entry).collect::<Value>()}).to_string()
}

pub(crate) fn import(agent: &Agent, text: &str, flags: &[&str]) -> CommandOutput {
    let (_dir, file) = write_temp_file("export.json", text);
    agent.run_cli(&[&["shared", "import", &file], flags].concat())
}

#[test]
fn handlers_run_once_for_a_changed_import_and_not_for_a_repeated_one() {
    let (ann, bob) = start_pair(&[]);
    import(&ann, &export(300, 0), &[]);
    let watches = [&ann, &bob].map(|agent| {
        let args = ["shared", "watch", "app/", "--exec", "cat", "--api", &agent.api_endpoint];
        Process::spawn_reading(tidings_command().args(args))
    });
    for (new_count, changed) in [(0, 0), (40, 40), (300, 260)] {
        let summary = format!("imported 300 keys: 0 added, {changed} changed, 0 deleted\n");
        let output = import(&ann, &export(300, new_count), &[]).stdout;
        assert!(
            output.ends_with(&summary) && output.matches("change app/").count() == changed.min(100),
            "{output}"
        );
        for watch in &watches {
            assert_eq!(watch.next_line().matches(r#""new""#).count(), new_count);
        }
        let index = bob.get_json("/v1/shared")["index"].clone();
        assert_eq!(import(&ann, &export(300, new_count), &[]).exit_code, Some(0));
        assert_eq!(bob.get_json("/v1/shared")["index"], index);
    }
}

#[test]
fn import_that_cannot_fit_writes_nothing() {
    let agent = Agent::start("ann", &[]);
    agent.run_cli_ok(&["shared", "set", "gone", "1"]);
    agent.run_cli_ok(&["shared", "delete", "gone"]);
    import(&agent, &export(131_073, 0), &[]).assert_failed(1, "limit of 131072 keys or 67108864 bytes");
    let invalid = br#"{"keys": [{"key": "a", "value": ""}, {"key": "/b", "value": ""}]}"#;
    agent.request("POST", "/v1/shared", invalid).assert_problem_json(400, "bad-request");
    assert_eq!(agent.get_json("/v1/status")["shared"]["names"], 1);
    assert_eq!(import(&agent, &export(131_072, 0), &["--wait", "0s"]).exit_code, Some(0));
}

/// Sends `text` as the beginning of a much longer import.
fn begin_upload(agent: &Agent, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&agent.api_endpoint).unwrap();
    let head =
        format!("POST /v1/shared HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", 120 << 20);
    stream.write_all([&head, text].concat().as_bytes()).unwrap();
    stream
}

#[test]
fn import_is_refused_at_its_first_excess_key() {
    let agent = Agent::start("ann", &[]);
    let mut status_line = [0; 12];
    begin_upload(&agent, &export(150_000, 0)).read_exact(&mut status_line).unwrap();
    assert_eq!(&status_line, b"HTTP/1.1 507");
}

#[test]
fn small_import_passes_a_slow_upload() {
    let agent = Agent::start("ann", &[]);
    // This exceeds the sockets' buffers, so the agent has begun to read it.
    let mut upload = begin_upload(
        &agent,
        export(100, 0).replace("old", &"x".repeat(200_000)).trim_end_matches(['}', ']']),
    );
    assert_eq!(import(&agent, &export(1, 0), &[]).exit_code, Some(0));
    upload.set_nonblocking(true).unwrap();
    assert!(upload.read(&mut [0]).is_err(), "the upload has ended");
}

#[test]
#[ignore = "needs root"]
fn store_that_has_filled_its_disk_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let script = format!(
        r#"exec unshare -m sh -c 'mount -t tmpfs -o size=12m tmpfs {data_dir} && exec "$0" "$@"' "$0" "$@""#
    );
    let agent = Agent::start_via_shell(&script, "ann", &["--data-dir", data_dir]);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    let is_refused = |index: &u32| {
        agent.request("PUT", &format!("/v1/shared/app/{index}"), &vec![7; 400_000]).status != 200
    };
    let count = (0..100).find(is_refused).unwrap();
    let output = agent.run_cli_ok(&["shared", "delete", "--prefix", "app/"]);
    assert_eq!(output, format!("deleted {count} keys under app/\n"));
    agent.run_cli_ok(&["shared", "set", "color", "green"]);
}

#[test]
#[ignore = "needs root"]
fn import_that_a_full_disk_refuses_is_not_on_that_disk() {
    let (dir, pid_file) = write_temp_file("pid", "");
    let data_dir = format!("{}/data", dir.path().display());
    // The disk has room for one of the two copies of the import. The long interval delays the next save.
    let script = format!(
        r#"echo $$ >{pid_file}; mkdir {data_dir}
        exec unshare -m sh -c 'mount -t tmpfs -o size=2m tmpfs {data_dir} && exec "$0" "$@"' "$0" "$@""#
    );
    let agent = Agent::start_via_shell(&script, "ann", &["--data-dir", &data_dir, "--interval", "10s"]);
    agent.run_cli_ok(&["shared", "set", "color", "red"]);
    import(&agent, &export(300, 0).replace("old", &"x".repeat(3_000)), &[]).assert_failed(6, "cannot save");

    let disk = format!("/proc/{}/root{data_dir}", fs::read_to_string(pid_file).unwrap().trim());
    let map =
        fs::read_dir(disk).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap();
    assert_eq!(read_saved_records(&map).unwrap().len(), 1);
    let lens = ["state-0", "state-1"].map(|slot| map.join("store").join(slot).metadata().unwrap().len());
    assert!(lens.iter().all(|len| *len < 300_000), "the import has not given its space back: {lens:?}");
}

#[test]
fn unconfirmed_import_takes_effect_whole() {
    let (ann, mut bob) = start_pair(&[]);
    bob.signal("KILL");
    bob.wait_for_exit();
    assert_eq!(import(&ann, &export(5, 5), &["--wait", "10ms"]).exit_code, Some(4));
    assert_eq!(ann.get_json("/v1/shared?prefix=app/")["keys"].as_array().unwrap().len(), 5);
}

#[test]
fn exports_of_consul_and_of_release_0_1_3_are_accepted() {
    let agent = Agent::start("ann", &[]);
    import(&agent, "\u{feff} [{\"key\": \"a\", \"flags\": 7, \"value\": \"/wA=\"}]\r\n", &[]);
    let released = r#"{"index":1798920000000001,"keys":[{"key":"b","value_base64":"/wA=","stamp":1798920000123,
        "writer":"ann","written_at":"2027-01-02T20:00:00.123Z","flags":7}]}"#;
    import(&agent, released, &[]);
    for key in ["a", "b"] {
        let entry = agent.run_cli_json(&["shared", "get", key]);
        assert_eq!([&entry["value_base64"], &entry["flags"]], [&json!("/wA="), &json!(7)]);
    }
}

#[test]
fn other_files_get_the_expected_format() {
    let agent = Agent::start("ann", &[]);
    for text in ["A=1", "a: 1", r#"{"a": 1}"#, r#"[{"key": "a", "value": "true"}]"#] {
        let output = import(&agent, text, &[]);
        output.assert_failed(1, "it is not an export");
        assert!(output.stderr.contains("tidings shared set app.env - <app.env"), "{}", output.stderr);
    }
    let (dir, _) = write_temp_file("app.env", "A=1");
    agent
        .run_cli(&["shared", "import", dir.path().to_str().unwrap()])
        .assert_failed(1, "no readable shared keys");
}

#[test]
fn import_that_would_not_do_what_it_says_is_refused() {
    let agent = Agent::start("ann", &[]);
    for (text, reason) in [
        (r#"{"dry_run": true, "keys": [{"key": "a", "value": ""}]}"#, "unknown field `dry_run`"),
        (r#"{"keys": [{"key": "a", "value": "", "delete": true}]}"#, "unknown field `delete`"),
        (r#"{"keys": [{"key": "a", "value": "x", "ttl": "1s"}]}"#, "unknown field `ttl`"),
        (r#"{"keys": [{"key": "a", "value": "x", "value_base64": "eQ=="}]}"#, "has both"),
        (r#"{"keys": [{"key": "a", "value": "x"}, {"key": "a", "value": "y"}]}"#, "different values"),
        (r#"{"keys": [{"key": "a", "value": "x"}], "next": "b"}"#, "unknown field `next`"),
    ] {
        import(&agent, text, &[]).assert_failed(1, reason);
        let response = agent.request("POST", "/v1/shared", text.as_bytes());
        assert!(response.status == 400 && response.body.contains(reason), "{}", response.body);
    }
    assert_eq!(agent.get_json("/v1/status")["shared"]["names"], 0);
    let repeated = r#"{"keys": [{"key": "a", "value": "x"}, {"key": "a", "value_base64": "eA=="}]}"#;
    assert_eq!(
        import(&agent, repeated, &[]).stdout,
        "add    a\nimported 1 key: 1 added, 0 changed, 0 deleted\n"
    );
}

#[test]
fn all_oversized_values_are_named() {
    let agent = Agent::start("ann", &[]);
    let entry = |key, len| json!({"key": key, "flags": 0, "value": "AAAA".repeat(len)});
    let text = json!([entry("ca/1", 174_763), entry("fine", 1), entry("ca/2", 200_000)]).to_string();
    let output = import(&agent, &text, &[]);
    output.assert_failed(1, "2 keys cannot be written");
    for expected in ["\"ca/1\"", "524289 bytes", "\"ca/2\"", "split each value"] {
        assert!(output.stderr.contains(expected), "{}", output.stderr);
    }
}

/// Each store is at a limit, and JSON makes the most of its bytes.
#[test]
#[ignore = "takes minutes"]
fn full_store_survives_an_export_and_an_import() {
    for (count, value_len) in [(131_072_u64, 506), (128, 524_282)] {
        let [source, target] = ["ann", "bob"].map(|name| Agent::start(name, &[]));
        let entry = |index: u64| {
            // Every fourth value is not UTF-8, and the others are NUL characters.
            let bytes = vec![if index.is_multiple_of(4) { 0xff } else { 0 }; value_len];
            ImportedKeyBody::new(&format!("{index:06}"), &bytes, u64::MAX - index)
        };
        let original = format!(
            r#"{{"keys":{}}}"#,
            serde_json::to_string(&Vec::from_iter((0..count).map(entry))).unwrap()
        );
        assert_eq!(import(&source, &original, &["--wait", "5m"]).exit_code, Some(0));
        assert_eq!(source.get_json("/v1/status")["shared"]["bytes"], 64 << 20);
        let backup = source.run_cli_ok(&["shared", "export"]);
        assert_eq!(import(&target, &backup, &["--wait", "5m"]).exit_code, Some(0));
        let restored = shared_import::parse(target.run_cli_ok(&["shared", "export"])).unwrap();
        assert!(restored.iter().eq(shared_import::parse(&original).unwrap().iter()));
    }
}

#[test]
fn error_repeats_nothing_of_a_misplaced_string() {
    let agent = Agent::start("ann", &[]);
    let encoded_twice = json!(export(1, 0).replace("old", "hunter2")).to_string();
    let huge = json!({"keys": "hunter2\"".repeat(600_000)}).to_string();
    for (text, reason) in [(encoded_twice, "found a string"), (huge, "line 1 has a string of megabytes")] {
        let body = agent.request("POST", "/v1/shared", text.as_bytes()).body;
        assert!(body.contains(reason) && !body.contains("hunter2"), "{}", &body[..200]);
    }
}

#[test]
fn consul_export_may_lack_flags_and_name_the_default_namespace() {
    let agent = Agent::start("ann", &[]);
    let entries = json!([
        {"key": "a", "value": "Z3JlZW4="},
        {"key": "b", "value": "/wA="},
        {"key": "off", "value": "b2Zm"},
        {"key": "128", "value": "MTI4"},
        {"key": "c", "flags": 7, "value": "cmVk", "namespace": "default", "partition": "default"},
    ]);
    assert_eq!(import(&agent, &entries.to_string(), &[]).exit_code, Some(0));
    assert_eq!(agent.run_cli_ok(&["shared", "get", "a"]).trim(), "green");
    assert_eq!(agent.get_json("/v1/shared/b")["value_base64"], "/wA=");
    assert_eq!(agent.get_json("/v1/shared/c")["flags"], 7);
    for (entry, reason) in [
        (json!({"key": "d", "value": "", "namespace": "team"}), "only the namespace `default`"),
        (json!({"key": "d", "value": "true"}), "plain text instead of base64"),
        (json!({"key": "d", "value": "bill"}), "plain text instead of base64"),
        (json!({"key": "d", "value": "WARN"}), "plain text instead of base64"),
        (json!({"key": "d", "value": "/usr/bin"}), "plain text instead of base64"),
        (json!({"key": "d", "value": "+14155552671"}), "plain text instead of base64"),
    ] {
        let output = import(&agent, &json!([entry]).to_string(), &[]);
        assert!(output.exit_code != Some(0) && output.stderr.contains(reason), "{}", output.stderr);
    }
}
