//! The ways to restart an agent other than by a signal and a new start.

use super::*;
use crate::harness::process::{Process, isolated_command};
use crate::harness::tidings_command;
use crate::harness::wait::wait_until;

#[test]
fn command_restarts_the_agent_unless_it_could_not_come_back() {
    let peer = Agent::start("peer", &LONG_PATIENCE);
    peer.run_cli(&["restart"]).assert_failed(1, "without a data directory");
    let machine = Machine::new();
    let config = machine.dir.path().join("agent.toml");
    fs::write(&config, format!("seed = ['{}']", peer.gossip_address)).unwrap();
    let api = reserve_address().to_string();
    let agent = machine.start(
        "api-1",
        &[&LONG_PATIENCE[..], &["--api", &api, "--config", config.to_str().unwrap()]].concat(),
    );
    let service = RecordingServer::start_ok();
    register_web(&agent, &service);
    service.hold_requests();
    let generation = peer.member("api-1")["generation"].clone();

    assert_eq!(agent.run_cli_ok(&["restart"]).trim(), "api-1 restarted");
    peer.poll_json_until("/v1/members/api-1", |member| member["generation"] != generation);
    assert_eq!(peer.get_json("/v1/services/web")[0]["live"], true);
    assert!(!event_kinds(&peer, "api-1").iter().any(|kind| kind == "departed" || kind == "unreachable"));

    for index in 0..100 {
        agent.request("PUT", &format!("/v1/kv/@self/{index}"), b"");
    }
    let busy_socket = std::net::UdpSocket::bind(reserve_address()).unwrap();
    for (setting, reason) in [
        ("seed = [", "the agent does not restart"),
        ("key_file = 'absent'", "absent"),
        ("advertise = '0.0.0.0'", "0.0.0.0"),
        ("dns = '192.0.2.1:53'", "the `dns` setting"),
        (&format!("consul = '{api}'"), "the `consul` setting"),
        (&format!("dns = '{}'", busy_socket.local_addr().unwrap()), "the `dns` setting"),
        ("max_keys = 99", "exceed the new limits"),
    ] {
        fs::write(&config, setting).unwrap();
        agent.run_cli(&["restart"]).assert_failed(1, reason);
    }
    stop(agent, "TERM");
}

#[test]
fn command_refuses_to_lose_unsaved_changes() {
    let machine = Machine::new();
    let api = reserve_address().to_string();
    // This makes saving the services fail, as on a full disk.
    let obstacle = machine.dir.path().join("services.new");
    fs::create_dir(&obstacle).unwrap();
    let agent = machine.start("api-1", &["--api", &api]);
    agent.request("PUT", "/v1/services/web/1", br#"{"port": 80, "check": "ttl:1h"}"#);
    agent.run_cli(&["restart"]).assert_failed(1, "its disk is failing");

    fs::remove_dir(&obstacle).unwrap();
    agent.poll_json_until("/v1/status", |status| !status.to_string().contains("cannot save"));
    agent.run_cli_ok(&["restart"]);
    assert_eq!(agent.get_json(OWN_WEB)[0]["live"], true);
}

fn install(program: &std::path::Path, content: &str) {
    // A file that this process wrote could still be open in another test's child, and then not be executed.
    let script = r#"rm "$0" && printf %s "$1" >"$0" && chmod +x "$0""#;
    assert!(
        isolated_command("sh").args(["-c", script]).arg(program).arg(content).status().unwrap().success()
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn command_refuses_an_executable_that_cannot_run() {
    let machine = Machine::new();
    let program = machine.dir.path().join("tidings");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_tidings"), &program).unwrap();
    let start = format!("exec {} \"$@\"", program.display());
    let agent =
        Agent::start_via_shell(&start, "api-1", &["--data-dir", machine.dir.path().to_str().unwrap()]);
    for content in ["", "\x7fELF", "#!/bin/sh\nexit 0", "#!/bin/sh\necho tidings 0.1.4\nexit 1"] {
        install(&program, content);
        agent.run_cli(&["restart"]).assert_failed(1, "install the program again");
    }
    stop(agent, "TERM");
}

/// Another release is imitated by a script that translates the configuration file for the real program.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn new_program_judges_the_settings() {
    let machine = Machine::new();
    let dir = machine.dir.path().to_str().unwrap();
    let real_program = env!("CARGO_BIN_EXE_tidings");
    let program = machine.dir.path().join("tidings");
    std::os::unix::fs::symlink(real_program, &program).unwrap();
    let config = format!("{dir}/agent.toml");
    fs::write(&config, "patience = 9").unwrap();
    let api = reserve_address().to_string();
    let start = format!("exec {} \"$@\"", program.display());
    let agent =
        Agent::start_via_shell(&start, "api-1", &["--data-dir", dir, "--api", &api, "--config", &config]);
    agent.run_cli_ok(&["set", "color", "green"]);
    agent.run_cli_ok(&["set", "size", "large"]);
    let install_release = |translation: &str| {
        let script = format!(
            "#!/bin/bash\nsed '{translation}' {config} >{config}.next\n\
             exec {real_program} \"${{@/agent.toml/agent.toml.next}}\"\n"
        );
        install(&program, &script);
    };

    install_release("s/patience/retired/");
    let output = agent.run_cli(&["restart"]);
    output.assert_failed(1, "does not accept the settings: unknown setting \"retired\"");

    install_release("/novelty/d");
    fs::write(&config, "novelty = 1\nmax_keys = 1").unwrap();
    agent.run_cli(&["restart"]).assert_failed(1, "exceed the new limits");
    fs::write(&config, "novelty = 1\n[[service]]\nname = 'web'\nport = 80\nnovelty = 2").unwrap();
    agent.run_cli_ok(&["restart"]);
    assert_eq!(agent.get_json(OWN_WEB)[0]["port"], 80);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs setpriv")]
fn command_refuses_a_data_directory_that_is_not_writable() {
    let machine = Machine::new();
    let api = reserve_address().to_string();
    // Root could otherwise write to any file.
    let start =
        r#"[ "$(id -u)" = 0 ] && exec setpriv --bounding-set -dac_override "$0" "$@"; exec "$0" "$@""#;
    let agent = Agent::start_via_shell(
        start,
        "api-1",
        &["--data-dir", machine.dir.path().to_str().unwrap(), "--api", &api],
    );
    agent.run_cli_ok(&["set", "color", "green"]);
    for path in [machine.dir.path().to_owned(), machine.dir.path().join("journal")] {
        let writable = fs::metadata(&path).unwrap().permissions();
        let mut read_only = writable.clone();
        read_only.set_readonly(true);
        fs::set_permissions(&path, read_only).unwrap();
        let output = agent.run_cli(&["restart"]);
        fs::set_permissions(&path, writable).unwrap();
        output.assert_failed(1, &format!("{}: Permission denied", path.display()));
    }
    agent.run_cli_ok(&["restart"]);
}

#[test]
fn command_refuses_a_data_directory_that_another_agent_has_locked() {
    let machine = Machine::new();
    let api = reserve_address().to_string();
    let agent = Agent::start("api-1", &["--data-dir", machine.dir.path().to_str().unwrap(), "--api", &api]);
    let lock_path = machine.dir.path().join("agent.lock");
    fs::remove_file(&lock_path).unwrap();
    let other_lock = fs::File::create(lock_path).unwrap();
    other_lock.lock().unwrap();
    agent.run_cli(&["restart"]).assert_failed(1, "another agent has started");
    other_lock.unlock().unwrap();
    agent.run_cli_ok(&["restart"]);
}

#[test]
fn command_refuses_an_unusable_socket_and_a_cluster_name_that_hides_shared_keys() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("agent.toml");
    let api = reserve_address();
    let configure = |cluster: &str, socket: &str| {
        let dir = dir.path().display();
        let text = format!(
            "name = 'ann'\nlisten = '127.0.0.1:0'\ndata_dir = '{dir}/data'\ncluster = '{cluster}'\n\
             api = ['{api}', 'unix:{dir}/{socket}']"
        );
        fs::write(&config, text).unwrap();
    };
    configure("first", "api.sock");
    let _agent = Process::spawn_reading(
        tidings_command().env_remove("TIDINGS_CLUSTER").args(["agent", "--config"]).arg(&config),
    );
    let run =
        |args: &[&str]| tidings_command().args(args).args(["--api", &api.to_string()]).output().unwrap();
    wait_until("the agent is ready", || run(&["wait", "--ready"]).status.success());
    configure("second", "api.sock");
    assert!(run(&["restart"]).status.success());
    wait_until("a key is shared", || run(&["shared", "set", "color", "green"]).status.success());

    for (cluster, socket, reason) in
        [("third", "api.sock", "shared export"), ("second", "absent/api.sock", "the `api` setting")]
    {
        configure(cluster, socket);
        let stderr = String::from_utf8(run(&["restart"]).stderr).unwrap();
        assert!(stderr.contains(reason), "{stderr}");
    }
    assert!(run(&["shared", "get", "color"]).status.success());
}

/// The agent's executable is replaced by a script that runs between the old agent and the new one.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn signals_during_the_restart_wait_for_the_new_agent() {
    let machine = Machine::new();
    let real_program = env!("CARGO_BIN_EXE_tidings");
    let program = machine.dir.path().join("tidings");
    std::os::unix::fs::symlink(real_program, &program).unwrap();
    let api = reserve_address().to_string();
    let log = machine.dir.path().join("log");
    let start = format!("TIDINGS_LOG=info exec {} \"$@\" 2>{}", program.display(), log.display());
    let args = ["--data-dir", machine.dir.path().to_str().unwrap(), "--api", &api];
    let agent = Agent::start_via_shell(&start, "api-1", &args);
    let script =
        format!("#!/bin/bash\n[ $1 = agent ] && kill -HUP $$ && kill -USR1 $$\nexec {real_program} \"$@\"\n");
    install(&program, &script);

    agent.run_cli_ok(&["restart"]);
    wait_for_log(&log, &["reloaded the configuration"]);
    assert_eq!(agent.signal_mask("SigBlk"), 0);
}

#[test]
fn new_process_waits_for_all_ports_of_the_old_one() {
    let machine = Machine::new();
    let [api, dns, consul] = [(); 3].map(|()| reserve_address().to_string());
    let args = [&RESTART_ON_INTERRUPT[..], &["--api", &api, "--dns", &dns, "--consul", &consul]].concat();
    let old = machine.start("api-1", &args);
    old.run_cli_ok(&["set", "color", "green"]);
    let log = machine.dir.path().join("log");
    fs::write(&log, "").unwrap();
    let own_args = [
        "--data-dir",
        machine.dir.path().to_str().unwrap(),
        "--listen",
        &machine.gossip_address,
        "--wait-for-name",
        "1m",
    ];
    let new = std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_for_log(&log, &["waiting for the address"]);
            stop(old, "INT");
        });
        Agent::start_with_log_file("api-1", &[&args[..], &own_args].concat(), &log)
    });
    assert_eq!(new.run_cli_ok(&["get", "color"]), "green");
}
