//! Seeds by SRV records: one name has the hosts and ports of all nodes.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};

use domain::base::iana::Rtype;
use domain::base::name::{Name, RelativeName, ToName};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use tokio::task::JoinSet;

use super::resolver_files::{ResolverFiles, static_addresses};

/// How many hosts of one name count at most. Any live one is enough.
const MAX_SRV_TARGETS: usize = 64;

/// Whether `name` has the form of a name with SRV records, such as `_tidings._udp.example.org`.
pub(super) fn is_srv_name(name: &str) -> bool {
    let is_marked = |label: &str| label.len() > 1 && label.starts_with('_');
    let labels: Vec<_> = name.splitn(3, '.').collect();
    matches!(labels[..], [service, protocol, domain] if is_marked(service) && is_marked(protocol) && !domain.is_empty())
}

/// The addresses of the hosts in the SRV records of `name`.
pub(super) async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    // The files are read anew each time, since the name servers of a machine change.
    let files = tokio::task::spawn_blocking(ResolverFiles::read).await?;
    resolve_with(&StubResolver::from_conf(files.resolv_conf), &files.hosts_file, resolve_host, name).await
}

async fn resolve_host(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    tokio::net::lookup_host((host, port)).await.map(Vec::from_iter)
}

/// Looks up the SRV records of `name` with `resolver`, and their targets in `hosts_file` or else with `resolve_host`.
async fn resolve_with<R>(
    resolver: &StubResolver,
    hosts_file: &str,
    resolve_host: impl Fn(String, u16) -> R,
    name: &str,
) -> io::Result<Vec<SocketAddr>>
where
    R: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
{
    let mut found = Vec::new();
    let mut failed = None;
    let mut hosts = JoinSet::new();
    for (host, port) in search_srv_targets(resolver, name).await?.into_iter().take(MAX_SRV_TARGETS) {
        // A target is an absolute name: without its final dot, the C library may try the search domains first. With the
        // dot, however, it recognizes neither IP addresses nor the names in the hosts file.
        let known =
            host.parse::<IpAddr>().map_or_else(|_| static_addresses(hosts_file, &host), |ip| vec![ip]);
        if known.is_empty() {
            hosts.spawn(resolve_host(format!("{host}."), port));
        }
        found.extend(known.into_iter().map(|ip| SocketAddr::new(ip, port)));
    }
    while let Some(host) = hosts.join_next().await {
        match host {
            Ok(Ok(addresses)) => found.extend(addresses),
            Ok(Err(error)) => failed = Some(error),
            Err(error) => failed = Some(error.into()),
        }
    }
    found.sort_unstable();
    found.dedup();
    match failed {
        Some(error) if found.is_empty() => Err(error),
        Some(_) | None => Ok(found),
    }
}

/// The hosts and ports in the SRV records of `name`. If there are none, the name is looked up below each domain that
/// this machine searches. There are none for certain only if all answers say so.
async fn search_srv_targets(resolver: &StubResolver, name: &str) -> io::Result<Vec<(String, u16)>> {
    let invalid = |error: &dyn Display| io::Error::new(io::ErrorKind::InvalidInput, error.to_string());
    let absolute: Name<Vec<u8>> = name.parse().map_err(|error| invalid(&error))?;
    let relative: RelativeName<Vec<u8>> =
        name.trim_end_matches('.').parse().map_err(|error| invalid(&error))?;
    let mut names = vec![absolute];
    if !name.ends_with('.') {
        let suffixes = resolver.options().search.as_slice().iter();
        names.extend(suffixes.filter_map(|suffix| relative.clone().chain(suffix).ok()?.try_to_name().ok()));
    }
    let mut none = io::Error::new(io::ErrorKind::NotFound, "it has no SRV records");
    for name in names {
        match query_srv_targets(resolver, &name).await {
            Ok(hosts) if hosts.is_empty() => {}
            Ok(hosts) => return Ok(hosts),
            Err(error) => none = error,
        }
    }
    Err(none)
}

/// The hosts and ports in the SRV records of exactly this name.
async fn query_srv_targets(resolver: &StubResolver, name: &Name<Vec<u8>>) -> io::Result<Vec<(String, u16)>> {
    let answer = resolver.query((name, Rtype::SRV)).await?;
    if !answer.is_final() {
        return Err(io::Error::other(format!("the name server answers {}", answer.header().rcode())));
    }
    let records = answer.answer().map_err(io::Error::other)?.limit_to_in::<Srv<_>>();
    let records = records.filter_map(Result::ok).map(|record| record.into_data());
    // A service that is not there can have a record for no host.
    let hosts = records.filter(|record| record.port() != 0 && !record.target().is_root());
    Ok(hosts.map(|record| (record.target().to_string(), record.port())).collect())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use domain::base::iana::Rcode;
    use domain::base::message_builder::MessageBuilder;
    use domain::base::{Message, Ttl};
    use domain::resolv::stub::conf::{ResolvConf, ServerConf, Transport};
    use tokio::net::UdpSocket;

    use super::*;

    /// Answers as a name server does that knows the records of one name, and fails for those below `broken`.
    async fn serve(socket: UdpSocket, known: &str, records: &[(&str, u16)]) {
        let known: Name<Vec<u8>> = known.parse().unwrap();
        let mut buffer = [0; 512];
        loop {
            let (len, from) = socket.recv_from(&mut buffer).await.unwrap();
            let query = Message::from_octets(&buffer[..len]).unwrap();
            let question = query.sole_question().unwrap();
            let is_known = question.qname().to_vec() == known;
            let is_broken = question.qname().to_string().contains("broken");
            let code = match (is_known, is_broken) {
                (true, _) => Rcode::NOERROR,
                (false, true) => Rcode::SERVFAIL,
                (false, false) => Rcode::NXDOMAIN,
            };
            let mut answer = MessageBuilder::new_vec().start_answer(&query, code).unwrap();
            for (host, port) in records.iter().filter(|_| is_known) {
                let host: Name<Vec<u8>> = host.parse().unwrap();
                answer.push((&known, Ttl::from_secs(1), Srv::new(0, 0, *port, host))).unwrap();
            }
            socket.send_to(&answer.finish(), from).await.unwrap();
        }
    }

    /// A resolver whose name server has these records for `_gossip._udp.east.example.org`.
    async fn resolver_with(records: &'static [(&str, u16)]) -> StubResolver {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut conf = ResolvConf::new();
        conf.servers = vec![ServerConf::new(socket.local_addr().unwrap(), Transport::UdpTcp)];
        conf.options.search.push("example.org".parse().unwrap());
        tokio::spawn(serve(socket, "_gossip._udp.east.example.org", records));
        StubResolver::from_conf(conf)
    }

    /// Resolves like the C library with `ndots:5` and a search domain that has a wildcard record.
    async fn resolve_with_wildcard(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
        match host.as_str() {
            "node-1.example.org." => Ok(vec![([127, 0, 0, 7], port).into()]),
            absolute if absolute.ends_with('.') => Err(io::ErrorKind::NotFound.into()),
            _ => Ok(vec![([127, 0, 0, 99], port).into()]),
        }
    }

    #[tokio::test]
    async fn srv_records_name_hosts_and_ports() {
        let resolver = resolver_with(&[("127.0.0.1", 7), ("localhost", 8)]).await;
        let look_up =
            async |name| resolve_with(&resolver, "127.0.0.1 localhost", resolve_with_wildcard, name).await;
        let known = ["_gossip._udp.east.example.org", "_Gossip._udp.East.example.org.", "_gossip._udp.east"];
        for name in known {
            let expected = [7, 8].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
            assert_eq!(look_up(name).await.unwrap(), expected, "{name}");
        }
        let kind = async |name| look_up(name).await.unwrap_err().kind();
        assert_eq!(kind("_gossip._udp.west").await, io::ErrorKind::NotFound);
        assert_ne!(kind("_gossip._udp.broken").await, io::ErrorKind::NotFound, "nothing is known of it");
    }

    #[tokio::test]
    async fn targets_are_not_looked_up_below_search_domains() {
        let resolver = resolver_with(&[("node-1.example.org", 7), ("gone.example.org", 8)]).await;
        let found = resolve_with(&resolver, "", resolve_with_wildcard, "_gossip._udp.east").await.unwrap();
        assert_eq!(found, [SocketAddr::from(([127, 0, 0, 7], 7))]);
    }
}
