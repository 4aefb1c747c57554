//! Sends a question to any interface of an agent, and reduces the answer to a notation that all of them
//! share.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::AllRecordData;
use serde_json::Value;

use crate::harness::{Agent, HttpResponse};

/// The answer of an agent that has exited.
pub(super) const NO_RESPONSE: &str = "no response";

/// Asks a `question` that starts with its interface: `http`, `cli`, `dns` or `consul`.
///
/// The result is an error code, or the sorted names of the nodes in the answer, with `-` for none. A `?`
/// follows a node that is marked as doubtful. A final `!` stands for a warning about the whole answer: a
/// route's `warning`, the DNS error "Stale Answer", or `X-Consul-KnownLeader: false`.
pub(super) fn ask(agent: &Agent, question: &str) -> String {
    let (interface, question) = question.split_once(' ').expect("an interface and a question");
    let answer = match interface {
        "http" => ask_http(agent.api_address, question),
        "consul" => ask_http(agent.consul_address.expect("a Consul API"), &format!("/v1/{question}")),
        "dns" => ask_dns(agent.dns_address.expect("a DNS server"), question),
        "cli" => Some(ask_cli(agent, question)),
        _ => panic!("unknown interface {interface}"),
    };
    answer.unwrap_or_else(|| NO_RESPONSE.to_owned())
}

/// Sends a GET request. Returns `None` if the server is gone, or exits before its response is complete.
pub(super) fn try_get(server: SocketAddr, path: &str) -> Option<HttpResponse> {
    let mut stream = TcpStream::connect(server).ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n").as_bytes())
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some(HttpResponse { status, headers: format!("{}\r\n", head.to_lowercase()), body: body.to_owned() })
}

fn ask_http(server: SocketAddr, path: &str) -> Option<String> {
    let response = try_get(server, path)?;
    if response.status != 200 {
        return Some(response.status.to_string());
    }
    let body: Value = serde_json::from_str(&response.body).ok()?;
    if body["ok"] == true {
        return Some("ok".to_owned());
    }
    let has_warning =
        body[0]["warning"].is_string() || response.headers.contains("x-consul-knownleader: false");
    Some(summarize(nodes_in_json(&body), has_warning))
}

fn ask_cli(agent: &Agent, command: &str) -> String {
    let args: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
    let output = agent.run_cli(&args);
    if output.exit_code != Some(0) {
        return "error".to_owned();
    }
    let body = serde_json::from_str(&output.stdout).expect("the output is JSON");
    summarize(nodes_in_json(&body), output.stderr.starts_with("warning: this node"))
}

/// Finds the nodes in any of the JSON bodies that the tests ask for.
fn nodes_in_json(body: &Value) -> BTreeSet<String> {
    let labels = &body["labels"];
    let names =
        [&body["node"], &body["name"], &body["Node"], &body["Node"]["Node"], &labels["__meta_tidings_node"]];
    if let Some(name) = names.into_iter().find_map(Value::as_str) {
        let is_doubtful = body["doubtful"] == true || labels["__meta_tidings_live"] == "false";
        return [format!("{name}{}", if is_doubtful { "?" } else { "" })].into();
    }
    match body {
        Value::Array(items) => items.iter().flat_map(nodes_in_json).collect(),
        Value::Object(fields) => fields.values().flat_map(nodes_in_json).collect(),
        Value::String(text) => {
            let ip = text.parse().or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
            ip.map(node_at).into_iter().collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => BTreeSet::new(),
    }
}

fn ask_dns(server: SocketAddr, question: &str) -> Option<String> {
    let (name, record_type) = question.split_once(' ').expect("a name and a type");
    let record_type: Rtype = record_type.parse().expect("a record type");
    let mut query = MessageBuilder::new_vec().question();
    query
        .push((Name::<Vec<u8>>::vec_from_str(name).expect("a name"), record_type))
        .expect("the question fits");
    let mut query = query.additional();
    query.opt(|_| Ok(())).expect("the record fits");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("the timeout is valid");
    socket.connect(server).and_then(|()| socket.send(&query.finish())).ok()?;
    let mut buffer = [0; 2_000];
    let len = socket.recv(&mut buffer).ok()?;
    let response = Message::from_octets(&buffer[..len]).expect("a message");
    if response.header().rcode() != Rcode::NOERROR {
        return Some(response.header().rcode().to_string());
    }
    // The addresses of SRV targets are in the additional section.
    let section = if record_type == Rtype::SRV { response.additional() } else { response.answer() };
    let records = section.expect("a section").limit_to::<AllRecordData<_, _>>().flatten();
    let nodes = records.filter_map(|record| record.data().to_string().parse().ok()).map(node_at).collect();
    Some(summarize(nodes, response.opt().is_some_and(|opt| opt.opt().extended_error().is_some())))
}

/// Returns the node that `ip` stands for: `a` for 127.0.0.1, and so on. An IPv6 address stands for itself.
fn node_at(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => char::from(b'a' + ip.octets()[3] - 1).to_string(),
        IpAddr::V6(ip) => ip.to_string(),
    }
}

fn summarize(nodes: BTreeSet<String>, has_warning: bool) -> String {
    let names = if nodes.is_empty() { "-".to_owned() } else { Vec::from_iter(nodes).join(" ") };
    if has_warning { format!("{names} !") } else { names }
}
