//! Tests when agents with empty data directories tell Consul clients that a key does not exist.

use std::net::SocketAddr;
use std::thread;

use serde_json::Value;
use tempfile::TempDir;

use super::consul_request;
use super::kv::{KV_FLAGS, kv_status};
use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address};

/// Starts an agent with an empty data directory. The interval leaves a busy machine time for its first exchanges.
fn start_new(dir: &TempDir, name: &str, address: SocketAddr, seeds: &[SocketAddr]) -> Agent {
    let data_dir = TempDir::new_in(dir).unwrap().keep();
    let mut flags = vec![format!("--data-dir={}", data_dir.display())];
    flags.extend(seeds.iter().map(|seed| format!("--seed={seed}")));
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let address = address.to_string();
    Agent::start(name, &[&KV_FLAGS[..], &flags, &["--listen", &address, "--interval", "300ms"]].concat())
}

#[test]
fn new_cluster_whose_seeds_all_run_answers_404_from_the_first_request_on() {
    let dir = TempDir::new().unwrap();
    let seeds = [(); 3].map(|()| reserve_address());
    let agents: Vec<_> = ["a", "b", "c"]
        .iter()
        .zip(seeds)
        .map(|(name, address)| start_new(&dir, name, address, &seeds))
        .collect();
    thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| {
                agent.run_cli_ok(&["wait", "--ready"]);
                assert_eq!(kv_status(agent, "GET", "config/shop/?recurse"), 404);
            });
        }
    });
}

#[test]
fn new_agents_name_a_silent_seed_and_never_deny_its_keys() {
    let dir = TempDir::new().unwrap();
    let old = start_new(&dir, "old", reserve_address(), &[]);
    assert_eq!(kv_status(&old, "PUT", "app"), 200);
    old.signal("STOP");
    let seeds = [reserve_address(), reserve_address(), old.gossip_address];
    let assert_names_the_seed = |agent: &Agent| {
        let response = consul_request(agent, "GET", "kv/app", &Value::Null);
        assert_eq!(response.status, 500);
        assert!(response.body.contains(&old.gossip_address.to_string()), "{}", response.body);
    };
    let first = start_new(&dir, "a", seeds[0], &seeds);
    assert_names_the_seed(&first);
    let _second = start_new(&dir, "b", seeds[1], &seeds);
    first.run_cli_ok(&["wait", "--ready"]);
    assert_names_the_seed(&first);
    assert_eq!(kv_status(&first, "PUT", "app"), 500);

    old.signal("CONT");
    wait_until("the key has arrived", || {
        let status = kv_status(&first, "GET", "app");
        assert_ne!(status, 404);
        status == 200
    });
}

#[test]
fn new_agent_denies_no_key_until_the_seeds_of_its_peers_have_answered() {
    let dir = TempDir::new().unwrap();
    let [near, far, silent] = [(); 3].map(|()| reserve_address());
    let _peer = start_new(&dir, "a", near, &[far, silent]);
    let agent = start_new(&dir, "b", far, &[near]);
    agent.run_cli_ok(&["wait", "--ready"]);
    let response = consul_request(&agent, "GET", "kv/app", &Value::Null);
    assert_eq!(response.status, 500);
    assert!(response.body.contains(&format!("{silent}, which is a seed of a")), "{}", response.body);

    let _seed = start_new(&dir, "c", silent, &[near]);
    wait_until("the cluster has turned out to be new", || kv_status(&agent, "GET", "app") == 404);
}

#[test]
fn founder_that_meets_another_new_agent_still_waits_for_an_existing_cluster() {
    let dir = TempDir::new().unwrap();
    // The founder's wait is long enough that the test can bring in the cluster with the key.
    let start = |name: &str, flags: &[&str]| {
        let data_dir = dir.path().join(name);
        let data_flags = ["--data-dir", data_dir.to_str().unwrap(), "--interval", "3s"];
        Agent::start(name, &[&KV_FLAGS[..], &data_flags, flags].concat())
    };
    let old = Agent::start("old", &KV_FLAGS);
    assert_eq!(kv_status(&old, "PUT", "app"), 200);
    let founder = start("a", &[]);
    let newcomer = start("b", &["--seed", &founder.gossip_address.to_string()]);
    newcomer.run_cli_ok(&["wait", "--ready"]);
    thread::scope(|scope| {
        let read = scope.spawn(|| kv_status(&newcomer, "GET", "app"));
        newcomer.run_cli_ok(&["wait", "--shared"]);
        old.run_cli_ok(&["join", &founder.gossip_address.to_string()]);
        assert_ne!(read.join().unwrap(), 404);
    });
}

#[test]
fn saved_empty_store_denies_no_key_before_the_join() {
    let dir = TempDir::new().unwrap();
    let peer = Agent::start("peer", &[]);
    let flags = [&KV_FLAGS[..], &["--data-dir", dir.path().to_str().unwrap()]].concat();
    let mut agent = Agent::start_with_seed("ann", &peer, &flags);
    wait_until("the empty store is saved", || dir.path().join("empty-store").exists());
    peer.signal("STOP");
    agent.signal("KILL");
    agent.wait_for_exit();
    let agent = Agent::start_with_seed("ann", &peer, &flags);
    agent.run_cli_ok(&["wait", "--shared"]);
    assert_eq!(kv_status(&agent, "GET", "app"), 500);
}
