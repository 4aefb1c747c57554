//! Resolves seeds that are given as DNS SRV records (RFC 2782), where one name lists the hosts and ports of
//! all nodes.
//!
//! Priorities and weights are ignored, because any live node serves as a seed.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};

use domain::base::iana::Rtype;
use domain::base::name::{Name, RelativeName, ToName};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use tokio::task::JoinSet;

use super::system_dns_config::{SystemDnsConfig, hosts_file_addresses};

/// The maximum number of targets that are used from one SRV name. One live target is enough to join.
const MAX_SRV_TARGETS: usize = 64;

/// Returns the addresses of the targets in the SRV records of `name`.
pub(super) async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    // Windows has no `resolv.conf` that would name the DNS servers.
    if cfg!(windows) {
        let message = "SRV seeds are not supported on Windows: use a host name or an IP address";
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    // The files are read for every lookup, because a machine's DNS servers can change.
    let files = tokio::task::spawn_blocking(SystemDnsConfig::read).await?;
    resolve_with_resolver(
        &StubResolver::from_conf(files.resolv_conf),
        &files.hosts_file_text,
        resolve_host,
        name,
    )
    .await
}

async fn resolve_host(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    tokio::net::lookup_host((host, port)).await.map(Vec::from_iter)
}

/// Looks up the SRV records of `name` with `resolver`. Each target is then resolved from `hosts_file`, or
/// else with `resolve_host`.
async fn resolve_with_resolver<R>(
    resolver: &StubResolver,
    hosts_file: &str,
    resolve_host: impl Fn(String, u16) -> R,
    name: &str,
) -> io::Result<Vec<SocketAddr>>
where
    R: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
{
    let mut resolved = Vec::new();
    let mut last_error = None;
    let mut lookups = JoinSet::new();
    for (host, port) in search_srv_targets(resolver, name).await?.into_iter().take(MAX_SRV_TARGETS) {
        // A target is an absolute name: without its final dot, the C library may try the search domains
        // first. With the dot, however, it recognizes neither IP addresses nor the names in the hosts file.
        let static_ips =
            host.parse::<IpAddr>().map_or_else(|_| hosts_file_addresses(hosts_file, &host), |ip| vec![ip]);
        if static_ips.is_empty() {
            lookups.spawn(resolve_host(format!("{host}."), port));
        }
        resolved.extend(static_ips.into_iter().map(|ip| SocketAddr::new(ip, port)));
    }
    while let Some(lookup_result) = lookups.join_next().await {
        match lookup_result {
            Ok(Ok(addresses)) => resolved.extend(addresses),
            Ok(Err(error)) => last_error = Some(error),
            Err(error) => last_error = Some(error.into()),
        }
    }
    resolved.sort_unstable();
    resolved.dedup();
    match last_error {
        Some(error) if resolved.is_empty() => Err(error),
        Some(_) | None => Ok(resolved),
    }
}

/// Returns the hosts and ports in the SRV records of `name`, trying the machine's search domains if the name
/// itself has none. The error is `NotFound` only if every query definitely found no records.
async fn search_srv_targets(resolver: &StubResolver, name: &str) -> io::Result<Vec<(String, u16)>> {
    let invalid_name = |error: &dyn Display| io::Error::new(io::ErrorKind::InvalidInput, error.to_string());
    let absolute: Name<Vec<u8>> = name.parse().map_err(|error| invalid_name(&error))?;
    let relative: RelativeName<Vec<u8>> =
        name.trim_end_matches('.').parse().map_err(|error| invalid_name(&error))?;
    let mut candidates = vec![absolute];
    if !name.ends_with('.') {
        let suffixes = resolver.options().search.as_slice().iter();
        candidates
            .extend(suffixes.filter_map(|suffix| relative.clone().chain(suffix).ok()?.try_to_name().ok()));
    }
    let mut not_found_error = io::Error::new(io::ErrorKind::NotFound, "the name has no SRV records");
    for name in candidates {
        match query_srv_targets(resolver, &name).await {
            Ok(targets) if targets.is_empty() => {}
            Ok(targets) => return Ok(targets),
            Err(error) => not_found_error = error,
        }
    }
    Err(not_found_error)
}

/// Returns the hosts and ports in the SRV records of exactly `name`, without trying search domains.
async fn query_srv_targets(resolver: &StubResolver, name: &Name<Vec<u8>>) -> io::Result<Vec<(String, u16)>> {
    let answer = resolver.query((name, Rtype::SRV)).await?;
    if !answer.is_final() {
        return Err(io::Error::other(format!("the DNS server returned {}", answer.header().rcode())));
    }
    let records = answer.answer().map_err(io::Error::other)?.limit_to_in::<Srv<_>>();
    let records = records.filter_map(Result::ok).map(|record| record.into_data());
    // A record whose target is the root means that the service is not available (RFC 2782).
    let targets = records.filter(|record| record.port() != 0 && !record.target().is_root());
    Ok(targets.map(|record| (record.target().to_string(), record.port())).collect())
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

    /// Runs a DNS server that has `records` for `srv_name`. It answers SERVFAIL for names that contain
    /// `broken`, and NXDOMAIN for all others.
    async fn run_fake_dns_server(socket: UdpSocket, srv_name: &str, records: &[(&str, u16)]) {
        let srv_name: Name<Vec<u8>> = srv_name.parse().unwrap();
        let mut buffer = [0; 512];
        loop {
            let (len, from) = socket.recv_from(&mut buffer).await.unwrap();
            let query = Message::from_octets(&buffer[..len]).unwrap();
            let question = query.sole_question().unwrap();
            let is_known = question.qname().to_vec() == srv_name;
            let is_broken = question.qname().to_string().contains("broken");
            let response_code = match (is_known, is_broken) {
                (true, _) => Rcode::NOERROR,
                (false, true) => Rcode::SERVFAIL,
                (false, false) => Rcode::NXDOMAIN,
            };
            let mut answer = MessageBuilder::new_vec().start_answer(&query, response_code).unwrap();
            for (host, port) in records.iter().filter(|_| is_known) {
                let host: Name<Vec<u8>> = host.parse().unwrap();
                answer.push((&srv_name, Ttl::from_secs(1), Srv::new(0, 0, *port, host))).unwrap();
            }
            socket.send_to(&answer.finish(), from).await.unwrap();
        }
    }

    /// Returns a resolver whose DNS server has the given SRV `records` for `_gossip._udp.east.example.org`.
    async fn resolver_with_records(records: &'static [(&str, u16)]) -> StubResolver {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut conf = ResolvConf::new();
        conf.servers = vec![ServerConf::new(socket.local_addr().unwrap(), Transport::UdpTcp)];
        conf.options.search.push("example.org".parse().unwrap());
        tokio::spawn(run_fake_dns_server(socket, "_gossip._udp.east.example.org", records));
        StubResolver::from_conf(conf)
    }

    /// Resolves `host` as the C library does with `ndots:5` and a search domain that has a wildcard record.
    async fn resolve_with_wildcard_domain(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
        match host.as_str() {
            "node-1.example.org." => Ok(vec![([127, 0, 0, 7], port).into()]),
            absolute if absolute.ends_with('.') => Err(io::ErrorKind::NotFound.into()),
            _ => Ok(vec![([127, 0, 0, 99], port).into()]),
        }
    }

    #[tokio::test]
    async fn resolves_srv_records_to_addresses_and_ports() {
        let resolver = resolver_with_records(&[("127.0.0.1", 7), ("localhost", 8)]).await;
        let resolve_name = async |name| {
            resolve_with_resolver(&resolver, "127.0.0.1 localhost", resolve_with_wildcard_domain, name).await
        };
        let equivalent_names =
            ["_gossip._udp.east.example.org", "_Gossip._udp.East.example.org.", "_gossip._udp.east"];
        for name in equivalent_names {
            let expected = [7, 8].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
            assert_eq!(resolve_name(name).await.unwrap(), expected, "{name}");
        }
        let error_kind = async |name| resolve_name(name).await.unwrap_err().kind();
        assert_eq!(error_kind("_gossip._udp.west").await, io::ErrorKind::NotFound);
        assert_ne!(
            error_kind("_gossip._udp.broken").await,
            io::ErrorKind::NotFound,
            "nothing is known of it"
        );
    }

    #[tokio::test]
    async fn does_not_apply_search_domains_to_srv_targets() {
        let resolver = resolver_with_records(&[("node-1.example.org", 7), ("gone.example.org", 8)]).await;
        let resolved =
            resolve_with_resolver(&resolver, "", resolve_with_wildcard_domain, "_gossip._udp.east")
                .await
                .unwrap();
        assert_eq!(resolved, [SocketAddr::from(([127, 0, 0, 7], 7))]);
    }
}
