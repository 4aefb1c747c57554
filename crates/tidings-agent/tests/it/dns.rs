//! DNS as resolvers speak it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use domain::base::iana::{OptRcode, Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, Ttl};
use domain::rdata::{Ns, Soa};
use tempfile::TempDir;

use crate::harness::Agent;
use crate::machines::Machines;
use crate::outside::unknown::NOBODY;
use crate::outside::{after, connect, end};
use crate::services;

/// Asks with an OPT record of this version, as a client that takes 8,192 bytes.
pub(crate) fn ask(server: SocketAddr, name: &str, kind: Rtype, version: u8) -> Message<Vec<u8>> {
    let mut question = MessageBuilder::new_vec().question();
    question.push((Name::<Vec<u8>>::vec_from_str(name).expect("a name"), kind)).expect("it has room");
    let mut question = question.additional();
    let opt = question.opt(|opt| {
        opt.set_udp_payload_size(8_192);
        opt.set_version(version);
        opt.set_dnssec_ok(true);
        Ok(())
    });
    opt.expect("it has room");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("it takes one");
    socket.connect(server).and_then(|()| socket.send(&question.finish())).expect("it is sent");
    let mut answer = vec![0; 8_192];
    let len = socket.recv(&mut answer).expect("an answer");
    answer.truncate(len);
    Message::from_octets(answer).expect("a message")
}

#[test]
fn answers_come_from_the_address_that_was_asked() {
    let agent = Agent::start("a", &["--dns", "0.0.0.0:0"]);
    let port = agent.dns.expect("it says where").port();
    for last in [1, 2] {
        let server = (Ipv4Addr::new(127, 0, 0, last), port).into();
        assert_eq!(services::dns(server, "a.node.tidings", Rtype::A).2, ["127.0.0.1"]);
    }
}

/// The agent is asked from another machine, at each of its addresses, and at one that only it has.
#[test]
#[ignore = "needs root, ip and dig"]
fn answers_come_from_each_address_of_a_host() {
    let mut machines = Machines::new("dns", Duration::from_secs(60));
    let mut ok = |at: &str, command: &str| {
        let said = machines.run(at, command, None);
        assert_eq!(said.code, "0", "{at}: {command}\n{}{}", said.out, said.errors);
        said.out
    };
    ok("api-1", "ip addr add 10.0.0.17/24 dev eth0; ip addr add 10.1.0.7/32 dev lo");
    ok("api-2", "ip route add 10.1.0.7 via 10.0.0.7");
    for (at, ips) in [("api-1", &["fd09::7", "fd09::17"][..]), ("api-2", &["fd09::8"])] {
        ips.iter().for_each(|ip| drop(ok(at, &format!("ip addr add {ip}/64 dev eth0 nodad"))));
    }
    let many =
        "for n in $(seq 90); do tidings service register many --id $n --address 10.0.1.$n:80 || exit; done";
    let ask = |ip: &str, name: &str| format!("dig -p 8600 +tries=1 +ignore +bufsize=8192 @{ip} {name} A");
    for listen in ["0.0.0.0", "[::]"] {
        let start = format!("tidings agent --listen 10.0.0.7 --dns {listen}:8600 >agent.log 2>&1 &");
        ok("api-1", &format!("{start} tidings wait --ready && {many}"));
        let v6 = if listen == "[::]" { &["fd09::7", "fd09::17"][..] } else { &[] };
        for ip in ["10.0.0.7", "10.0.0.17", "10.1.0.7"].iter().chain(v6) {
            let answer = ok("api-2", &ask(ip, "api-1.node.tidings"));
            assert!(answer.contains("IN\tA\t10.0.0.7"), "{listen}, {ip}: {answer}");
            // In its private network, datagrams may be longer than the link takes at once.
            let answer = ok("api-2", &ask(ip, "many.service.tidings"));
            assert_eq!(answer.contains("ANSWER: 90,"), !ip.contains(':'), "{listen}, {ip}: {answer}");
            assert_eq!(answer.contains(" tc "), ip.contains(':'), "{listen}, {ip}: {answer}");
        }
        if listen == "[::]" {
            ok("api-1", "ip link set lo mtu 1400");
            let answer = ok("api-1", &ask("::1", "many.service.tidings"));
            assert!(answer.contains(" tc "), "the system does not send the whole: {answer}");
        }
        ok("api-1", "tidings leave; wait");
    }
}

#[test]
fn a_no_covers_only_what_is_not_there_and_does_not_last() {
    let agent = Agent::start("db.eu", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns.expect("it says where");
    for (name, rcode) in [
        ("_tcp.service.tidings", Rcode::NOERROR),
        ("eu.node.tidings", Rcode::NOERROR),
        ("us.node.tidings", Rcode::NXDOMAIN),
        ("web.service.tidings", Rcode::NXDOMAIN),
    ] {
        let answer = ask(server, name, Rtype::A, 0);
        assert_eq!(answer.header().rcode(), rcode, "{name}");
        let mut authority = answer.authority().expect("a section").limit_to::<Soa<_>>();
        let record = authority.next().expect("there is one").expect("it is whole");
        assert_eq!((record.ttl(), record.data().minimum()), (Ttl::ZERO, Ttl::ZERO), "{name}");
    }
    let answer = ask(server, "tidings", Rtype::NS, 0);
    let record = answer.answer().expect("a section").limit_to::<Ns<_>>().next();
    let record = record.expect("there is one").expect("it is whole");
    assert_eq!(record.data().nsdname().to_string(), "db.eu.node.tidings");
}

#[test]
fn each_answer_knows_the_extensions_of_its_question() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns.expect("it says where");
    for (name, version, rcode) in [
        ("a.node.tidings", 0, OptRcode::NOERROR),
        ("example.org", 0, OptRcode::REFUSED),
        ("a.node.tidings", 1, OptRcode::BADVERS),
    ] {
        let answer = ask(server, name, Rtype::A, version);
        let opt = answer.opt().expect("there is one");
        assert_eq!((opt.rcode(answer.header()), opt.version(), opt.dnssec_ok()), (rcode, 0, true), "{name}");
    }
}

#[test]
fn a_node_that_has_not_joined_its_cluster_denies_nothing() {
    let start = |ready| {
        let args = [&NOBODY[..], &["--ready-alone-after", ready, "--dns", "127.0.0.1:0"]].concat();
        let agent = Agent::start("a", &args);
        agent.ok(&["service", "register", "web", "--address", "10.0.0.7:80"]);
        agent
    };
    let agent = start("never");
    let server = agent.dns.expect("it says where");
    for name in ["web.service.tidings", "_db._tcp.service.tidings", "b.node.tidings"] {
        assert_eq!(services::dns(server, name, Rtype::A).0, Rcode::SERVFAIL, "{name}");
    }
    assert_eq!(services::dns(server, "a.node.tidings", Rtype::A).2, ["127.0.0.1"]);
    // One that counts as ready answers for itself.
    let agent = start("0s");
    let server = agent.dns.expect("it says where");
    assert_eq!(services::dns(server, "web.service.tidings", Rtype::A).2, ["10.0.0.7"]);
    assert_eq!(services::dns(server, "db.service.tidings", Rtype::A).0, Rcode::SERVFAIL);
}

/// Some clients take the part that fits for the whole. On one machine, nothing has to be cut off.
#[test]
fn a_client_on_this_machine_gets_all_that_it_takes() {
    let agent = Agent::start("a", &["--dns", "127.0.0.1:0"]);
    for id in 0..90 {
        let instance = format!(r#"{{"address": "10.0.1.{id}:80"}}"#);
        assert_eq!(agent.http("PUT", &format!("/v1/services/many/{id}"), instance.as_bytes()).status, 200);
    }
    let answer = ask(agent.dns.expect("it says where"), "many.service.tidings", Rtype::A, 0);
    assert_eq!((answer.header().tc(), answer.header_counts().ancount()), (false, 90));
}

/// Leaves the agent, whose number is in the file `process`, without descriptors.
fn take_descriptors(process: &Path) {
    let process = fs::read_to_string(process).expect("it is written");
    let taken = Command::new("prlimit").args(["--nofile=3", "--pid", process.trim()]).status();
    assert!(taken.expect("it is there").success());
}

#[test]
fn connections_that_can_not_be_taken_hold_up_no_datagrams() {
    let dir = TempDir::new().expect("a directory");
    let process = dir.path().join("process");
    let agent =
        Agent::start_by(&after(&format!("echo $$ >{}", process.display())), "a", &["--dns", "127.0.0.1:0"]);
    let server = agent.dns.expect("it says where");
    take_descriptors(&process);
    let _waiting = connect(server, 1, None);
    let begun = Instant::now();
    for _ in 0..50 {
        assert_eq!(services::dns(server, "web.service.tidings", Rtype::A).0, Rcode::NXDOMAIN);
    }
    assert!(begun.elapsed() < Duration::from_secs(5), "fifty answers took {:?}", begun.elapsed());
    end(agent);
}

/// The number of records in the answer to a question for the address of the node `a`.
fn ask_over_tcp(mut stream: &TcpStream) -> u16 {
    let mut question = MessageBuilder::new_stream_vec().question();
    let name = Name::<Vec<u8>>::vec_from_str("a.node.tidings").expect("a name");
    question.push((name, Rtype::A)).expect("it has room");
    stream.write_all(question.finish().as_stream_slice()).expect("the agent reads");
    let mut len = [0; 2];
    stream.read_exact(&mut len).expect("the agent answers");
    let mut answer = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut answer).expect("a whole answer");
    Message::from_octets(answer).expect("a message").header_counts().ancount()
}

#[test]
fn the_longest_idle_connection_gives_way_to_a_new_one() {
    let agent = Agent::start_by(&after("ulimit -n 1024"), "a", &["--dns", "127.0.0.1:0"]);
    let connections = connect(agent.dns.expect("it says where"), 65, None);
    assert_eq!(ask_over_tcp(&connections[64]), 1);
    assert_eq!((&connections[0]).read(&mut [0]).ok(), Some(0), "the oldest one is closed");
    assert_eq!(ask_over_tcp(&connections[1]), 1);
}
