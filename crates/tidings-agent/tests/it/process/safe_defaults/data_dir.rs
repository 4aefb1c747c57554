//! Tests the default data directory, and the permissions of data and key files.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::{Machine, stop};
use crate::harness::{Agent, CommandOutput, tidings_command, wait_for_log};

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Returns `dir` and everything in it.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten();
    entries.flat_map(|entry| tree(&entry.unwrap().path())).chain([dir.to_owned()]).collect()
}

fn open_paths(dir: &Path) -> Vec<PathBuf> {
    tree(dir).into_iter().filter(|path| mode(path) & 0o077 != 0).collect()
}

fn write_everything(agent: &Agent) {
    agent.run_cli_ok(&["shared", "set", "db/url", "real"]);
    agent.run_cli_ok(&["set", "color", "green"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":8080"]);
}

#[test]
fn confirmed_writes_survive_without_any_setting() {
    let machine = Machine::new();
    let mut command = machine.command(&["agent"], &[]);
    command.env("TIDINGS_LOG", "info").stderr(File::create(machine.path("log")).unwrap());
    let agent = Agent::spawn("api-1", command);
    wait_for_log(
        &machine.path("log"),
        &[&format!("saving data in {}", machine.default_data_dir().display())],
    );
    write_everything(&agent);
    drop(agent);

    let agent = machine.start(&[]);
    assert_eq!(agent.run_cli_ok(&["shared", "get", "db/url"]).trim(), "real");
    assert_eq!(agent.run_cli_ok(&["get", "api-1", "color"]).trim(), "green");
    assert_eq!(agent.run_cli_ok(&["pick", "web"]).trim(), "127.0.0.1:8080");
}

#[test]
fn agent_without_a_directory_and_the_doctor_leave_nothing_behind() {
    let machine = Machine::new();
    let agent = machine.start(&["--data-dir", "OFF"]);
    write_everything(&agent);
    stop(agent);
    assert_eq!(machine.run(&["doctor"], &[]).exit_code, Some(0));
    assert_eq!(machine.run(&["config", "show"], &[]).exit_code, Some(0));
    assert_eq!(tree(machine.0.path()), [machine.0.path()]);
}

#[test]
fn agent_refuses_to_run_if_its_default_directory_cannot_be_created() {
    let machine = Machine::new();
    machine.write_secret("state", "a file");
    machine.assert_refuses(&[], &["cannot use the default data directory", "set `data_dir`", "\"off\""]);
}

#[test]
fn renamed_node_does_not_start_over_in_an_empty_directory() {
    let machine = Machine::new();
    let mut command = tidings_command();
    command.env("XDG_STATE_HOME", machine.path("state")).env("TIDINGS_CLUSTER", "shop");
    command.args(["agent", "--name", "old", "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0"]);
    write_everything(&Agent::spawn("old", command));
    for args in [&["--renamed-from", "old"][..], &[]] {
        assert_eq!(machine.start(args).run_cli_ok(&["get", "api-1", "color"]).trim(), "green");
    }
}

#[test]
fn data_files_are_private_and_existing_ones_become_so() {
    let dir = Machine::new();
    let data_dir = dir.path("data");
    let args = ["--data-dir", data_dir.to_str().unwrap(), "--leave-on-terminate", "off"];
    let start = || Agent::start_via_shell("umask 022; exec \"$0\" \"$@\"", "api-1", &args);
    let open_everything = || {
        for path in tree(&data_dir) {
            fs::set_permissions(&path, Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 }))
                .unwrap();
        }
    };
    let agent = start();
    write_everything(&agent);
    stop(agent);
    assert_eq!(open_paths(&data_dir), [""; 0].map(PathBuf::from));

    open_everything();
    stop(start());
    assert_eq!(open_paths(&data_dir), [""; 0].map(PathBuf::from));

    // A directory that has other people's files stays usable for them.
    fs::write(data_dir.join("index.html"), "").unwrap();
    open_everything();
    stop(start());
    assert_eq!(open_paths(&data_dir), [data_dir.join("index.html"), data_dir]);
}

#[test]
fn generated_key_file_is_private() {
    let machine = Machine::new();
    let file = File::create(machine.path("keys")).unwrap();
    file.set_permissions(Permissions::from_mode(0o644)).unwrap();
    let output =
        CommandOutput::from(tidings_command().args(["keyring", "generate"]).stdout(file).output().unwrap());
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    assert_eq!(mode(&machine.path("keys")), 0o600);
    assert_eq!(tidings::config::fingerprints(&machine.read("keys")).unwrap().len(), 1);
}
