//! Tests seeds that are a second or a floating address of their machine.

use serde_json::Value;

use super::NamespacedHosts;
use crate::harness::process::isolated_command;
use crate::services::third_party_tools::write_temp_file;

fn member_addresses(hosts: &NamespacedHosts, host: &str) -> Vec<String> {
    let members: Vec<Value> =
        serde_json::from_slice(&hosts.run(host, &["members", "-o", "json"]).stdout).unwrap();
    members.iter().map(|member| member["address"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "needs root and ip"]
fn cluster_forms_through_second_addresses() {
    let key = isolated_command(env!("CARGO_BIN_EXE_tidings"))
        .args(["keyring", "generate"])
        .output()
        .unwrap()
        .stdout;
    let (_dir, key_file) = write_temp_file("keys", &String::from_utf8(key).unwrap());
    let encrypted = ["--key-file", &key_file, "--encryption", "on"];
    let listening_on = |wildcard| [&encrypted[..], &["--listen", wildcard, "--advertise", "eth0"]].concat();
    for flags in [vec![], encrypted.to_vec(), listening_on("0.0.0.0"), listening_on("[::]")] {
        let mut hosts = NamespacedHosts::on_one_switch("second", &["a", "b", "c"]);
        hosts.run_script(
            "n=100; for h in a b c; do n=$((n + 1)); ip -n @$h addr add 10.9.0.$n/24 dev eth0; done",
        );
        let flags =
            [&["--seed", "10.9.0.101", "--seed", "10.9.0.102", "--seed", "10.9.0.103"], &flags[..]].concat();
        for host in ["a", "b", "c"] {
            hosts.start_agent(host, &flags);
        }
        for host in ["a", "b", "c"] {
            hosts.wait_for_output(host, &["members"], "3 live · 0 unreachable");
            hosts.wait_for_output(host, &["status", "-o", "jsonl"], "\"joined\":true");
            hosts.wait_for_output(host, &["status"], "this node is healthy\n");
            assert_eq!(member_addresses(&hosts, host), ["10.9.0.1:8434", "10.9.0.2:8434", "10.9.0.3:8434"]);
            let doctor = hosts.run(host, &[&["doctor", "--name", host], &flags[..]].concat());
            assert!(doctor.status.success(), "{flags:?}: {}", String::from_utf8_lossy(&doctor.stdout));
        }
        // An empty store is ready only once every seed has answered.
        hosts.wait_for_output("a", &["shared", "set", "color", "green"], "color");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn floating_address_serves_as_the_only_seed_wherever_it_is() {
    let mut hosts = NamespacedHosts::on_one_switch("floating", &["a", "b", "c"]);
    hosts.run_script("ip -n @a addr add 10.9.0.100/24 dev eth0");
    let flags = ["--seed", "10.9.0.100"];
    let doctor = hosts.run("a", &[&["doctor", "--name", "a"], &flags[..]].concat());
    assert!(doctor.status.success(), "{}", String::from_utf8_lossy(&doctor.stdout));
    hosts.start_agent("a", &flags);
    hosts.start_agent("b", &flags);
    hosts.wait_for_output("b", &["members"], "2 live · 0 unreachable");

    hosts.run_script("ip -n @a addr del 10.9.0.100/24 dev eth0 && ip -n @b addr add 10.9.0.100/24 dev eth0");
    hosts.start_agent("c", &flags);
    hosts.wait_for_output("c", &["members"], "3 live · 0 unreachable");
    assert_eq!(member_addresses(&hosts, "c"), ["10.9.0.1:8434", "10.9.0.2:8434", "10.9.0.3:8434"]);
}

#[test]
#[ignore = "needs root and ip"]
fn holder_of_a_floating_seed_waits_for_its_cluster_before_it_founds_one() {
    let mut hosts = NamespacedHosts::on_one_switch("inherit", &["a", "b"]);
    hosts.run_script("ip -n @a addr add 10.9.0.100/24 dev eth0 && ip -n @b addr add 10.9.0.101/24 dev eth0");
    hosts.start_agent("a", &["--seed", "10.9.0.100", "--interval", "1h"]);
    let dir = tempfile::tempdir().unwrap();
    let flags =
        ["--seed", "10.9.0.101", "--ready-alone-after", "1h", "--data-dir", dir.path().to_str().unwrap()];
    hosts.start_agent("b", &[&flags[..], &["--interval", "50ms"]].concat());
    assert!(hosts.run("b", &["wait", "--ready"]).status.success());
    assert_eq!(hosts.run("a", &["wait", "--ready", "--timeout", "0s"]).status.code(), Some(4));

    // A founder that has kept its data does not wait again.
    assert!(hosts.run("b", &["leave"]).status.success());
    hosts.start_agent("b", &[&flags[..], &["--interval", "1h", "--wait-for-name", "1m"]].concat());
    assert!(hosts.run("b", &["wait", "--ready"]).status.success());
}

#[test]
#[ignore = "needs root and ip"]
fn own_second_address_does_not_decide_where_an_agent_listens() {
    let mut hosts = NamespacedHosts::on_one_switch("own", &["a", "b"]);
    hosts.run_script(
        "
        ip -n @b link add eth1 type veth peer name eth2 && ip -n @b link set eth1 up && ip -n @b link set eth2 up
        ip -n @b addr add 10.8.0.2/24 dev eth1 && ip -n @b addr add 10.8.0.102/24 dev eth1
        ",
    );
    hosts.start_agent("a", &["--listen", "10.9.0.1"]);
    hosts.start_agent("b", &["--seed", "10.8.0.102", "--seed", "10.9.0.1"]);
    hosts.wait_for_output("a", &["members"], "2 live · 0 unreachable");
    assert_eq!(member_addresses(&hosts, "a"), ["10.9.0.1:8434", "10.9.0.2:8434"]);
}
