//! The shared keys as Consul's KV store, also with real clients.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::migration::RealConsul;
use super::real_consul_command::{consul_command, run_consul};
use super::{consul_get, consul_request, repeat_blocking_query_until};
use crate::harness::process::Process;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address, wait_for_log};
use crate::http::shared_keys::import::{export, import};
use crate::services::third_party_tools::{start_server, write_temp_file};

pub(super) const KV_FLAGS: [&str; 4] = ["--consul", "127.0.0.1:0", "--consul-kv", "on"];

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

pub(crate) fn kv_status(agent: &Agent, method: &str, path: &str) -> u16 {
    consul_request(agent, method, &format!("kv/{path}"), &json!(1)).status
}

fn kv_header(agent: &Agent, path: &str, name: &str) -> String {
    let headers = consul_request(agent, "GET", &format!("kv/{path}"), &Value::Null).headers;
    headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).expect(name).to_owned()
}

/// Starts three agents with data directories, and waits until all are keepers.
fn start_keepers(dir: &TempDir) -> Vec<Agent> {
    let mut agents = Vec::new();
    for name in ["a", "b", "c"] {
        let data_dir = dir.path().join(name);
        let flags = [&KV_FLAGS[..], &["--data-dir", data_dir.to_str().unwrap()]].concat();
        agents.push(match agents.first() {
            Some(seed) => Agent::start_with_seed(name, seed, &flags),
            None => Agent::start(name, &flags),
        });
    }
    agents[0].run_cli_ok(&["shared", "set", "first", "1"]);
    for agent in &agents {
        agent.poll_json_until("/v1/status", |status| status["shared"]["keepers"] == json!(["a", "b", "c"]));
    }
    agents
}

#[test]
fn store_is_empty_only_if_the_disk_never_had_a_map() {
    let dir = TempDir::new().unwrap();
    let [data_dir, log] = ["data", "log"].map(|name| dir.path().join(name));
    let flags = [&KV_FLAGS[..], &["--data-dir", data_dir.to_str().unwrap()]].concat();
    let agent = Agent::start_with_log_file("a", &flags, &log);
    assert_eq!(kv_status(&agent, "GET", "app?recurse"), 404);
    assert_eq!(kv_header(&agent, "app", "x-consul-index"), "1");
    wait_for_log(&log, &["if every disk was lost"]);
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(consul_get(&agent, "kv/app?raw&index=1"), 1));
        assert_eq!(kv_status(&agent, "PUT", "app"), 200);
    });
    drop(agent);
    let renamed = Agent::start("a", &[&flags[..], &["--cluster", "renamed-kv"]].concat());
    assert_eq!(kv_status(&renamed, "GET", "app?recurse"), 500);
}

#[test]
fn query_blocks_unless_its_answer_has_changed() {
    let dir = TempDir::new().unwrap();
    let agents = start_keepers(&dir);
    let mut indexes: Vec<_> =
        agents.iter().map(|agent| kv_header(agent, "first", "x-consul-index")).collect();
    let agent = &agents[1];
    for key in ["first", "first-sibling"] {
        assert_eq!(kv_status(agent, "PUT", key), 200);
        indexes.push(consul_get(agent, &format!("kv/{key}"))[0]["ModifyIndex"].to_string());
    }
    for index in &indexes {
        let started_at = Instant::now();
        assert_eq!(
            kv_header(agent, &format!("first?index={index}&wait=200ms"), "x-consul-index"),
            indexes[1]
        );
        assert!(started_at.elapsed() >= Duration::from_millis(200), "{index}");
    }
    // A client with another agent's index may lack a change, so it is not kept waiting.
    assert_eq!(kv_status(agent, "GET", &format!("first?index={}&wait=10m", indexes[2])), 200);
}

/// Spring keeps the first index of an empty folder for good, and notices no change while it waits on that folder.
#[test]
fn query_of_an_empty_folder_ends_with_any_change_and_blocks_otherwise() {
    let agent = Agent::start("a", &KV_FLAGS);
    for (method, key) in [("PUT", "shop/old"), ("PUT", "deleted/a"), ("DELETE", "deleted/a")] {
        assert_eq!(kv_status(&agent, method, key), 200);
    }
    let folder_index = kv_header(&agent, "shop/?recurse", "x-consul-index");
    for (number, empty) in ["unwritten/?recurse", "deleted/?keys", "unwritten?raw"].into_iter().enumerate() {
        let index = kv_header(&agent, empty, "x-consul-index");
        let query = |wait| kv_header(&agent, &format!("{empty}&index={index}&wait={wait}"), "x-consul-index");
        assert_eq!(kv_status(&agent, "PUT", "shop/old"), 200);
        let started_at = Instant::now();
        assert_eq!(query("200ms"), index, "the same value is no change");
        assert!(started_at.elapsed() >= Duration::from_millis(200), "{empty}");
        thread::scope(|scope| {
            scope.spawn(|| assert_ne!(query("30s"), index, "{empty}"));
            assert_eq!(kv_status(&agent, "PUT", &format!("other/{number}")), 200);
        });
        assert_ne!(query("30s"), index, "{empty}");
    }
    assert_eq!(kv_header(&agent, "shop/?recurse", "x-consul-index"), folder_index);
}

#[test]
fn unclean_paths_neither_deny_nor_delete_keys() {
    let agent = Agent::start("a", &KV_FLAGS);
    for key in ["app/db", "odd//name"] {
        assert_eq!(kv_status(&agent, "PUT", key), 200);
    }
    for prefix in ["/", "//", "%2F"] {
        assert_eq!(kv_status(&agent, "DELETE", &format!("{prefix}?recurse")), 400);
    }
    assert_eq!(consul_request(&agent, "DELETE", "kv?recurse", &Value::Null).status, 400);
    for key in ["app//db", "app/%2Fdb", "app/./db", "x/../app/db"] {
        assert_eq!(["GET", "DELETE"].map(|method| kv_status(&agent, method, key)), [301, 400]);
        assert_eq!(kv_header(&agent, &format!("{key}?index=1"), "location"), "/v1/kv/app/db?index=1");
    }
    assert_eq!(kv_header(&agent, "../..//%5Chost%0A", "location"), "/%5chost%0a");
    assert_eq!(["odd//name", "/app/db"].map(|key| kv_status(&agent, "GET", key)), [200, 200]);
    assert_eq!(["app//?recurse", "odd//name"].map(|key| kv_status(&agent, "DELETE", key)), [400, 200]);
    assert_eq!(kv_status(&agent, "DELETE", "?recurse"), 200);
    assert_eq!(consul_get(&agent, "kv/?keys"), json!([]));
}

#[test]
fn agent_without_the_setting_does_not_deny_a_key_that_it_holds() {
    let agent = Agent::start("a", &KV_FLAGS[..2]);
    agent.run_cli_ok(&["shared", "set", "app/db", "1"]);
    for path in ["kv/app/db", "kv/app//db", "kv/app?recurse&index=1", "kv/?keys"] {
        let response = consul_request(&agent, "GET", path, &Value::Null);
        assert!(response.status == 403 && response.body.contains("`consul_kv`"), "{path}: {}", response.body);
    }
    assert_eq!(["app", "other?recurse"].map(|path| kv_status(&agent, "GET", path)), [404, 404]);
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
        assert!(matches!(agent.request("POST", "/v1/shared", export(1, 0).as_bytes()).status, 401 | 403));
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
    run_consul(&agent, &["kv", "delete", "-recurse", "app"]);
    assert_eq!(import(&agent, &export, &[]).exit_code, Some(0));
    assert_eq!(run_consul(&peer, &["kv", "export"]), export);
    assert_eq!(run_consul(&peer, &["kv", "get", "app//color"]), "green\n");
}

#[test]
#[ignore = "needs the consul command"]
fn real_consul_watch_runs_once_for_a_changed_import_and_not_for_a_repeated_one() {
    let dir = TempDir::new().unwrap();
    let agents = start_keepers(&dir);
    let args = ["watch", "-type=keyprefix", "-prefix=app/", "cat"];
    let watches: Vec<_> =
        agents.iter().map(|agent| Process::spawn_reading(&mut consul_command(agent, &args))).collect();
    for (count, new_count) in [(0, 0), (300, 1), (300, 41), (300, 300)] {
        for _ in 0..2 {
            assert_eq!(import(&agents[0], &export(count, new_count), &[]).exit_code, Some(0));
        }
        for watch in &watches {
            let line = watch.lines().find(|line| !line.is_empty()).unwrap();
            assert_eq!(line.matches("bmV3").count(), new_count, "values that are `new` in base64");
        }
    }
}

#[test]
#[ignore = "needs traefik"]
fn real_consul_client_traefik_never_serves_a_half_deleted_route() {
    let dir = TempDir::new().unwrap();
    let agents = start_keepers(&dir);
    agents[0].run_cli_ok(&["shared", "set", "traefik/http/middlewares/login/basicauth/users/0", "user:hash"]);
    let proxies: Vec<_> =
        agents.iter().map(|agent| start_traefik(&agent.consul_address.unwrap().to_string())).collect();
    let wait_for_status = |expected: u16| {
        wait_until("every proxy has the change", || {
            let statuses: Vec<_> = proxies
                .iter()
                .map(|(_, web)| http_request(*web, "GET / HTTP/1.1", &["Host: a"], b"").status)
                .collect();
            assert!(statuses.iter().all(|status| matches!(status, 401 | 404)), "{statuses:?}");
            statuses == [expected; 3]
        });
    };
    let route = [("middlewares/0", "login"), ("rule", "Path(`/`)"), ("service", "noop@internal")]
        .map(|(name, value)| json!({"key": format!("traefik/http/routers/admin/{name}"), "value": value}));
    for agent in agents.iter().cycle().take(100) {
        assert_eq!(import(agent, &json!({"keys": route}).to_string(), &[]).exit_code, Some(0));
        wait_for_status(401);
        thread::scope(|scope| {
            scope
                .spawn(|| assert_eq!(kv_status(agent, "DELETE", "traefik/http/routers/admin/?recurse"), 200));
            wait_for_status(404);
        });
    }
}

#[test]
#[ignore = "needs traefik"]
fn real_consul_client_traefik_follows_1000_previews_and_never_serves_half_of_one() {
    const PREVIEWS_PER_PUSH: usize = 10;
    const LIVE_PREVIEWS: usize = 30;
    let dir = TempDir::new().unwrap();
    let agents = start_keepers(&dir);
    agents[0].run_cli_ok(&["shared", "set", "traefik/http/middlewares/login/basicauth/users/0", "user:hash"]);
    let (_traefik, web) = start_traefik(&agents[0].consul_address.unwrap().to_string());
    let keys_of = |preview: usize| {
        let rule = format!("Path(`/{preview}`)");
        [("middlewares/0", "login"), ("rule", &rule), ("service", "noop@internal")]
            .map(|(name, value)| json!({"key": format!("traefik/http/routers/pr-{preview}/{name}"), "value": value}))
    };
    let writers = agents[1..].iter().cycle();
    for (end, writer) in (PREVIEWS_PER_PUSH..=1_000).step_by(PREVIEWS_PER_PUSH).zip(writers) {
        let live = end.saturating_sub(LIVE_PREVIEWS)..end;
        let file = json!({"keys": Value::from_iter(live.clone().flat_map(keys_of))}).to_string();
        thread::scope(|scope| {
            scope.spawn(|| {
                assert_eq!(import(writer, &file, &["--prune", "traefik/http/routers/"]).exit_code, Some(0));
            });
            wait_until("Traefik has the push", || {
                let mut is_current = true;
                for preview in live.start.saturating_sub(PREVIEWS_PER_PUSH)..end {
                    // A route without its middleware would answer 418.
                    let status =
                        http_request(web, &format!("GET /{preview} HTTP/1.1"), &["Host: a"], b"").status;
                    assert!(matches!(status, 401 | 404), "preview {preview} answers {status}");
                    is_current &= (status == 401) == live.contains(&preview);
                }
                is_current
            });
        });
    }
    let names = consul_get(&agents[0], "kv/traefik/http/routers/?keys");
    assert_eq!(names.as_array().unwrap().len(), 3 * LIVE_PREVIEWS);
}

#[test]
#[ignore = "needs the consul command"]
fn real_consul_export_of_100000_keys_is_imported_whole() {
    let consul = RealConsul::with_files(&[]);
    let operation = |index: u64| {
        let value = format!("{index:08}{}", "/+Aa".repeat(164));
        json!({"KV": {"Verb": "set", "Key": format!("app/<{index}>/ü"), "Value": value, "Flags": u64::MAX - index}})
    };
    wait_until("Consul has a leader", || {
        http_request(consul.address, "GET /v1/kv/a HTTP/1.1", &["Host: a"], b"").status == 404
    });
    // Consul takes 64 operations in a transaction.
    for first in (0..100_000).step_by(50) {
        let body = Value::from_iter((first..first + 50).map(operation)).to_string();
        let response = http_request(consul.address, "PUT /v1/txn HTTP/1.1", &["Host: a"], body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.body);
    }
    let output =
        Command::new("consul").args(["kv", "export", &format!("-http-addr={}", consul.address)]).output();
    let backup = String::from_utf8(output.unwrap().stdout).unwrap();
    let agent = Agent::start("a", &KV_FLAGS);
    let summary = import(&agent, &backup, &["--wait", "5m"]).stdout;
    assert_eq!(summary, "imported 100000 keys: 100000 added, 0 changed, 0 deleted\n");
    assert!(run_consul(&agent, &["kv", "export"]) == backup);
}

/// Starts Traefik, which keeps each configuration for long enough that a polling client sees it.
fn start_traefik(consul: &str) -> (Process, SocketAddr) {
    let web = reserve_address();
    let mut traefik = Command::new("traefik");
    traefik
        .args([format!("--providers.consul.endpoints={consul}"), format!("--entrypoints.web.address={web}")]);
    traefik.args(["--global.checknewversion=false", "--providers.providersthrottleduration=100ms"]);
    (start_server(&mut traefik, web), web)
}

#[test]
#[ignore = "needs traefik and consul-template"]
fn real_consul_clients_never_see_an_empty_configuration_while_agents_restart() {
    let consul = reserve_address().to_string();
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

    let (_traefik, web) = start_traefik(&consul);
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

#[test]
fn modify_index_shows_which_key_has_changed_since_an_index() {
    let agent = Agent::start("a", &KV_FLAGS);
    for key in ["app/a", "app/b", "app/c"] {
        assert_eq!(kv_status(&agent, "PUT", key), 200);
    }
    let index_now = || kv_header(&agent, "app/?recurse", "x-consul-index").parse::<u64>().unwrap();
    let earlier_index = index_now();
    assert_eq!(consul_request(&agent, "PUT", "kv/app/b", &json!(2)).status, 200);
    let mut entries = consul_get(&agent, &format!("kv/app/?recurse&index={earlier_index}"));
    let entries = entries.as_array_mut().unwrap();
    entries.retain(|entry| entry["ModifyIndex"].as_u64().unwrap() > earlier_index);
    let changed: Vec<_> = entries.iter().map(|entry| (&entry["Key"], &entry["ModifyIndex"])).collect();
    assert_eq!(changed, [(&json!("app/b"), &json!(index_now()))]);
}
