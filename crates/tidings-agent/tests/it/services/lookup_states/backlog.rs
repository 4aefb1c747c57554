//! Asks every interface about an instance whose changes are stuck behind its node's other writes.

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tidings_core::internal::{Ack, Body, DeltaBatch, MessageParts, Rumor};
use tidings_core::{Message, MessageCodec};

use super::answers::{ask, try_get};
use super::{FLAGS, register};
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address};

const CLUSTER: &str = "backlog";
const NATIVE_PATH: &str = "/v1/services/web?live=true";
const CONSUL_PATH: &str = "/v1/health/service/web?passing";
const QUESTIONS: [&str; 6] = [
    "http /v1/services/web?live=true",
    "http /v1/route/key?service=web",
    "http /v1/sd/prometheus?service=web&live",
    "dns web.service.tidings A",
    "dns web.service.consul A",
    "consul health/service/web?passing",
];

/// A UDP proxy between two agents, which can hold back the deltas for the first one. It carries no streams.
struct Link {
    /// The sockets whose addresses the two agents advertise.
    sockets: [UdpSocket; 2],
    agents: [SocketAddr; 2],
    /// The held deltas as encoded messages, or `None` while deltas pass.
    backlog: Mutex<Option<Vec<Vec<u8>>>>,
}

impl Link {
    /// Forwards at most one datagram to the agent with index `to`.
    fn forward(&self, to: usize) {
        let codec = MessageCodec::new(CLUSTER);
        let mut buffer = [0; 2_000];
        let Ok(len) = self.sockets[to].recv(&mut buffer) else { return };
        let Ok(mut message) = codec.decode(&buffer[..len], 0) else { return };
        if let Some(backlog) = self.backlog.lock().unwrap().as_mut().filter(|_| to == 0) {
            let sender = message.sender();
            let body = message.body_mut();
            if matches!(body, Body::Piece(_)) {
                return;
            }
            if let Body::Ack(Ack { deltas, .. })
            | Body::Ack2(DeltaBatch { deltas, .. })
            | Body::Rumor(Rumor { deltas, .. }) = body
                && !deltas.is_empty()
            {
                let body = Body::Ack2(DeltaBatch { deltas: std::mem::take(deltas), ..DeltaBatch::default() });
                backlog.push(codec.encode(&Message::new(sender, 0, body)));
            }
        }
        self.sockets[1 - to].send_to(&codec.encode(&message), self.agents[to]).unwrap();
    }
}

fn start_linked_agents() -> (Agent, Agent, Arc<Link>) {
    let sockets = [(); 2].map(|()| UdpSocket::bind(reserve_address()).unwrap());
    let advertised = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
    let agents = [reserve_address(), reserve_address()];
    let link = Arc::new(Link { sockets, agents, backlog: Mutex::default() });
    let [observer, owner] = [(0, "a"), (1, "b")].map(|(index, name)| {
        link.sockets[index].set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let weak_link = Arc::downgrade(&link);
        thread::spawn(move || {
            while let Some(link) = weak_link.upgrade() {
                link.forward(index);
            }
        });
        let listen = agents[index].to_string();
        let mut args = vec!["--cluster", CLUSTER, "--listen", &listen, "--advertise", &advertised[index]];
        args.extend(FLAGS.into_iter().chain(["--patience", "30"]));
        if index == 1 {
            args.extend(["--seed", &advertised[0]]);
        }
        Agent::start(name, &args)
    });
    (observer, owner, link)
}

/// Asks until all interfaces answer `after`. Each must answer `before` until it does, and never again.
fn watch_transition(agent: &Agent, before: &str, after: &str) {
    let mut has_changed = [false; QUESTIONS.len()];
    wait_until("all interfaces show the change", || {
        for (question, has_changed) in QUESTIONS.iter().zip(&mut has_changed) {
            let answer = ask(agent, question);
            *has_changed |= answer == after;
            assert_eq!(answer, if *has_changed { after } else { before }, "{question}");
        }
        !has_changed.contains(&false)
    });
}

fn header(server: SocketAddr, path: &str, name: &str) -> String {
    let headers = try_get(server, path).unwrap().headers;
    headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap().to_owned()
}

#[test]
fn health_overtakes_a_backlog_on_every_interface_and_never_goes_back() {
    let (observer, owner, link) = start_linked_agents();
    let consul = observer.consul_address.unwrap();
    register(&observer, "web");
    register(&owner, "web");
    wait_until("both instances are live", || {
        QUESTIONS.iter().all(|question| ask(&observer, question) == "a b")
    });
    *link.backlog.lock().unwrap() = Some(Vec::new());
    owner.run_cli_ok(&["set", "earlier", "1"]);

    for (command, before, after) in [
        ("service maintenance web on", "a b", "a"),
        ("service maintenance web off", "a", "a b"),
        ("maintenance on", "a b", "a"),
        ("maintenance off", "a", "a b"),
        ("service deregister web", "a b", "a"),
        ("service register web --address 127.0.0.2:80", "a", "a b"),
        ("service drain web --timeout 30s", "a b", "a"),
    ] {
        let condition = format!("If-None-Match: {}", header(observer.api_address, NATIVE_PATH, "etag"));
        let index = header(consul, CONSUL_PATH, "x-consul-index");
        thread::scope(|scope| {
            let request_line = format!("GET {NATIVE_PATH}&wait=40s HTTP/1.1");
            let native_query = scope.spawn(move || {
                http_request(observer.api_address, &request_line, &["Host: localhost", &condition], b"")
            });
            let consul_query =
                scope.spawn(|| try_get(consul, &format!("{CONSUL_PATH}&index={index}&wait=40s")));
            scope.spawn(|| owner.run_cli_ok(&command.split(' ').collect::<Vec<_>>()));
            watch_transition(&observer, before, after);
            assert_eq!(native_query.join().unwrap().status, 200, "{command}");
            let headers = consul_query.join().unwrap().unwrap().headers;
            assert!(!headers.contains(&format!("x-consul-index: {index}\r")), "{command}");
        });
    }
    assert_eq!(observer.request("GET", "/v1/kv/b/earlier", b"").status, 404);

    // The replica now passes through the earlier states. Consul's index would record even a brief return.
    let index = header(consul, CONSUL_PATH, "x-consul-index");
    let backlog = link.backlog.lock().unwrap().replace(Vec::new()).unwrap();
    for datagram in backlog {
        link.sockets[1].send_to(&datagram, link.agents[0]).unwrap();
        watch_transition(&observer, "a", "a");
    }
    observer.wait_for_key("b/earlier");
    assert_eq!(header(consul, CONSUL_PATH, "x-consul-index"), index);
}
