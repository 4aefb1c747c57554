//! Files that are deleted from the data directory, while the agent runs or while it is stopped.

use std::path::PathBuf;

use super::*;
use crate::harness::wait::wait_until;

fn start(dir: &TempDir) -> Agent {
    Agent::start("ann", &["--data-dir", dir.path().to_str().unwrap(), "--cluster", "deleted-files"])
}

/// Writes to the node's state, the services and the shared keys.
fn write(agent: &Agent, name: &str) {
    agent.run_cli_ok(&["set", name, "1"]);
    agent.run_cli_ok(&["service", "register", name, "--address", ":80", "--check", "ttl:1h"]);
    agent.run_cli_ok(&["shared", "set", name, "1"]);
}

fn assert_kept(agent: &Agent, name: &str) {
    assert_eq!(agent.run_cli_ok(&["get", "@self", name]), "1");
    assert_eq!(agent.run_cli_ok(&["shared", "get", name]).trim(), "1");
    // A heartbeat needs the saved check.
    agent.run_cli_ok(&["service", "renew", name]);
    assert_eq!(agent.get_json("/v1/status")["disk"], "well");
}

fn entries(dir: &Path, prefixes: &[&str]) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let matching = entries.filter(|entry| {
        prefixes.iter().any(|prefix| entry.file_name().to_string_lossy().starts_with(prefix))
    });
    matching.map(|entry| entry.path()).collect()
}

/// Moves the files out of `dir`, which unlike a recursive removal cannot collide with the agent's writes.
fn delete(dir: &Path, prefixes: &[&str]) {
    let trash = TempDir::new().unwrap();
    for path in entries(dir, prefixes).iter().filter(|path| path.extension().is_none_or(|end| end != "new")) {
        fs::rename(path, trash.path().join(path.file_name().unwrap())).unwrap();
    }
}

fn leave(mut agent: Agent) {
    agent.run_cli_ok(&["leave"]);
    assert!(agent.wait_for_exit().success());
}

#[test]
fn a_directory_that_is_emptied_as_soon_as_the_node_has_left_is_new() {
    let dir = TempDir::new().unwrap();
    let mut agent = start(&dir);
    write(&agent, "web");
    assert_eq!(agent.request("POST", "/v1/leave", b"").status, 200);
    delete(dir.path(), &[""]);
    assert!(agent.wait_for_exit().success());
    let agent = start(&dir);
    assert_eq!(agent.get_json("/v1/status")["disk"], "well");
    assert_eq!(agent.get_json("/v1/services?node=@self"), serde_json::json!([]));
}

#[test]
fn a_write_restores_deleted_files() {
    let dir = TempDir::new().unwrap();
    let agent = start(&dir);
    write(&agent, "before");
    delete(dir.path(), &[""]);
    write(&agent, "after");
    agent.run_cli_ok(&["maintenance", "on"]);
    drop(agent);
    let agent = start(&dir);
    assert_eq!(agent.get_json("/v1/services/before")[0]["health"], "maintenance");
    assert_kept(&agent, "before");
    assert_kept(&agent, "after");
}

#[test]
fn a_stop_restores_deleted_files() {
    let dir = TempDir::new().unwrap();
    let agent = start(&dir);
    write(&agent, "before");
    delete(dir.path(), &[""]);
    leave(agent);
    assert_kept(&start(&dir), "before");
}

#[test]
fn an_idle_agent_restores_deleted_files() {
    let peer = Agent::start("bob", &["--cluster", "deleted-files"]);
    let dir = TempDir::new().unwrap();
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--cluster", "deleted-files"];
    let agent = Agent::start_with_seed("ann", &peer, &args);
    agent.run_cli_ok(&["wait", "--shared"]);
    write(&agent, "before");
    let map = entries(dir.path(), &["shared-"]).remove(0);
    delete(dir.path(), &[""]);
    let files = ["journal.count", "services.count", "peers"].map(|name| dir.path().join(name));
    wait_until("the files are back", || {
        files.iter().chain([&map.join("store/journal.count")]).all(|file| file.exists())
    });
    drop(agent);
    assert_kept(&start(&dir), "before");
}

#[test]
fn each_store_reports_files_that_were_deleted_while_the_agent_was_stopped() {
    for (is_shared, prefixes, warning) in [
        (false, &["state-"][..], "`state-0` and `state-1` are missing"),
        (false, &["state-", "journal"], "`state-0` and `state-1` are missing"),
        (false, &["services"], "the file `services` is missing"),
        (true, &["state-", "journal"], "were damaged"),
    ] {
        let dir = TempDir::new().unwrap();
        let agent = start(&dir);
        write(&agent, "before");
        leave(agent);
        let store = if is_shared {
            entries(dir.path(), &["shared-"]).remove(0).join("store")
        } else {
            dir.path().to_owned()
        };
        delete(&store, prefixes);
        let agent = start(&dir);
        let check = agent.run_cli(&["status", "--check"]);
        assert!(
            check.exit_code != Some(0) && check.stdout.contains(warning),
            "{prefixes:?}: {}",
            check.stdout
        );
        if !is_shared {
            assert_eq!(agent.get_json("/v1/status")["disk"], "damaged", "{prefixes:?}");
        }
        leave(agent);
        if is_shared {
            delete(store.parent().unwrap(), &["damaged"]);
        }
        assert!(!start(&dir).get_json("/v1/status").to_string().contains(warning), "{prefixes:?}");
    }
}

#[test]
fn each_store_reports_a_journal_that_was_truncated_with_its_count() {
    for (is_shared, files, warning) in [
        (false, ["journal", "journal.count"], "was damaged or truncated"),
        (
            false,
            ["services.journal", "services.count"],
            "`services.journal` is missing or has no valid header",
        ),
        (true, ["journal", "journal.count"], "were damaged"),
    ] {
        let dir = TempDir::new().unwrap();
        let agent = start(&dir);
        write(&agent, "first");
        write(&agent, "second");
        drop(agent);
        let store = if is_shared {
            entries(dir.path(), &["shared-"]).remove(0).join("store")
        } else {
            dir.path().to_owned()
        };
        for file in files {
            fs::write(store.join(file), "").unwrap();
        }
        let check = start(&dir).run_cli(&["status", "--check"]);
        assert!(check.exit_code == Some(1) && check.stdout.contains(warning), "{files:?}: {}", check.stdout);
    }
}
