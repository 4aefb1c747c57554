//! A team keeps its configuration in git, and pushes it with a token for one folder.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::harness::process::isolated_command;
use crate::harness::{Agent, CommandOutput, tidings_command, wait_for_log};
use crate::http::token_rights::{Tokens, request};

const SOURCES: [&str; 3] = [".env --into prod/env/", "app.yaml --into prod/app/", "files --into prod/files/"];

struct Team {
    agents: [Agent; 3],
    tokens: Tokens,
}

impl Team {
    fn start() -> Self {
        let tokens = Tokens::new();
        let ann = tokens.start("ann", &["--consul", "127.0.0.1:0", "--consul-kv", "on"]);
        let [bob, carl] =
            ["bob", "carl"].map(|name| tokens.start(name, &["--seed", &ann.gossip_address.to_string()]));
        let team = Self { agents: [ann, bob, carl], tokens };
        fs::create_dir_all(team.repository().join("files")).unwrap();
        team.git("init");
        team.run_ok("read", "wait --members 3 --shared");
        for key in ["staging/color", "prod-eu/color"] {
            team.run_ok("full", &format!("shared set {key} red"));
        }
        team
    }

    fn repository(&self) -> PathBuf {
        self.tokens.0.path().join("repository")
    }

    fn git(&self, args: &str) {
        let mut git = isolated_command("git");
        git.current_dir(self.repository()).env("GIT_CONFIG_GLOBAL", "/dev/null");
        git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]).args(args.split(' '));
        let output = CommandOutput::from(git.output().unwrap());
        assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    }

    fn commit(&self, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::write(self.repository().join(name), text).unwrap();
        }
        self.git("add .");
        self.git("commit -m change");
    }

    fn run(&self, token: &str, command_line: &str) -> CommandOutput {
        let mut command = tidings_command();
        command
            .current_dir(self.repository())
            .env("TIDINGS_API_TOKEN_FILE", self.tokens.0.path().join(token));
        command.env("TIDINGS_API", &self.agents[0].api_endpoint).args(command_line.split(' '));
        command.output().unwrap().into()
    }

    #[track_caller]
    fn run_ok(&self, token: &str, command_line: &str) -> String {
        let output = self.run(token, command_line);
        assert_eq!(output.exit_code, Some(0), "{command_line}: {}", output.stderr);
        output.stdout
    }

    /// Pushes the repository, and waits for all nodes.
    fn deploy(&self) -> String {
        let output =
            SOURCES.map(|source| self.run_ok("deploy", &format!("shared import {source} --prune"))).concat();
        assert!(self.run_ok("deploy", "wait --spread prod/").contains(" on 3 nodes"));
        output
    }

    /// Asserts that every agent has these keys under `prefix` at this moment.
    #[track_caller]
    fn assert_keys(&self, prefix: &str, expected: &[&str]) {
        for agent in &self.agents {
            let list =
                request(agent.api_address, "read", &format!("GET /v1/shared?prefix={prefix}"), "").json();
            let describe =
                |key: &Value| format!("{}={}", key["key"].as_str().unwrap(), key["value"].as_str().unwrap());
            assert_eq!(Vec::from_iter(list["keys"].as_array().unwrap().iter().map(describe)), expected);
        }
    }
}

#[test]
fn team_previews_deploys_and_reverts_a_repository() {
    const FIRST: [&str; 4] =
        ["prod/app/db/host=db-1", "prod/app/db/tls=no", "prod/env/MODE=010", "prod/files/motd=hello\r\n"];
    let team = Team::start();
    team.commit(&[
        (".env", "MODE=010\n"),
        ("app.yaml", "db: {host: db-1, tls: no}"),
        ("files/motd", "hello\r\n"),
    ]);
    team.deploy();
    team.assert_keys("prod/", &FIRST);

    team.commit(&[(".env", "MODE=1.10\n"), ("app.yaml", "db: {host: db-1}"), ("files/new", "1")]);
    let preview =
        |source| team.run("read", &format!("shared import {source} --prune --dry-run --diff --exit-code"));
    let previews = SOURCES.map(preview);
    assert!(previews.iter().all(|output| output.exit_code == Some(7)), "{}", previews[0].stderr);
    expect_test::expect![[r#"
        change prod/env/MODE
             - 010
             + 1.10
        would import 1 key: 0 added, 1 changed, 0 deleted
        delete prod/app/db/tls
             - no
        would import 1 key: 0 added, 0 changed, 1 deleted
        add    prod/files/new
             + 1
        would import 2 keys: 1 added, 0 changed, 0 deleted
    "#]]
    .assert_eq(&previews.map(|output| output.stdout).concat());
    team.run("read", "shared import .env --into prod/env/").assert_failed(5, "can only read");
    assert_eq!(
        team.run_ok("read", "shared delete --prefix prod/env/ --dry-run"),
        "delete prod/env/MODE\nwould delete 1 key under prod/env/\n"
    );
    team.assert_keys("prod/", &FIRST);

    expect_test::expect![[r#"
        change prod/env/MODE
        imported 1 key: 0 added, 1 changed, 0 deleted
        delete prod/app/db/tls
        imported 1 key: 0 added, 0 changed, 1 deleted
        add    prod/files/new
        imported 2 keys: 1 added, 0 changed, 0 deleted
    "#]]
    .assert_eq(&team.deploy());
    team.assert_keys("prod/", &[FIRST[0], "prod/env/MODE=1.10", FIRST[3], "prod/files/new=1"]);
    assert_eq!(SOURCES.map(|source| preview(source).exit_code), [Some(0); 3]);
    wait_for_log(
        &team.tokens.0.path().join("ann.log"),
        &["token=\"deploy\" change=\"deleted shared key prod/app/db/tls"],
    );

    team.git("revert --no-edit HEAD");
    team.deploy();
    team.assert_keys("prod/", &FIRST);
}

#[test]
fn token_for_a_folder_changes_no_other_through_any_route() {
    let team = Team::start();
    let ann = &team.agents[0];
    team.commit(&[(".env", "color=green\n")]);
    for folder in ["staging/", "prod-eu/"] {
        let mixed = format!(
            r#"{{"keys": [{{"key": "prod/a", "value": ""}}, {{"key": "{folder}color", "value": ""}}]}}"#
        );
        team.commit(&[("export.json", &mixed)]);
        for command in [
            format!("set {folder}color green"),
            format!("delete {folder}color"),
            format!("delete --prefix {folder}"),
            format!("import .env --into {folder}"),
            format!("import export.json --prune {folder}"),
            "import export.json".to_owned(),
        ] {
            team.run("deploy", &format!("shared {command}"))
                .assert_failed(5, &format!("\"shared:{folder}\""));
        }
        for route in [format!("PUT /v1/kv/{folder}color"), format!("DELETE /v1/kv/{folder}?recurse")] {
            assert_eq!(request(ann.consul_address.unwrap(), "deploy", &route, "").status, 403, "{route}");
        }
    }
    for route in ["DELETE /v1/kv/prod?recurse", "DELETE /v1/kv/?recurse"] {
        assert_eq!(request(ann.consul_address.unwrap(), "deploy", route, "").status, 403, "{route}");
    }
    team.run("deploy", "shared delete --prefix prod-").assert_failed(5, "the token deploy");
    team.run("deploy", "shared import export.json --prune prod/ --restore")
        .assert_failed(5, "the token deploy");
    team.run_ok("read", "wait --spread staging/ --spread prod-eu/");
    team.assert_keys("", &["prod-eu/color=red", "staging/color=red"]);
}

#[test]
fn wait_names_the_node_that_lacks_a_push() {
    let ann = Agent::start("ann", &["--patience", "1000"]);
    let [_bob, carl] =
        ["bob", "carl"].map(|name| Agent::start_with_seed(name, &ann, &["--patience", "1000"]));
    ann.wait_for_live_members(3);
    ann.run_cli(&["wait", "--spread", "prod/", "--timeout", "0s"])
        .assert_failed(4, "no key was ever written");
    carl.signal("STOP");
    ann.run_cli_ok(&["shared", "set", "prod/a", "1"]);
    ann.run_cli(&["wait", "--spread", "prod/", "--timeout", "0s"]).assert_failed(4, "no answer from carl");
    carl.signal("CONT");
    ann.run_cli_ok(&["wait", "--spread", "prod/"]);
    assert_eq!(carl.run_cli_ok(&["shared", "get", "prod/a"]), "1");
}
