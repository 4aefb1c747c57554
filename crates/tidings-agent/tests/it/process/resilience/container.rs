//! Tests the agent under the conditions of a container: as process 1, and with mounted files.
//!
//! Run as root with `cargo test -p tidings-agent --test it -- --ignored container`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::process::isolated_command;
use crate::harness::{Agent, run_tidings};
use crate::manual::doc_example_parser::read_page;

/// As process 1, the agent inherits all orphaned processes and must reap them.
#[test]
#[ignore = "needs root"]
fn agent_as_pid_1_reaps_orphaned_processes() {
    let dir = TempDir::new().expect("a directory");
    let [config_path, check_log, pid_file] =
        ["tidings.toml", "marks", "process"].map(|name| dir.path().join(name));
    let service_table = |name: &str, port: u16, check: &str, every: &str| {
        format!(
            "[[service]]\nname = \"{name}\"\nport = {port}\ncheck = \"cmd:{check}\"\nevery = \"{every}\"\n"
        )
    };
    // Each run of the slow check leaves an orphan. A pass counts only after thirty of them, because an
    // instance stays live for a while after its check has begun to fail.
    let zombie_check = format!(
        "test $(wc -l <{}) -gt 30 && test $(cat /proc/[0-9]*/status | grep -c '^State:.Z') -lt 5",
        check_log.display()
    );
    // The interval also limits each run, so only the check that is meant to time out has a short one.
    let tables = [
        service_table("slow", 1, &format!("echo >>{}; sleep 100; true", check_log.display()), "200ms"),
        service_table("clean", 2, &zombie_check, "2s"),
        service_table("bad", 3, "exit 7", "2s"),
    ];
    fs::write(&config_path, tables.concat()).expect("the file is written");
    let record_pid = format!("echo $$ >{}", pid_file.display());
    let script = format!("{record_pid}; exec unshare --pid --fork --mount-proc --kill-child \"$0\" \"$@\"");
    let mut agent =
        Agent::start_via_shell(&script, "a", &["--config", config_path.to_str().expect("a path in UTF-8")]);
    let check_count = || fs::read_to_string(&check_log).unwrap_or_default().lines().count();
    agent.poll_json_until("/v1/services/slow/1", |_| check_count() > 30);
    agent.poll_json_until("/v1/services/clean/2", |instance| instance["live"] == true);
    let error = agent.get_json("/v1/services/bad/3")["error"].to_string();
    assert!(error.contains("exited with status 7"), "{error}");

    let pid = fs::read_to_string(&pid_file).expect("it is written");
    let kill_status = Command::new("pkill").args(["-TERM", "-P", pid.trim()]).status();
    assert!(kill_status.expect("it is there").success());
    assert!(agent.wait_for_exit().success(), "it takes signals, and tells how the agent ended");
}

/// An encryption key file that is bind-mounted into a container can be read but not replaced, so the agent
/// cannot save keyring changes. `tidings doctor` must warn about that.
#[test]
#[ignore = "needs root"]
fn doctor_warns_about_a_bind_mounted_key_file() {
    let dir = TempDir::new().expect("a directory");
    let key_file = dir.path().join("keys");
    fs::write(&key_file, run_tidings(&["keyring", "generate"]).stdout).expect("the file is written");
    let run_doctor = |mount: &str| {
        let script =
            format!("{mount} && exec \"$0\" doctor --listen 127.0.0.1:0 --api 127.0.0.1:0 --key-file keys");
        let mut command = isolated_command("unshare");
        command.args(["--mount", "sh", "-c", &script, env!("CARGO_BIN_EXE_tidings")]).current_dir(&dir);
        let output = command.output().expect("it is there");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert!(!run_doctor("true").contains("the key file"));
    for (mount, reason) in [
        ("mount --bind keys keys", "the file is a mount point"),
        ("mount --bind -o ro . . && cd \"$PWD\"", "read-only filesystem or storage medium"),
    ] {
        let report = run_doctor(mount);
        assert!(
            report.contains(&format!("  - the agent cannot rewrite the key file keys ({reason}")),
            "{report}"
        );
    }
}

/// Kubernetes mounts a Secret as a file of root, which the agent reads through the pod's `fsGroup`. Mode 600
/// would lock the agent out, so it must never advise that mode for such a file.
#[test]
#[ignore = "needs root"]
fn advice_on_secret_files_keeps_them_readable() {
    const AGENT_ID: u32 = 10001;
    let dir = TempDir::new().expect("a directory");
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).expect("the test owns the directory");
    // The program is copied because another user may be unable to enter the build directory.
    let script = format!(
        "cd '{}' && cp -u \"$0\" tidings && TIDINGS_LOG=warn exec setpriv --reuid {AGENT_ID} --regid {AGENT_ID} \
         --clear-groups ./tidings \"$@\" 2>log",
        dir.path().display()
    );
    let flags =
        ["--key-file", "keys", "--api-token-file", "token", "--api-cert", "cert", "--api-key", "cert-key"];
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    fs::write(dir.path().join("cert"), identity.cert.pem()).expect("the file is written");
    let secrets = [
        ("keys", run_tidings(&["keyring", "generate"]).stdout),
        ("token", "a-token-of-some-length".to_owned()),
        ("cert-key", identity.signing_key.serialize_pem()),
    ];

    for (owner, mode, expected_advice) in [
        (0, 0o440, None),
        (0, 0o644, Some("give the file mode 440")),
        (AGENT_ID, 0o640, Some("run `chmod 600 ")),
        (AGENT_ID, 0o600, None),
    ] {
        for (name, text) in &secrets {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("the file is written");
            chown(&path, Some(owner), Some(AGENT_ID)).expect("root may change the owner");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("root may change the mode");
        }
        let _agent = Agent::start_via_shell(&script, "a", &flags);

        let log = fs::read_to_string(dir.path().join("log")).expect("there is a log");
        let warnings: Vec<_> = log.lines().filter(|line| line.contains("other users")).collect();
        assert_eq!(warnings.len(), expected_advice.map_or(0, |_| secrets.len()), "{mode:o}: {log}");
        assert!(
            expected_advice.is_none_or(|advice| warnings.iter().all(|line| line.contains(advice))),
            "{log}"
        );
    }
}

#[test]
fn manifests_and_manual_name_the_image_of_this_version() {
    for path in ["deploy/kubernetes.yaml", "deploy/kubernetes-sidecar.yaml", "docs/containers.md"] {
        assert!(read_page(path).contains(concat!(" tidings:", env!("CARGO_PKG_VERSION"))), "{path}");
    }
}
