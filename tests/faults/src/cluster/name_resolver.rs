//! The DNS resolver that agents use for the host names in registrations and checks.
//!
//! Each host has its own resolver on its loopback address, so network faults do not affect it.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use anyhow::Result;
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder};
use domain::rdata::A;

use crate::cluster::network_namespaces::{self, Machine};
use crate::results::run_history::Node;

/// A name for the loopback address, which no instance has as its own address.
pub(crate) const LOOPBACK_NAME: &str = "loopback.test";

/// How a broken resolver treats queries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Servfail,
    Silence,
}

/// Returns the name that resolves to the address of `host`.
pub(crate) fn host_name(host: Node) -> String {
    format!("{host}.test")
}

/// Makes the processes of the test resolve all names through 127.0.0.1. The caller must be in a private mount
/// namespace.
pub(crate) fn replace_system_resolver(output_dir: &Path) -> Result<()> {
    // Other sources of names, such as systemd-resolved, are reached through files that the test can still see.
    for (file_name, content) in [("resolv.conf", "nameserver 127.0.0.1\n"), ("nsswitch.conf", "hosts: dns\n")]
    {
        let target = format!("/etc/{file_name}");
        // Without either file, the defaults have the same effect.
        if Path::new(&target).exists() {
            let replacement = output_dir.join(file_name);
            fs::write(&replacement, content)?;
            network_namespaces::shadow_file(&target, &replacement)?;
        }
    }
    Ok(())
}

/// Starts a resolver in the calling thread's network namespace, which has the `failure` while `is_broken` is
/// set.
pub(crate) fn start(is_broken: &'static AtomicBool, failure: Failure) -> Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:53")?;
    thread::spawn(move || {
        let mut buffer = [0; 1_500];
        loop {
            let (query_len, client) = socket.recv_from(&mut buffer).expect("the socket stays open");
            let is_broken = is_broken.load(Ordering::SeqCst);
            if !(is_broken && failure == Failure::Silence)
                && let Ok(response) = answer_query(&buffer[..query_len], is_broken)
            {
                // The agent may have been killed since it asked.
                let _ = socket.send_to(&response, client);
            }
        }
    });
    Ok(())
}

fn answer_query(query: &[u8], is_broken: bool) -> Result<Vec<u8>> {
    let query = Message::from_octets(query)?;
    let question = query.sole_question()?;
    let address = address_of(&question.qname().to_string());
    let rcode = match address {
        _ if is_broken => Rcode::SERVFAIL,
        Some(_) => Rcode::NOERROR,
        None => Rcode::NXDOMAIN,
    };
    let mut response = MessageBuilder::new_vec().start_answer(&query, rcode)?;
    response.header_mut().set_ra(true);
    if let Some(address) = address.filter(|_| !is_broken && question.qtype() == Rtype::A) {
        response.push((question.qname(), 0, A::new(address)))?;
    }
    Ok(response.finish())
}

fn address_of(name: &str) -> Option<Ipv4Addr> {
    if name == LOOPBACK_NAME {
        return Some(Ipv4Addr::LOCALHOST);
    }
    Some(Machine::from_host(Node::from_host_name(name.strip_suffix(".test")?)?).address())
}
