//! Tests the agent's DNS server at the protocol level: source addresses, negative responses, EDNS, truncation
//! and TCP connections.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use domain::base::iana::{OptRcode, Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, Ttl};
use domain::rdata::{AllRecordData, Ns, Soa};
use tempfile::TempDir;

use crate::harness::Agent;
use crate::manual::simulated_machines::SimulatedMachines;
use crate::process::resilience::lookups_before_join::UNREACHABLE_SEED_FLAGS;
use crate::process::resilience::{agent_launch_script, assert_exits_on_sigterm, open_connections};
use crate::services::discovery;

/// Sends a UDP query whose OPT record has `edns_version` and offers a buffer of 8,192 bytes. Returns the
/// response.
pub(crate) fn query_with_edns(
    server: SocketAddr,
    name: &str,
    record_type: Rtype,
    edns_version: u8,
) -> Message<Vec<u8>> {
    let mut query = MessageBuilder::new_vec().question();
    query
        .push((Name::<Vec<u8>>::vec_from_str(name).expect("a name"), record_type))
        .expect("the limit is not exceeded");
    let mut query = query.additional();
    let opt_result = query.opt(|opt_result| {
        opt_result.set_udp_payload_size(8_192);
        opt_result.set_version(edns_version);
        opt_result.set_dnssec_ok(true);
        Ok(())
    });
    opt_result.expect("the limit is not exceeded");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("the timeout is valid");
    socket.connect(server).and_then(|()| socket.send(&query.finish())).expect("it is sent");
    let mut response = vec![0; 8_192];
    let len = socket.recv(&mut response).expect("an answer");
    response.truncate(len);
    Message::from_octets(response).expect("a message")
}

/// Asks a `question` such as `web.service.tidings A`. Returns the sorted answer records, `NODATA`, or the
/// error code. A record starts with its owner only if that is not the queried name.
pub(crate) fn answer_summary(server: SocketAddr, question: &str) -> String {
    let (name, record_type) = question.split_once(' ').expect("a name and a type");
    let response = query_with_edns(server, name, record_type.parse().expect("a record type"), 0);
    if response.header().rcode() != Rcode::NOERROR {
        return response.header().rcode().to_string();
    }
    let mut records = Vec::new();
    for record in response.answer().expect("a section").limit_to::<AllRecordData<_, _>>() {
        let record = record.expect("the record is well formed");
        assert_eq!(record.ttl(), Ttl::ZERO, "{question}");
        let owner = record.owner().to_string();
        let prefix = if owner.eq_ignore_ascii_case(name) { String::new() } else { format!("{owner} ") };
        records.push(format!("{prefix}{} {}", record.rtype(), record.data()));
    }
    records.sort();
    if records.is_empty() { "NODATA".to_owned() } else { records.join(", ") }
}

#[test]
fn tags_select_instances() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    for (id, tag) in [("1", "Primary="), ("2", "version=1.2")] {
        let address = format!("127.0.0.{id}:80");
        agent.run_cli_ok(&["service", "register", "db", "--id", id, "--address", &address, "--tag", tag]);
    }
    let server = agent.dns_address.expect("the agent serves DNS");
    for (question, expected) in [
        ("primary.db.service.tidings A", "A 127.0.0.1"),
        ("primary.db.service.tidings AAAA", "NODATA"),
        ("version=1.2.db.service.tidings A", "A 127.0.0.2"),
        ("2.db.service.tidings A", "NODATA"),
        ("version.db.service.tidings A", "NXDOMAIN"),
        ("_db._primary.service.tidings SRV", "SRV 1 1 80 7f000001.addr.tidings"),
        ("_primary.service.tidings A", "NODATA"),
        ("_standby.service.tidings A", "NODATA"),
        ("_db._standby.service.tidings A", "NXDOMAIN"),
        ("_db._udp.service.tidings A", "A 127.0.0.1, A 127.0.0.2"),
    ] {
        assert_eq!(answer_summary(server, question), expected, "{question}");
    }
}

#[test]
fn only_names_with_underscores_are_nxdomain_without_a_usable_instance() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    agent.run_cli_ok(&["service", "register", "db", "--address", "127.0.0.1:80", "--tag", "primary="]);
    let server = agent.dns_address.expect("the agent serves DNS");
    assert_eq!(answer_summary(server, "_db._tcp.service.tidings AAAA"), "NODATA");
    agent.run_cli_ok(&["service", "maintenance", "db", "on"]);
    for (name, expected) in [
        ("_db._tcp", "NXDOMAIN"),
        ("_db._primary", "NXDOMAIN"),
        ("_tcp", "NODATA"),
        ("db", "NODATA"),
        ("primary.db", "NODATA"),
    ] {
        for record_type in ["SRV", "A", "AAAA", "TXT"] {
            let question = format!("{name}.service.tidings {record_type}");
            assert_eq!(answer_summary(server, &question), expected, "{question}");
        }
    }
}

#[test]
fn refuses_zone_transfers() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns_address.expect("the agent serves DNS");
    for question in ["tidings AXFR", "tidings IXFR"] {
        assert_eq!(answer_summary(server, question), "REFUSED", "{question}");
    }
}

#[test]
fn soa_record_has_a_mailbox() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    let answer = answer_summary(agent.dns_address.expect("the agent serves DNS"), "tidings SOA");
    assert_eq!(answer, "SOA a.node.tidings. hostmaster.tidings. 1 3600 3600 86400 0");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2 on loopback")]
fn reply_source_address_matches_the_query_destination() {
    let agent = Agent::start("a", &["--dns", "0.0.0.0:0"]);
    let port = agent.dns_address.expect("the agent serves DNS").port();
    for last_octet in [1, 2] {
        let server = (Ipv4Addr::new(127, 0, 0, last_octet), port).into();
        assert_eq!(discovery::dns_lookup(server, "a.node.tidings", Rtype::A).records, ["127.0.0.1"]);
    }
}

/// The agent's DNS server must reply from the address that was queried. Another machine queries each address
/// of the agent's host, including one that is assigned only to that host's loopback interface.
#[test]
#[ignore = "needs root, ip and dig"]
fn replies_from_each_address_of_a_multihomed_host() {
    let mut machines = SimulatedMachines::new("dns");
    let mut run_ok = |machine: &str, command: &str| {
        let output = machines.run(machine, command, None);
        assert_eq!(output.exit_code, "0", "{machine}: {command}\n{}{}", output.stdout, output.stderr);
        output.stdout
    };
    run_ok("api-1", "ip addr add 10.0.0.17/24 dev eth0; ip addr add 10.1.0.7/32 dev lo");
    run_ok("api-2", "ip route add 10.1.0.7 via 10.0.0.7");
    for (machine, ips) in [("api-1", &["fd09::7", "fd09::17"][..]), ("api-2", &["fd09::8"])] {
        for ip in ips {
            run_ok(machine, &format!("ip addr add {ip}/64 dev eth0 nodad"));
        }
    }
    let register_many =
        "for n in $(seq 90); do tidings service register many --id $n --address 10.0.1.$n:80 || exit; done";
    let dig_command =
        |ip: &str, name: &str| format!("dig -p 8600 +tries=1 +ignore +bufsize=8192 @{ip} {name} A");
    for listen in ["0.0.0.0", "[::]"] {
        let start_command =
            format!("tidings agent --key-file keys --listen 10.0.0.7 --dns {listen}:8600 >agent.log 2>&1 &");
        run_ok("api-1", &format!("{start_command} tidings wait --ready && {register_many}"));
        let ipv6_addresses = if listen == "[::]" { &["fd09::7", "fd09::17"][..] } else { &[] };
        for ip in ["10.0.0.7", "10.0.0.17", "10.1.0.7"].iter().chain(ipv6_addresses) {
            let response = run_ok("api-2", &dig_command(ip, "api-1.node.tidings"));
            assert!(response.contains("IN\tA\t10.0.0.7"), "{listen}, {ip}: {response}");
            // Within a private IPv4 network, a response may exceed the link's MTU. Over IPv6 it is truncated.
            let response = run_ok("api-2", &dig_command(ip, "many.service.tidings"));
            assert_eq!(response.contains("ANSWER: 90,"), !ip.contains(':'), "{listen}, {ip}: {response}");
            assert_eq!(response.contains(" tc "), ip.contains(':'), "{listen}, {ip}: {response}");
        }
        if listen == "[::]" {
            run_ok("api-1", "ip link set lo mtu 1400");
            let response = run_ok("api-1", &dig_command("::1", "many.service.tidings"));
            assert!(response.contains(" tc "), "the system does not send the whole: {response}");
        }
        run_ok("api-1", "tidings leave; wait");
    }
}

#[test]
fn negative_responses_have_zero_ttl_and_the_correct_rcode() {
    let agent = Agent::start("db.eu", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns_address.expect("the agent serves DNS");
    for (name, rcode) in [
        ("_tcp.service.tidings", Rcode::NOERROR),
        ("eu.node.tidings", Rcode::NOERROR),
        ("us.node.tidings", Rcode::NXDOMAIN),
        ("web.service.tidings", Rcode::NXDOMAIN),
    ] {
        let response = query_with_edns(server, name, Rtype::A, 0);
        assert_eq!(response.header().rcode(), rcode, "{name}");
        let mut authority = response.authority().expect("a section").limit_to::<Soa<_>>();
        let record = authority.next().expect("there is one").expect("the record is well formed");
        assert_eq!((record.ttl(), record.data().minimum()), (Ttl::ZERO, Ttl::ZERO), "{name}");
    }
    let response = query_with_edns(server, "tidings", Rtype::NS, 0);
    let record = response.answer().expect("a section").limit_to::<Ns<_>>().next();
    let record = record.expect("there is one").expect("the record is well formed");
    assert_eq!(record.data().nsdname().to_string(), "db.eu.node.tidings");
}

#[test]
fn every_response_to_an_edns_query_has_an_opt_record() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns_address.expect("the agent serves DNS");
    for (name, edns_version, rcode) in [
        ("a.node.tidings", 0, OptRcode::NOERROR),
        ("example.org", 0, OptRcode::REFUSED),
        ("a.node.tidings", 1, OptRcode::BADVERS),
    ] {
        let response = query_with_edns(server, name, Rtype::A, edns_version);
        let opt = response.opt().expect("there is one");
        assert_eq!(
            (opt.rcode(response.header()), opt.version(), opt.dnssec_ok()),
            (rcode, 0, true),
            "{name}"
        );
    }
}

#[test]
fn returns_servfail_instead_of_nxdomain_before_joining() {
    let start_agent = |ready_alone_after| {
        let args = [
            &UNREACHABLE_SEED_FLAGS[..],
            &["--ready-alone-after", ready_alone_after, "--dns", "127.0.0.1:0"],
        ]
        .concat();
        let agent = Agent::start("a", &args);
        agent.run_cli_ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
        agent
    };
    let agent = start_agent("never");
    let server = agent.dns_address.expect("the agent serves DNS");
    for name in ["web.service.tidings", "_db._tcp.service.tidings", "b.node.tidings"] {
        assert_eq!(discovery::dns_lookup(server, name, Rtype::A).rcode, Rcode::SERVFAIL, "{name}");
    }
    assert_eq!(discovery::dns_lookup(server, "a.node.tidings", Rtype::A).records, ["127.0.0.1"]);
    // A node that is ready without having joined returns its own instances.
    let agent = start_agent("0s");
    let server = agent.dns_address.expect("the agent serves DNS");
    assert_eq!(discovery::dns_lookup(server, "web.service.tidings", Rtype::A).records, ["10.0.0.7"]);
    assert_eq!(discovery::dns_lookup(server, "db.service.tidings", Rtype::A).rcode, Rcode::SERVFAIL);
}

/// Some DNS clients mistake a truncated response for a complete one. The server avoids truncating over
/// loopback, where large datagrams are safe.
#[test]
fn loopback_responses_may_fill_the_client_buffer_without_truncation() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    for id in 0..90 {
        let instance = format!(r#"{{"address": "10.0.1.{id}:80"}}"#);
        assert_eq!(agent.request("PUT", &format!("/v1/services/many/{id}"), instance.as_bytes()).status, 200);
    }
    let response = query_with_edns(
        agent.dns_address.expect("the agent serves DNS"),
        "many.service.tidings",
        Rtype::A,
        0,
    );
    assert_eq!((response.header().tc(), response.header_counts().ancount()), (false, 90));
}

/// Lowers the file descriptor limit of the process in `pid_file`, so that it can open no more files.
fn lower_open_file_limit(pid_file: &Path) {
    let pid = fs::read_to_string(pid_file).expect("it is written");
    let status = Command::new("prlimit").args(["--nofile=3", "--pid", pid.trim()]).status();
    assert!(status.expect("it is there").success());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs prlimit")]
fn failing_tcp_accepts_do_not_delay_udp_queries() {
    let dir = TempDir::new().expect("a directory");
    let pid_file = dir.path().join("process");
    let agent = Agent::start_via_shell(
        &agent_launch_script(&format!("echo $$ >{}", pid_file.display())),
        "a",
        &["--dns", "127.0.0.1:0"],
    );
    let server = agent.dns_address.expect("the agent serves DNS");
    lower_open_file_limit(&pid_file);
    let _pending_connection = open_connections(server, 1, None);
    let started_at = Instant::now();
    for _ in 0..50 {
        assert_eq!(discovery::dns_lookup(server, "web.service.tidings", Rtype::A).rcode, Rcode::NXDOMAIN);
    }
    assert!(started_at.elapsed() < Duration::from_secs(5), "fifty answers took {:?}", started_at.elapsed());
    assert_exits_on_sigterm(agent);
}

/// Queries the A record of the node `a` over `stream`, and returns the number of answer records.
fn count_answers_over_tcp(mut stream: &TcpStream) -> u16 {
    let mut query = MessageBuilder::new_stream_vec().question();
    let name = Name::<Vec<u8>>::vec_from_str("a.node.tidings").expect("a name");
    query.push((name, Rtype::A)).expect("the limit is not exceeded");
    stream.write_all(query.finish().as_stream_slice()).expect("the agent reads");
    let mut len = [0; 2];
    stream.read_exact(&mut len).expect("the agent answers");
    let mut response = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut response).expect("a whole answer");
    Message::from_octets(response).expect("a message").header_counts().ancount()
}

#[test]
fn tcp_connection_limit_evicts_the_longest_idle_connection() {
    let agent =
        Agent::start_via_shell(&agent_launch_script("ulimit -n 1024"), "a", &["--dns", "127.0.0.1:0"]);
    let connections = open_connections(agent.dns_address.expect("the agent serves DNS"), 65, None);
    assert_eq!(count_answers_over_tcp(&connections[64]), 1);
    assert_eq!((&connections[0]).read(&mut [0]).ok(), Some(0), "the oldest one is closed");
    assert_eq!(count_answers_over_tcp(&connections[1]), 1);
}
