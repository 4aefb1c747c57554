//! Tests that secrets reach neither other machines nor other users.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::Machine;
use crate::harness::{Agent, http_request, tidings_command};

#[test]
fn change_of_the_keyring_needs_a_current_key() {
    let machine = Machine::new();
    let current = machine.new_key_file("keys");
    let new = machine.new_key_file("new");
    let agent = machine.start(&["--key-file", "keys"]);
    let request = |method_and_path: &str, key: &str| {
        let headers = ["Host: localhost", &format!("Tidings-Key: {}", key.trim())];
        http_request(
            agent.api_address,
            &format!("{method_and_path} HTTP/1.1"),
            &headers,
            machine.read("new").as_bytes(),
        )
    };
    for change in
        ["PUT /v1/keyring", &format!("PUT /v1/keyring/{current}"), &format!("DELETE /v1/keyring/{new}")]
    {
        for key in ["", &current, &machine.read("new")] {
            request(change, key).assert_problem_json(403, "no-current-key");
        }
    }

    // The command is in the position of a user who cannot read the key file.
    let install = ["keyring", "install", &machine.path("new").display().to_string()].map(str::to_owned);
    let install = install.each_ref().map(String::as_str);
    fs::rename(machine.path("keys"), machine.path("hidden")).unwrap();
    assert!(agent.run_cli(&install).stderr.contains("a user who can read its key file"));
    assert_eq!(agent.get_json("/v1/keyring")[0]["keys"], serde_json::json!([current]));

    fs::rename(machine.path("hidden"), machine.path("keys")).unwrap();
    assert_eq!(request("PUT /v1/keyring", &machine.read("keys")).status, 200);
    agent.run_cli_ok(&install);
    agent.run_cli_ok(&["keyring", "use", &new]);
    agent.run_cli_ok(&["keyring", "remove", &current]);
}

#[test]
fn token_or_socket_may_change_the_keyring_without_a_key() {
    let machine = Machine::new();
    machine.write_secret("token", "a-token-of-sixteen-characters");
    machine.new_key_file("new");
    let socket = format!("unix:{}", machine.path("api.sock").display());
    let token = machine.path("token").display().to_string();
    for flags in [["--api-token-file", &token], ["--api", &socket]] {
        machine.new_key_file("keys");
        let agent = machine.start(&[&flags[..], &["--key-file", "keys"]].concat());
        machine.write_secret("keys", "# no key");
        let new = machine.path("new").display().to_string();
        agent.run_cli_ok(&["keyring", "install", &new, "--api-token-file", &token]);
    }
}

#[test]
fn generate_keeps_the_mode_of_an_existing_key_file() {
    let machine = Machine::new();
    for (is_appended, mode) in [(true, 0o440), (true, 0o644), (false, 0o440)] {
        let name = format!("keys-{is_appended}-{mode}");
        machine.new_key_file(&name);
        let file =
            File::options().write(true).append(is_appended).truncate(!is_appended).open(machine.path(&name));
        fs::set_permissions(machine.path(&name), Permissions::from_mode(mode)).unwrap();
        assert!(
            tidings_command().args(["keyring", "generate"]).stdout(file.unwrap()).status().unwrap().success()
        );
        assert_eq!(machine.path(&name).metadata().unwrap().permissions().mode() & 0o777, mode);
    }
}

#[test]
fn output_of_a_command_stays_on_its_machine() {
    let machine = Machine::new();
    let mut settings = "[[service]]\nname = 'db'\nport = 1\ncheck = 'cmd:echo SECRET; exit 3'".to_owned();
    let mut services = vec!["db"];
    if cfg!(feature = "consul") {
        fs::create_dir(machine.path("consul")).unwrap();
        let script = r#"{"args": ["sh", "-c", "echo SECRET; exit 2"], "interval": "1h"}"#;
        machine.write_secret(
            "consul/queue.json",
            &format!(r#"{{"service": {{"name": "queue", "port": 1, "check": {script}}}}}"#),
        );
        settings.insert_str(
            0,
            "consul = '127.0.0.1:0'\nconsul_config_dir = 'consul'\nconsul_local_script_checks = 'on'\n",
        );
        services.push("queue");
    }
    machine.write_secret("tidings.toml", &settings);
    let owner = machine.start(&["--config", "tidings.toml"]);
    let peer = Agent::start_with_seed("peer", &owner, &["--cluster", "shop"]);
    for service in services {
        let path = format!("/v1/services/{service}?checks=true");
        owner.poll_json_until(&path, |instances| {
            instances[0]["check"]["output"].to_string().contains("SECRET")
        });
        owner.run_cli_ok(&["set", "after", service]);
        peer.wait_for_key(&format!("api-1/after={service}"));
        let instances = peer.poll_json_until(&path, |instances| instances[0]["check"]["passed"] == false);
        assert!(!format!("{instances} {}", peer.get_json("/v1/kv")).contains("SECRET"), "{instances}");
    }
    peer.poll_json_until("/v1/services/db", |instances| instances[0]["reason"].to_string().contains('3'));
}
