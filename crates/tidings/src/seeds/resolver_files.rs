//! Reads `/etc/resolv.conf` and `/etc/hosts` for SRV lookups, which the C library does not offer.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use domain::resolv::stub::conf::{ResolvConf, SearchSuffix};

/// The resolver configuration and the static host names of this machine.
#[derive(Debug)]
pub(super) struct ResolverFiles {
    pub(super) resolv_conf: ResolvConf,
    /// The text of the hosts file.
    pub(super) hosts_file: String,
}

impl ResolverFiles {
    /// Reads both files, and blocks meanwhile. A file that can't be read counts as empty, as it does for the C library.
    pub(super) fn read() -> Self {
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Self { resolv_conf: parse_resolv_conf(&read("/etc/resolv.conf")), hosts_file: read("/etc/hosts") }
    }
}

/// Parses `resolv.conf` as leniently as glibc: what is not understood is skipped. The parser of `domain` instead drops
/// the rest of the file at the first such word, so it only gets to see one setting at a time.
fn parse_resolv_conf(text: &str) -> ResolvConf {
    let mut conf = ResolvConf::new();
    let mut apply = |keyword: &str, value: &str| {
        let _ = conf.parse(&mut format!("{keyword} {value}").as_bytes());
    };
    for line in text.lines() {
        match words_before_comment(line, &['#', ';']).as_slice() {
            ["nameserver", server, ..] if is_ip_address(server) => apply("nameserver", server),
            ["domain", domain, ..] => apply("domain", domain),
            ["search", domains @ ..] if !domains.is_empty() => {
                let valid = domains.iter().copied().filter(|domain| domain.parse::<SearchSuffix>().is_ok());
                apply("search", &valid.collect::<Vec<_>>().join(" "));
            }
            ["options", options @ ..] => {
                for option in options {
                    apply("options", option);
                }
            }
            _ => {}
        }
    }
    // These are glibc's bounds. With `timeout:0`, every query would fail.
    conf.options.timeout = conf.options.timeout.clamp(Duration::from_secs(1), Duration::from_secs(30));
    conf.finalize();
    conf
}

/// The addresses that the text of a hosts file gives for `host`.
pub(super) fn static_addresses(hosts: &str, host: &str) -> Vec<IpAddr> {
    let address_in = |line| {
        let words = words_before_comment(line, &['#']);
        let (address, names) = words.split_first()?;
        let is_named = names.iter().any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host));
        if is_named { address.parse().ok() } else { None }
    };
    hosts.lines().filter_map(address_in).collect()
}

/// The words of `line` before a comment.
fn words_before_comment<'a>(line: &'a str, comment_marks: &[char]) -> Vec<&'a str> {
    line.split(comment_marks).next().unwrap_or_default().split_whitespace().collect()
}

/// Whether `text` is an IP address, with or without a zone such as `%eth0`.
fn is_ip_address(text: &str) -> bool {
    text.split_once('%').map_or(text, |(address, _)| address).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(conf: &ResolvConf) -> Vec<String> {
        conf.servers.iter().map(|server| server.addr.ip().to_string()).collect()
    }

    fn search(conf: &ResolvConf) -> Vec<String> {
        let domains = conf.options.search.as_slice().iter().filter(|domain| !domain.is_root());
        domains.map(ToString::to_string).collect()
    }

    #[test]
    fn an_unusual_line_does_not_hide_the_rest_of_resolv_conf() {
        for start in [
            "nameserver 127.0.0.53 # local",
            "nameserver 127.0.0.53 ; local",
            "nameserver 127.0.0.53#local",
            "nameserver\t127.0.0.53\r",
            "nameserver 127.0.0.53 127.0.0.55",
            "  # indented comment\n \nnameserver 127.0.0.53",
            "lookup file bind\nfamily inet4\nnameserver 127.0.0.53",
            "nameserver\nnameserver not..an.address\nnameserver 127.0.0.53",
            "domain corp # ours\nsortlist 10.0.0.0/8\nnameserver 127.0.0.53",
            "options ndots: timeout:1s trust-ad\nnameserver 127.0.0.53",
        ] {
            let conf = parse_resolv_conf(&format!("{start}\nnameserver ::1\nsearch test example.org\n"));
            assert_eq!(servers(&conf), ["127.0.0.53", "::1"], "{start:?}");
            assert_eq!(search(&conf), ["test", "example.org"], "{start:?}");
        }
    }

    #[test]
    fn unusual_words_in_a_line_are_skipped() {
        assert_eq!(
            search(&parse_resolv_conf("search a.test b..test c.test. # not this")),
            ["a.test", "c.test"]
        );
        assert_eq!(search(&parse_resolv_conf("search a.test\nsearch\n")), ["a.test"]);
        assert!(parse_resolv_conf("options ndots:x use-vc").options.use_vc);
        assert_eq!(parse_resolv_conf("options timeout:0").servers[0].request_timeout, Duration::from_secs(1));
        assert_eq!(servers(&parse_resolv_conf("nameserver fe80::1%1")), ["fe80::1"]);
        assert_eq!(servers(&parse_resolv_conf("")), ["127.0.0.1"]);
    }

    #[test]
    fn the_hosts_file_is_searched_by_name_and_alias() {
        let hosts = "10.0.0.7 node-1.example node-1 # node-2\nfd00::7\tNODE-1\n# 10.0.0.9 node-1\n";
        let expected: [IpAddr; 2] = ["10.0.0.7", "fd00::7"].map(|ip| ip.parse().unwrap());
        assert_eq!(static_addresses(hosts, "node-1"), expected);
        assert!(static_addresses(hosts, "node-2").is_empty());
    }
}
