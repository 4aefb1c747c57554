//! A newcomer starts `tidings agent` on one machine and `tidings agent --seed THAT` on another, and then follows only what
//! the program prints.

use std::time::Duration;

use crate::machines::Machines;

const FIRST: &str = "api-1";
const SECOND: &str = "api-2";

fn machines(test: &str) -> Machines {
    Machines::new(test, Duration::from_secs(120))
}

/// Runs a command that has to succeed, and returns its output.
fn succeed(machines: &mut Machines, machine: &str, command: &str) -> String {
    let result = machines.run(machine, command, None);
    assert_eq!(result.code, "0", "{command} on {machine}: {}{}", result.out, result.errors);
    result.out
}

/// Starts an agent, and waits until it has printed its first line.
fn start_agent(machines: &mut Machines, machine: &str, flags: &str) {
    let command =
        format!("rm -f ready; tidings agent {flags} >ready 2>log & until [ -s ready ]; do sleep 0.01; done");
    succeed(machines, machine, &command);
}

/// Waits until the agent logs a warning, and returns that line.
fn wait_for_warning(machines: &mut Machines, machine: &str) -> String {
    succeed(machines, machine, "until grep -m 1 WARN log; do sleep 0.01; done")
}

/// Extracts the `--listen` flag that `advice` recommends.
#[track_caller]
fn recommended_flag(advice: &str) -> String {
    let (_, rest) = advice.split_once("with --listen ").unwrap_or_else(|| panic!("no flag in: {advice}"));
    format!("--listen {}", rest.split_whitespace().next().expect("an address follows"))
}

/// Restarts the first agent with `flags`. The second one, which keeps running, has to join it.
fn restart_first_and_expect_a_cluster(machines: &mut Machines, flags: &str) {
    succeed(machines, FIRST, "tidings leave; wait");
    start_agent(machines, FIRST, flags);
    for machine in [FIRST, SECOND] {
        succeed(machines, machine, "tidings wait --members 2 --timeout 1m");
        let status =
            succeed(machines, machine, "until tidings status --check >status; do :; done; cat status");
        assert!(status.starts_with("all is well\n") && !status.contains("loopback"), "{status}");
    }
    let doctor = succeed(machines, FIRST, "tidings doctor");
    assert!(!doctor.contains("loopback") && !doctor.contains("127.0.0.1"), "{doctor}");
}

#[test]
#[ignore = "needs root and ip"]
fn the_first_agent_prints_the_flag_that_forms_the_cluster() {
    let mut machines = machines("first-flag");
    start_agent(&mut machines, FIRST, "");
    start_agent(&mut machines, SECOND, "--seed 10.0.0.7");
    let flag = recommended_flag(&wait_for_warning(&mut machines, FIRST));
    for command in ["tidings status --check", "tidings doctor"] {
        let output = succeed(&mut machines, FIRST, command);
        assert!(output.contains("other machines cannot join") && !output.contains("all is well"), "{output}");
        assert_eq!(recommended_flag(&output), flag);
    }
    succeed(&mut machines, FIRST, "tidings wait --ready");
    restart_first_and_expect_a_cluster(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn the_second_agent_prints_the_flag_for_its_seed_even_if_started_first() {
    let mut machines = machines("second-flag");
    start_agent(&mut machines, SECOND, "--seed 10.0.0.7");
    start_agent(&mut machines, FIRST, "");
    let flag = recommended_flag(&wait_for_warning(&mut machines, SECOND));
    for command in
        ["tidings status", "tidings doctor", "tidings doctor --seed 10.0.0.7 | grep 'nothing listens'"]
    {
        let output = machines.run(SECOND, command, None).out;
        assert!(output.contains("listens on loopback only"), "{command}: {output}");
        assert_eq!(recommended_flag(&output), flag);
    }
    restart_first_and_expect_a_cluster(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn the_printed_flag_works_with_ipv6_only() {
    let mut machines = machines("v6-flag");
    for (machine, address) in [(FIRST, "fd00::7"), (SECOND, "fd00::8")] {
        let command = format!("ip -4 addr flush dev eth0 && ip addr add {address}/64 dev eth0 nodad");
        succeed(&mut machines, machine, &command);
    }
    start_agent(&mut machines, FIRST, "");
    start_agent(&mut machines, SECOND, "--seed '[fd00::7]'");
    let flag = recommended_flag(&wait_for_warning(&mut machines, FIRST));
    restart_first_and_expect_a_cluster(&mut machines, &flag);
}

#[test]
#[ignore = "needs root and ip"]
fn the_advice_follows_the_addresses_and_prefers_the_default_route() {
    let mut machines = machines("addresses");
    succeed(&mut machines, FIRST, "ip addr flush dev eth0");
    start_agent(&mut machines, FIRST, "");
    let status = succeed(&mut machines, FIRST, "tidings status --check");
    assert!(status.contains("this machine has no network address yet"), "{status}");
    let connect = "ip addr add 172.17.0.1/16 dev eth0 && ip addr add 10.0.0.7/24 dev eth0 &&
        ip route add default via 10.0.0.9";
    succeed(&mut machines, FIRST, connect);
    let status = succeed(&mut machines, FIRST, "tidings status --check");
    assert!(status.contains("--listen 10.0.0.7 (this machine also has 172.17.0.1)"), "{status}");
}

#[test]
#[ignore = "needs root and ip"]
fn a_machine_with_the_same_hostname_is_told_to_use_the_name_flag() {
    let mut machines = machines("hostname");
    start_agent(&mut machines, FIRST, "--listen 10.0.0.7");
    let twin = machines.run(SECOND, "hostname api-1 && tidings agent --seed 10.0.0.7", None);
    assert!(twin.code == "1" && twin.errors.contains("another name with --name"), "{}", twin.errors);
    start_agent(&mut machines, SECOND, "--seed 10.0.0.7 --name other");
    succeed(&mut machines, FIRST, "tidings wait --members 2 --timeout 1m");
}
