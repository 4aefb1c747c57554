//! Tests a new user's first cluster: with a key file, they run `tidings agent` on one machine and
//! `tidings agent --seed ADDRESS` on another, and then follow only the advice that the program prints.

use crate::manual::simulated_machines::SimulatedMachines;

const FIRST_MACHINE: &str = "api-1";
const SECOND_MACHINE: &str = "api-2";

/// Runs a command on `machine`, asserts that it succeeds, and returns its stdout.
fn run_ok(machines: &mut SimulatedMachines, machine: &str, command: &str) -> String {
    let result = machines.run(machine, command, None);
    assert_eq!(result.exit_code, "0", "{command} on {machine}: {}{}", result.stdout, result.stderr);
    result.stdout
}

/// Starts an agent, and waits until it has printed its first line.
fn start_agent(machines: &mut SimulatedMachines, machine: &str, flags: &str) {
    let command = format!(
        "rm -f ready; tidings agent --key-file keys {flags} >ready 2>log & until [ -s ready ]; do sleep 0.01; done"
    );
    run_ok(machines, machine, &command);
}

/// Waits until the agent logs a warning, and returns that line.
fn wait_for_warning(machines: &mut SimulatedMachines, machine: &str) -> String {
    run_ok(machines, machine, "until grep -m 1 WARN log; do sleep 0.01; done")
}

/// Extracts the `--listen` flag that `advice` recommends.
#[track_caller]
fn recommended_listen_flag(advice: &str) -> String {
    let (_, rest) = advice.split_once("with --listen ").unwrap_or_else(|| panic!("no flag in: {advice}"));
    format!("--listen {}", rest.split_whitespace().next().expect("an address follows"))
}

/// Restarts the seed agent with `flags`, and asserts that the agent on the other machine, which keeps
/// running, joins it.
fn restart_seed_expecting_join(machines: &mut SimulatedMachines, flags: &str) {
    run_ok(machines, FIRST_MACHINE, "tidings leave; wait");
    start_agent(machines, FIRST_MACHINE, flags);
    for machine in [FIRST_MACHINE, SECOND_MACHINE] {
        run_ok(machines, machine, "tidings wait --members 2 --timeout 1m");
        let status =
            run_ok(machines, machine, "until tidings status --check >status; do :; done; cat status");
        assert!(status.starts_with("this node is healthy\n") && !status.contains("loopback"), "{status}");
    }
    let doctor_report = run_ok(machines, FIRST_MACHINE, "tidings doctor --key-file keys");
    assert!(!doctor_report.contains("loopback") && !doctor_report.contains("127.0.0.1"), "{doctor_report}");
}

#[test]
#[ignore = "needs root and ip"]
fn first_agent_recommends_a_working_listen_flag() {
    let mut machines = SimulatedMachines::new("first-flag");
    start_agent(&mut machines, FIRST_MACHINE, "");
    start_agent(&mut machines, SECOND_MACHINE, "--seed 10.0.0.7");
    let flag = recommended_listen_flag(&wait_for_warning(&mut machines, FIRST_MACHINE));
    for command in ["tidings status --check", "tidings doctor --key-file keys"] {
        let output = run_ok(&mut machines, FIRST_MACHINE, command);
        assert!(
            output.contains("other machines cannot join")
                && output.contains(", but only agents on this machine can join\n"),
            "{output}"
        );
        assert_eq!(recommended_listen_flag(&output), flag);
    }
    run_ok(&mut machines, FIRST_MACHINE, "tidings wait --ready");
    restart_seed_expecting_join(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn joining_agent_recommends_a_listen_flag_for_the_seed() {
    let mut machines = SimulatedMachines::new("second-flag");
    start_agent(&mut machines, SECOND_MACHINE, "--seed 10.0.0.7");
    start_agent(&mut machines, FIRST_MACHINE, "");
    let flag = recommended_listen_flag(&wait_for_warning(&mut machines, SECOND_MACHINE));
    for command in [
        "tidings status",
        "tidings doctor --key-file keys",
        "tidings doctor --key-file keys --seed 10.0.0.7 | grep 'nothing listens'",
    ] {
        let output = machines.run(SECOND_MACHINE, command, None).stdout;
        assert!(output.contains("listens on loopback only"), "{command}: {output}");
        assert_eq!(recommended_listen_flag(&output), flag);
    }
    restart_seed_expecting_join(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn recommended_listen_flag_works_on_an_ipv6_only_network() {
    let mut machines = SimulatedMachines::new("v6-flag");
    for (machine, address) in [(FIRST_MACHINE, "fd00::7"), (SECOND_MACHINE, "fd00::8")] {
        let command = format!("ip -4 addr flush dev eth0 && ip addr add {address}/64 dev eth0 nodad");
        run_ok(&mut machines, machine, &command);
    }
    start_agent(&mut machines, FIRST_MACHINE, "");
    start_agent(&mut machines, SECOND_MACHINE, "--seed '[fd00::7]'");
    let flag = recommended_listen_flag(&wait_for_warning(&mut machines, FIRST_MACHINE));
    restart_seed_expecting_join(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn recommended_listen_address_follows_the_current_default_route() {
    let mut machines = SimulatedMachines::new("addresses");
    run_ok(&mut machines, FIRST_MACHINE, "ip addr flush dev eth0");
    start_agent(&mut machines, FIRST_MACHINE, "");
    let status = run_ok(&mut machines, FIRST_MACHINE, "tidings status --check");
    assert!(status.contains("this machine has no network address yet"), "{status}");
    let configure_network = "ip addr add 172.17.0.1/16 dev eth0 && ip addr add 10.0.0.7/24 dev eth0 &&
        ip route add default via 10.0.0.9";
    run_ok(&mut machines, FIRST_MACHINE, configure_network);
    let status = run_ok(&mut machines, FIRST_MACHINE, "tidings status --check");
    assert!(status.contains("--listen 10.0.0.7 (this machine also has 172.17.0.1)"), "{status}");
}

#[test]
#[ignore = "needs root and ip"]
fn duplicate_hostname_error_recommends_the_name_flag() {
    let mut machines = SimulatedMachines::new("hostname");
    start_agent(&mut machines, FIRST_MACHINE, "--listen 10.0.0.7");
    let duplicate_result =
        machines.run(SECOND_MACHINE, "hostname api-1 && tidings agent --key-file keys --seed 10.0.0.7", None);
    assert!(
        duplicate_result.exit_code == "1"
            && duplicate_result.stderr.contains("a different node name with --name"),
        "{}",
        duplicate_result.stderr
    );
    start_agent(&mut machines, SECOND_MACHINE, "--seed 10.0.0.7 --name other");
    run_ok(&mut machines, FIRST_MACHINE, "tidings wait --members 2 --timeout 1m");
}

#[test]
#[ignore = "needs root and ip"]
fn new_cluster_serves_shared_keys_if_its_seeds_have_two_addresses_each() {
    let mut machines = SimulatedMachines::new("two-addresses");
    for (machine, ip) in [(FIRST_MACHINE, "10.0.1.1"), (SECOND_MACHINE, "10.0.1.2")] {
        let add_address = format!("ip addr add {ip}/24 dev eth0 && echo '{ip} {machine}' >>/etc/hosts");
        run_ok(&mut machines, machine, &add_address);
    }
    for (machine, ip) in [(FIRST_MACHINE, "10.0.0.7"), (SECOND_MACHINE, "10.0.0.8")] {
        start_agent(&mut machines, machine, &format!("--listen {ip} --seed api-1 --seed api-2"));
    }
    for machine in [FIRST_MACHINE, SECOND_MACHINE] {
        run_ok(&mut machines, machine, "tidings wait --at-least 2 --shared --timeout 1m");
    }
}
