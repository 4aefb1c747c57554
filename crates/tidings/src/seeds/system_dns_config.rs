//! Reads `/etc/resolv.conf` and `/etc/hosts` for SRV lookups, which the C library does not offer.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use domain::resolv::stub::conf::{ResolvConf, SearchSuffix};

/// The resolver configuration and the static host names of this machine.
#[derive(Debug)]
pub(super) struct SystemDnsConfig {
    pub(super) resolv_conf: ResolvConf,
    /// The text of the hosts file.
    pub(super) hosts_file_text: String,
}

impl SystemDnsConfig {
    /// Reads `resolv.conf` and the hosts file with blocking I/O. An unreadable file counts as empty, as it
    /// does for the C library.
    pub(super) fn read() -> Self {
        let read_text = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Self {
            resolv_conf: parse_resolv_conf(&read_text("/etc/resolv.conf")),
            hosts_file_text: read_text("/etc/hosts"),
        }
    }
}

/// Parses `resolv.conf` as leniently as glibc does, skipping unknown words.
///
/// The parser of the `domain` crate drops the rest of its input at the first unknown word, so this function
/// passes it one setting at a time.
fn parse_resolv_conf(text: &str) -> ResolvConf {
    let mut conf = ResolvConf::new();
    let mut apply_setting = |keyword: &str, value: &str| {
        let _ = conf.parse(&mut format!("{keyword} {value}").as_bytes());
    };
    for line in text.lines() {
        match words_before_comment(line, &['#', ';']).as_slice() {
            ["nameserver", server, ..] if is_ip_address(server) => apply_setting("nameserver", server),
            ["domain", domain, ..] => apply_setting("domain", domain),
            ["search", domains @ ..] if !domains.is_empty() => {
                let valid_domains =
                    domains.iter().copied().filter(|domain| domain.parse::<SearchSuffix>().is_ok());
                apply_setting("search", &valid_domains.collect::<Vec<_>>().join(" "));
            }
            ["options", options @ ..] => {
                for option in options {
                    apply_setting("options", option);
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

/// Returns the addresses that the text of a hosts file lists for `host`.
pub(super) fn hosts_file_addresses(hosts_file: &str, host: &str) -> Vec<IpAddr> {
    let address_if_match = |line| {
        let words = words_before_comment(line, &['#']);
        let (address, names) = words.split_first()?;
        let has_host = names.iter().any(|name| name.trim_end_matches('.').eq_ignore_ascii_case(host));
        if has_host { address.parse().ok() } else { None }
    };
    hosts_file.lines().filter_map(address_if_match).collect()
}

/// Splits `line` into words, ignoring everything from the first comment mark on.
fn words_before_comment<'a>(line: &'a str, comment_marks: &[char]) -> Vec<&'a str> {
    line.split(comment_marks).next().unwrap_or_default().split_whitespace().collect()
}

/// Returns whether `text` is an IP address, with or without a zone such as `%eth0`.
fn is_ip_address(text: &str) -> bool {
    text.split_once('%').map_or(text, |(address, _)| address).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server_ips(conf: &ResolvConf) -> Vec<String> {
        conf.servers.iter().map(|server| server.addr.ip().to_string()).collect()
    }

    fn search_domains(conf: &ResolvConf) -> Vec<String> {
        let domains = conf.options.search.as_slice().iter().filter(|domain| !domain.is_root());
        domains.map(ToString::to_string).collect()
    }

    #[test]
    fn keeps_parsing_resolv_conf_after_an_unusual_line() {
        for first_lines in [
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
            let conf =
                parse_resolv_conf(&format!("{first_lines}\nnameserver ::1\nsearch test example.org\n"));
            assert_eq!(server_ips(&conf), ["127.0.0.53", "::1"], "{first_lines:?}");
            assert_eq!(search_domains(&conf), ["test", "example.org"], "{first_lines:?}");
        }
    }

    #[test]
    fn skips_invalid_words_in_a_resolv_conf_line() {
        assert_eq!(
            search_domains(&parse_resolv_conf("search a.test b..test c.test. # not this")),
            ["a.test", "c.test"]
        );
        assert_eq!(search_domains(&parse_resolv_conf("search a.test\nsearch\n")), ["a.test"]);
        assert!(parse_resolv_conf("options ndots:x use-vc").options.use_vc);
        assert_eq!(parse_resolv_conf("options timeout:0").servers[0].request_timeout, Duration::from_secs(1));
        assert_eq!(server_ips(&parse_resolv_conf("nameserver fe80::1%1")), ["fe80::1"]);
        assert_eq!(server_ips(&parse_resolv_conf("")), ["127.0.0.1"]);
    }

    #[test]
    fn the_hosts_file_is_searched_by_name_and_alias() {
        let hosts_file = "10.0.0.7 node-1.example node-1 # node-2\nfd00::7\tNODE-1\n# 10.0.0.9 node-1\n";
        let expected: [IpAddr; 2] = ["10.0.0.7", "fd00::7"].map(|ip| ip.parse().unwrap());
        assert_eq!(hosts_file_addresses(hosts_file, "node-1"), expected);
        assert!(hosts_file_addresses(hosts_file, "node-2").is_empty());
    }
}
