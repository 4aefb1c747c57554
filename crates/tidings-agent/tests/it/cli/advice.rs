//! Tests that the command line reports health accurately, and that its advice fits the mistake.

use crate::harness::{Agent, reserve_address, run_tidings};

/// Returns the words of the first line of `output` whose first word is `first_word`.
#[track_caller]
fn words_of_line<'a>(output: &'a str, first_word: &str) -> Vec<&'a str> {
    let mut lines = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    lines
        .find(|words| words.first() == Some(&first_word))
        .unwrap_or_else(|| panic!("no {first_word} in {output}"))
}

#[test]
fn status_reports_degraded_services_without_failing_the_check() {
    let agent = Agent::start("api-1", &[]);
    assert!(agent.run_cli_ok(&["status"]).contains("\nservices    none registered in the cluster\n"));
    agent.run_cli_ok(&["service", "register", "pay", "--address", ":80"]);
    agent.run_cli_ok(&["service", "maintenance", "pay", "on"]);
    let status = agent.run_cli_ok(&["status", "--check"]);
    assert!(status.starts_with("this node is healthy\n"), "{status}");
    assert!(status.contains("1 degraded: pay (0 of 1 instance live)"), "{status}");
}

#[test]
fn instances_of_departed_nodes_do_not_degrade_a_service() {
    let staying = Agent::start("api-1", &[]);
    let address = reserve_address().to_string();
    let mut leaving = Agent::start_with_seed("api-2", &staying, &["--listen", &address]);
    for agent in [&staying, &leaving] {
        agent.run_cli_ok(&["service", "register", "web", "--address", ":80"]);
    }
    staying.run_cli_ok(&["wait", "--service", "web=2"]);
    leaving.signal("TERM");
    staying.poll_json_until("/v1/status", |status| status["departed"] == 1);
    let status = staying.run_cli_ok(&["status"]);
    assert!(status.contains("1 service in the cluster, all instances live\n"), "{status}");
    let table = staying.run_cli_ok(&["services"]);
    assert!(table.ends_with("\n1 instance, 1 live, not counting 1 departed\n"), "{table}");

    // The next pod of a rollout may get the same address.
    leaving.wait_for_exit();
    let _successor = Agent::start_with_seed("api-3", &staying, &["--listen", &address]);
    staying.wait_for_live_members(2);
    let status = staying.run_cli_ok(&["status"]);
    assert!(status.contains("1 service in the cluster, all instances live\n"), "{status}");

    staying.run_cli_ok(&["service", "deregister", "web"]);
    let status = staying.run_cli_ok(&["status", "--check"]);
    assert!(status.contains("1 service in the cluster, 1 with no instance left: web; see"), "{status}");
}

#[test]
fn status_says_that_service_health_is_unknown_before_joining() {
    let agent = Agent::start("api-1", &["--seed", &reserve_address().to_string()]);
    let status = agent.run_cli_ok(&["status"]);
    assert!(status.contains("\nservices    health unknown: "), "{status}");
}

#[test]
fn verbose_status_recognises_the_own_address_as_a_seed() {
    let address = reserve_address().to_string();
    let agent = Agent::start("api-1", &["--listen", &address, "--seed", &address]);
    let status = agent.run_cli_ok(&["status", "--verbose"]);
    assert!(status.contains(&format!("{address}: this node's own address")), "{status}");
}

#[test]
fn wide_state_does_not_call_a_healthy_node_suspected() {
    let first = Agent::start("api-1", &[]);
    let _second = Agent::start_with_seed("api-2", &first, &[]);
    first.wait_for_live_members(2);
    let table = first.run_cli_ok(&["state", "api-2", "-o", "wide"]);
    assert_eq!(words_of_line(&table, "NODE").join(" "), "NODE LAST CONTACT FAILED PROBES PHI THRESHOLD");
}

#[test]
fn connecting_to_the_gossip_port_suggests_the_api_port() {
    let agent = Agent::start("api-1", &[]);
    run_tidings(&["members", "--api", &agent.gossip_address.to_string()])
        .assert_failed(3, "not its gossip port");
}

#[test]
fn invalid_flag_values_get_advice_about_flags() {
    let agent = Agent::start("api-1", &[]);
    for command in
        [&["services", "pay"][..], &["pick", "pay"], &["service", "register", "pay", "--address", ":80"]]
    {
        agent.run_cli(&[command, &["--tag", "role＝primary"]].concat()).assert_failed(1, "type `=` instead");
    }
    agent.run_cli(&["timeline", "--since", "25h"]).assert_failed(1, "for example --since 10m");
}

#[test]
fn services_table_shows_missing_checks_zones_and_weights() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80", "--zone", "eu-1", "--weight", "7"]);
    let table = agent.run_cli_ok(&["services"]);
    assert_eq!(words_of_line(&table, "web")[4..], ["no", "check", "yes", "-"]);
    let wide_table = agent.run_cli_ok(&["services", "-o", "wide"]);
    assert!(words_of_line(&wide_table, "SERVICE").ends_with(&["ZONE", "WEIGHT"]), "{wide_table}");
    assert!(words_of_line(&wide_table, "web").ends_with(&["eu-1", "7"]), "{wide_table}");
}

#[test]
fn checks_flag_covers_all_services_if_no_name_is_given() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["service", "register", "db", "--address", ":81", "--check", "ttl:1h"]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80", "--tag", "version=2"]);
    let instances = agent.run_cli_json(&["services", "--checks"]);
    assert_eq!(instances[0]["check"]["state"], "answered", "{instances}");
    assert_eq!(instances[1]["check"]["state"], "none", "{instances}");
    let table = agent.run_cli_ok(&["services", "--checks", "--tag", "version=2"]);
    assert!(table.contains("LAST CHECK") && table.ends_with("1 instance, 1 live\n"), "{table}");
}

#[test]
fn commands_of_consul_point_to_their_equivalents() {
    for (command, expected_fix) in [
        (&["version"][..], "`tidings --version`"),
        (&["kv", "get", "color"], "`tidings get`"),
        (&["info"], "`tidings status --verbose`"),
    ] {
        run_tidings(command).assert_failed(2, expected_fix);
    }
}

#[test]
fn man_pages_refer_to_related_commands() {
    let see_also = |command: &[&str]| {
        let page = run_tidings(&[&["man"], command].concat()).stdout;
        page.split_once("\n.SH \"SEE ALSO\"\n").expect("the page has the section").1.replace('\\', "")
    };
    assert!(see_also(&[]).starts_with(".BR tidings-agent (1),\n"));
    assert!(see_also(&["get"]).starts_with(".BR tidings (1),\n.BR tidings-set (1),\n"));
    assert_eq!(see_also(&["config", "show"]), ".BR tidings (1),\n.BR tidings-config (1)\n");
}

#[test]
fn empty_stdin_gets_a_warning_and_is_still_sent() {
    let agent = Agent::start("api-1", &[]);
    for command in [&["set"][..], &["shared", "set"], &["trace"], &["publish"]] {
        let output = agent.run_cli(&[command, &["settings", "-"]].concat());
        assert_eq!(output.exit_code, Some(0), "{command:?}: {}", output.stderr);
        assert!(output.stderr.contains("warning: stdin is empty"), "{command:?}: {}", output.stderr);
    }
    assert_eq!(agent.run_cli_ok(&["shared", "get", "settings"]), "");
    assert_eq!(agent.run_cli(&["set", "blank", ""]).stderr, "");
}

#[test]
fn wait_says_that_it_took_the_start_of_a_key_for_a_node() {
    let agent = Agent::start("api-1", &[]);
    agent.run_cli_ok(&["set", "config/color", "green"]);
    let command = ["wait", "--timeout", "0s", "--key", "config/color=green"];
    let output = agent.run_cli(&command);
    output.assert_failed(4, "there is no node config (expected: config/color = green)");
    assert!(output.stderr.contains("`--owner @self`"), "{}", output.stderr);
    agent.run_cli_ok(&[&command[..], &["--owner", "@self"]].concat());
}
