//! The shared keys as Consul's KV store, also with real clients.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::real_consul_command::run_consul;
use super::{consul_get, consul_request, repeat_blocking_query_until};
use crate::harness::process::Process;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address};
use crate::third_party_tools::{start_server, write_temp_file};

const KV_FLAGS: [&str; 4] = ["--consul", "127.0.0.1:0", "--consul-kv", "on"];

#[test]
fn keys_are_unknown_until_the_first_write_and_then_read_as_in_consul() {
    let agent = Agent::start("a", &KV_FLAGS);
    let peer = Agent::start_with_seed("b", &agent, &KV_FLAGS);
    let status = |method, path: &str| consul_request(&agent, method, path, &json!(1)).status;
    assert_eq!(status("GET", "kv/app?recurse"), 500);
    for key in ["app/a?flags=7", "app/b/c", "app/b/d", "apple"] {
        assert_eq!(status("PUT", &format!("kv/{key}")), 200);
    }
    assert_eq!(status("GET", "kv/app"), 404);
    assert_eq!(consul_get(&agent, "kv/app/?keys&separator=/"), json!(["app/a", "app/b/"]));
    assert_eq!(consul_get(&agent, "kv/app/a?raw"), 1);
    for path in ["kv/app/a?cas=0", "kv/app/a?acquire=x", "kv/app/a?release=x", "session/create", "txn"] {
        assert_eq!(status("PUT", path), 403, "{path}");
    }
    let entry = &consul_get(&agent, "kv/app/a")[0];
    assert_eq!([&entry["Value"], &entry["Flags"]], [&json!("MQ=="), &json!(7)]);
    agent.wait_for_live_members(2);
    assert_eq!(status("DELETE", "kv/app/?recurse"), 200);
    repeat_blocking_query_until(&peer, "kv/?keys", |keys| *keys == json!(["apple"]));

    peer.signal("STOP");
    agent.poll_json_until("/v1/shared", |listing| listing["warning"].is_string());
    assert_eq!(status("DELETE", "kv/unknown"), 500);
    assert_eq!(status("DELETE", "kv/unknown?recurse"), 500);
}

#[test]
fn kv_is_no_way_around_access_control() {
    let (_dir, token_file) = write_temp_file("token", &"secret".repeat(8));
    for guard in [["--api-token-file", &token_file], ["--shared-writes", "off"]] {
        let agent = Agent::start("a", &[&KV_FLAGS[..], &guard].concat());
        for method in ["PUT", "DELETE"] {
            assert_eq!(consul_request(&agent, method, "kv/a", &Value::Null).status, 403);
            assert!(matches!(agent.request(method, "/v1/shared/a", b"").status, 401 | 403));
        }
    }
}

#[test]
#[ignore = "needs the consul command"]
fn real_consul_kv_commands_work() {
    let agent = Agent::start("a", &KV_FLAGS);
    let peer = Agent::start_with_seed("b", &agent, &KV_FLAGS);
    agent.wait_for_live_members(2);
    run_consul(&agent, &["kv", "put", "-flags=7", "app/color", "green"]);
    run_consul(&agent, &["kv", "put", "app/empty/"]);
    assert_eq!(run_consul(&peer, &["kv", "get", "app/color"]), "green\n");
    let export = run_consul(&peer, &["kv", "export", "app/"]);
    run_consul(&peer, &["kv", "delete", "app/color"]);
    assert_eq!(run_consul(&agent, &["kv", "get", "-keys", "app/"]), "app/empty/\n");
    run_consul(&peer, &["kv", "delete", "-recurse", "app"]);
    assert_eq!(run_consul(&agent, &["kv", "get", "-recurse"]), "");
    run_consul(&agent, &["kv", "import", &export]);
    assert_eq!(run_consul(&peer, &["kv", "export"]), export);
}

#[test]
#[ignore = "needs traefik and consul-template"]
fn real_consul_clients_never_see_an_empty_configuration_while_agents_restart() {
    let [consul, web] = [(); 2].map(|()| reserve_address());
    let consul = consul.to_string();
    let flags = ["--consul", &consul, "--consul-kv", "on"];
    let mut writer = Agent::start("a", &[]);
    let mut agent = Agent::start_with_seed("b", &writer, &flags);
    writer.wait_for_live_members(2);
    let set_rule = |writer: &Agent, path: &str| {
        writer.run_cli_ok(&[
            "shared",
            "set",
            "traefik/http/routers/r/rule",
            &format!("Path(`/`) || Path(`{path}`)"),
        ]);
    };
    writer.run_cli_ok(&["shared", "set", "traefik/http/routers/r/service", "noop@internal"]);
    set_rule(&writer, "/first");

    let mut traefik = Command::new("traefik");
    traefik
        .args([format!("--providers.consul.endpoints={consul}"), format!("--entrypoints.web.address={web}")]);
    let _traefik = start_server(
        traefik.args(["--global.checknewversion=false", "--providers.providersthrottleduration=1ms"]),
        web,
    );
    let (dir, _) = write_temp_file("in", "{{ range tree \"traefik\" }}{{ .Value }} {{ end }}\n");
    let args = ["-consul-addr", &consul, "-template", "in:out:cat out >>history"];
    let _template = Process::spawn(Command::new("consul-template").args(args).current_dir(&dir));
    let history = || fs::read_to_string(dir.path().join("history")).unwrap_or_default();
    let is_routed =
        |path: &str| http_request(web, &format!("GET {path} HTTP/1.1"), &["Host: a"], b"").status == 418;
    wait_until("the clients have started", || is_routed("/first") && history().contains("/first"));

    for signal in ["KILL", "TERM"] {
        agent.signal(signal);
        agent.wait_for_exit();
        // Without seeds or a disk, the agent looks like a new cluster until it is told to join.
        agent = Agent::start("b", &flags);
        agent.poll_json_until("/v1/status", |status| {
            assert!(is_routed("/"));
            status["rounds"].as_u64() > Some(20)
        });
        agent.run_cli_ok(&["join", &writer.gossip_address.to_string()]);
        agent.poll_json_until("/v1/status", |status| status["shared"]["keepers"] == json!(["a", "b"]));
        writer.signal(signal);
        writer.wait_for_exit();
        writer = Agent::start_with_seed("a", &agent, &[]);
        let path = format!("/{signal}");
        set_rule(&writer, &path);
        wait_until("the clients have the change", || {
            assert!(is_routed("/"));
            is_routed(&path) && history().contains(&path)
        });
    }
    assert!(history().lines().all(|line| line.contains("noop@internal")), "{}", history());
}
