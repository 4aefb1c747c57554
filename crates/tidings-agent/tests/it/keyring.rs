//! Agents that encrypt what goes between them, and the keys of a running cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Agent, fail_to_start, logged, run};

/// Writes a key file for each agent, as each has its own.
fn key_file(dir: &TempDir, name: &str, keys: &[&str]) -> String {
    let path = dir.path().join(name);
    fs::write(&path, keys.join("\n")).expect("the directory takes a file");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
    path.to_str().expect("a path in UTF-8").to_owned()
}

fn new_key() -> String {
    let done = run(&["keyring", "generate"]);
    assert_eq!(done.code, Some(0), "{}", done.err);
    done.out.trim().to_owned()
}

/// Ends the writer, also if a check fails.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// The fingerprints of the first and of the second key of an agent.
fn keys(agent: &Agent, of: &str) -> Vec<String> {
    let all = agent.json(&["keyring", "list"]);
    let all = all.as_array().expect("an array");
    let of = all.iter().find(|holder| holder["node"] == of).expect("the node is there");
    let keys = of["keys"].as_array().expect("an array").iter();
    keys.map(|key| key.as_str().expect("a text").to_owned()).collect()
}

/// Waits until `agent` has heard of all others that what `holds` says of their keys is so. Under load that takes some rounds.
fn wait_for_keys(agent: &Agent, holds: impl Fn(&[Value]) -> bool) {
    agent.fetch_until("/v1/keyring", |all| {
        let all = all.as_array().expect("an array").iter();
        all.map(|holder| holder["keys"].as_array().expect("an array")).all(|keys| holds(keys))
    });
}

/// Ten agents write all the time, while their key is replaced by another one. Nothing is lost, and nobody is taken for gone.
#[test]
fn keys_are_rotated_under_load() {
    let dir = TempDir::new().expect("a directory");
    let old = new_key();
    let new = new_key();
    // The writer takes much of the processor, so that an agent may have to wait for it for long.
    let slow = ["--interval", "1s", "--key-file"];
    let first = Agent::start("api-0", &[&slow[..], &[&key_file(&dir, "api-0", &[&old])]].concat());
    let mut agents = vec![first];
    for number in 1..10 {
        let name = format!("api-{number}");
        let file = key_file(&dir, &name, &[&old]);
        agents.push(Agent::join(&name, &agents[0], &[&slow[..], &[&file]].concat()));
    }
    agents.iter().for_each(|agent| agent.wait_for_members(10));
    assert_eq!(agents[3].json(&["status"])["encrypted"], true);
    let new_file = key_file(&dir, "new", &[&new]);

    let is_over = AtomicBool::new(false);
    let written: u32 = std::thread::scope(|scope| {
        let ends = Ends(&is_over);
        let writer = scope.spawn(|| {
            let mut written = 0;
            while !is_over.load(Ordering::SeqCst) {
                written += 1;
                for agent in &agents {
                    let answer = agent.http("PUT", "/v1/kv/@self/count", written.to_string().as_bytes());
                    assert_eq!(answer.status, 200, "{}", answer.body);
                }
            }
            written
        });
        let before = keys(&agents[0], "api-7");
        assert_eq!(before.len(), 1);
        agents[2].ok(&["keyring", "install", &new_file]);
        wait_for_keys(&agents[4], |keys| keys.len() == 2);
        agents[4].run(&["keyring", "remove", &before[0]]).failed(1, "this would lock out api-0, api-1");
        wait_for_keys(&agents[6], |keys| keys.len() == 2);
        agents[6].ok(&["keyring", "use", &new_file]);
        wait_for_keys(&agents[8], |keys| keys[0] != before[0].as_str());
        agents[8].ok(&["keyring", "remove", &before[0]]);
        drop(ends);
        writer.join().expect("it wrote")
    });
    for agent in &agents {
        for owner in &agents {
            agent.wait_for_key(&format!("{}/count={written}", owner.name));
        }
        let status = agent.json(&["status"]);
        assert_eq!((&status["live"], &status["ok"]), (&Value::from(10), &Value::from(true)), "{status}");
        let figures = agent.http("GET", "/metrics", b"").body;
        for cause in ["silence", "unanswered attempts"] {
            let none = format!("tidings_convictions_total{{cause=\"{cause}\"}} 0");
            assert!(figures.lines().any(|line| line == none), "{}: {figures}", agent.name);
        }
        let saved = fs::read_to_string(dir.path().join(&agent.name)).expect("a key file");
        assert!(saved.contains(&new) && !saved.contains(&old));
    }
}

/// A running cluster begins to encrypt: first all accept both, and then they demand it.
#[test]
fn encryption_is_switched_on_in_a_running_cluster() {
    let dir = TempDir::new().expect("a directory");
    let keys = key_file(&dir, "keys", &[&new_key()]);
    let plain = Agent::start("plain", &[]);
    let config = dir.path().join("agent.toml");
    let write = |encryption: &str| {
        let text = format!("key_file = \"{keys}\"\nencryption = \"{encryption}\"\n");
        fs::write(&config, text).expect("the directory takes a file");
    };
    write("Accept");
    let log = dir.path().join("log");
    let seed = plain.gossip.to_string();
    let path = config.to_str().expect("a path");
    let both = Agent::start_logged("both", &["--config", path, "--seed", &seed], &log);
    [&plain, &both].iter().for_each(|agent| agent.wait_for_members(2));
    let status = both.json(&["status"]);
    assert_eq!(
        (&status["encrypted"], &status["unencrypted"][0]),
        (&Value::from(false), &Value::from("plain"))
    );
    assert!(both.ok(&["status"]).contains("without encryption: plain"));

    write("on");
    both.signal("HUP");
    logged(&log, &["this would lock out plain"]);
    assert_eq!(both.json(&["status"])["encrypted"], false);
    plain.ok(&["leave"]);
    both.ok(&["wait", "--members", "1"]);
    both.signal("HUP");
    logged(&log, &["encryption changed"]);
    assert_eq!(both.json(&["status"])["encrypted"], true);
}

#[test]
fn what_is_wrong_with_keys_is_said_without_them() {
    let dir = TempDir::new().expect("a directory");
    let wrong = key_file(&dir, "wrong", &["not a key at all"]);
    let failed = fail_to_start(&["--key-file", &wrong]);
    failed.failed(1, "line 1 has no key: it is not base64");
    fail_to_start(&["--key-file", "/no/such/file"]).failed(1, "cannot use the key file /no/such/file");

    let plain = Agent::start("plain", &[]);
    let key = key_file(&dir, "key", &[&new_key()]);
    plain.run(&["keyring", "install", &key]).failed(1, "this node has no keys");
    plain.run(&["keyring", "install", &wrong]).failed(1, "this node has no keys");
    plain.run(&["keyring", "use", "no-such-file"]).failed(2, "no-such-file can't be used");

    // Other machines could use this API without a token. So it changes no keys.
    let open = Agent::start("open", &["--api", "0.0.0.0:0", "--key-file", &key]);
    let place = format!("127.0.0.1:{}", open.api.port());
    run(&["keyring", "install", &key, "--api", &place]).failed(1, "so it changes no keys");
    let listed = run(&["keyring", "list", "--api", &place]);
    assert_eq!(listed.code, Some(0), "{}", listed.err);
    assert!(!listed.out.contains(fs::read_to_string(&key).expect("a key").trim()));
}

/// A node that can't write its key file is named, and takes the key all the same. Once it can, a change is saved there too.
#[test]
fn a_node_that_cannot_save_its_keys_is_named() {
    let dir = TempDir::new().expect("a directory");
    let old = new_key();
    let new = new_key();
    let first = Agent::start("first", &["--key-file", &key_file(&dir, "first", &[&old])]);
    let file = key_file(&dir, "stuck", &[&old]);
    let stuck = Agent::join("stuck", &first, &["--key-file", &file]);
    first.wait_for_members(2);
    // Something else is where the agent writes the file anew. That stops root as well.
    let in_the_way = dir.path().join("stuck.new");
    fs::create_dir(&in_the_way).expect("the directory takes another");
    let new_file = key_file(&dir, "new", &[&new]);
    let done = first.run(&["keyring", "install", &new_file]);
    done.failed(1, "the keys are changed, and these nodes can't save them: stuck\n");
    assert!(first.ok(&["keyring", "list"]).ends_with("\nnot saved: stuck\n"));
    assert!(stuck.ok(&["status"]).contains("the key file can't be written"));
    assert_eq!(keys(&first, "stuck").len(), 2);
    assert!(!fs::read_to_string(&file).expect("a key file").contains(&new));

    fs::remove_dir(&in_the_way).expect("it is empty");
    first.ok(&["keyring", "install", &new_file]);
    first.ok(&["keyring", "use", &new_file]);
    assert!(fs::read_to_string(&file).expect("a key file").contains(&new));
    assert!(!stuck.ok(&["status"]).contains("the key file"));
}

/// The keys change while a node is away. When it comes back, its own status says which key it lacks, as does that of a node
/// without any.
#[test]
fn a_node_that_was_away_finds_which_key_it_lacks() {
    let dir = TempDir::new().expect("a directory");
    let old = new_key();
    let stays = Agent::start("stays", &["--key-file", &key_file(&dir, "stays", &[&old])]);
    let file = key_file(&dir, "away", &[&old]);
    let away = Agent::join("away", &stays, &["--key-file", &file]);
    stays.wait_for_members(2);
    drop(away);
    stays.wait_for_members(1);
    let new_file = key_file(&dir, "new", &[&new_key()]);
    let before = keys(&stays, "stays").remove(0);
    stays.ok(&["keyring", "install", &new_file]);
    stays.run(&["keyring", "use", &new_file]).failed(1, "this would lock out away");
    stays.ok(&["keyring", "use", &new_file, "--force"]);
    stays.ok(&["keyring", "remove", &before, "--force"]);
    let used = keys(&stays, "stays").remove(0);

    let back = Agent::join("away", &stays, &["--key-file", &file]);
    let plain = Agent::join("plain", &stays, &[]);
    for (agent, text) in [
        (&back, format!("other nodes use a key that this node does not have ({used}; here: {before})")),
        (&plain, format!("this node has no key: give it their key file (key: {used})")),
    ] {
        let says = |warning: &Value| warning.as_str().is_some_and(|warning| warning.contains(&text));
        agent.fetch_until("/v1/status", |status| {
            status["warnings"].as_array().is_some_and(|warnings| warnings.iter().any(says))
        });
    }
    assert_eq!(stays.json(&["status"])["live"], 1);
}

/// An agent leaves the cluster whenever its machine reboots.
#[test]
fn a_new_key_does_not_lock_out_an_agent_that_stopped_in_order() {
    let dir = TempDir::new().expect("a directory");
    let old = new_key();
    let first = Agent::start("api-1", &["--key-file", &key_file(&dir, "api-1", &[&old])]);
    let second_file = key_file(&dir, "api-2", &[&old]);
    let mut second = Agent::join("api-2", &first, &["--key-file", &second_file]);
    first.wait_for_members(2);
    second.signal("TERM");
    second.ended();
    first.fetch_until("/v1/status", |status| status["live"] == 1);

    let new_file = key_file(&dir, "new", &[&new_key()]);
    first.ok(&["keyring", "install", &new_file]);
    first.run(&["keyring", "use", &new_file]).failed(1, "this would lock out api-2");
    let new = keys(&first, "api-1").pop().expect("the new key");
    first.http("PUT", &format!("/v1/keyring/{new}"), b"").is_problem(409, "locked-out");

    let second = Agent::join("api-2", &first, &["--key-file", &second_file]);
    wait_for_keys(&first, |keys| keys.len() == 2);
    first.ok(&["keyring", "use", &new_file]);
    assert_eq!(keys(&second, "api-2")[0], new);
}
