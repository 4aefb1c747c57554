//! Implements `tidings status`, which describes the agent and its problems.

use std::net::SocketAddr;

use tidings_api::bodies::{SeedBody, StatusBody, TrafficBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{escape_for_terminal, format_count, format_duration, format_truncated_list};
use tidings_api::timestamps::elapsed_since;

use crate::client::ClientArgs;
use crate::commands::members::MemberCounts;
use crate::commands::new_client;
use crate::output::{self, OutputFormat, loopback_warning, service_health};

/// Runs `tidings status`, which prints the health of the agent's node. If `check` is true, any problem of the
/// node makes the command fail. Failing instances count only if they are on this node.
pub fn run_status(check: bool, verbose: bool, client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let body = client.get("/v1/status")?;
    let format = client_args.output_args.output;
    output::print_object(format, &body, |status| {
        let service_health = service_health::fetch_service_health_summary(&client);
        Ok(format_status_table(&status, &service_health, verbose || format == OutputFormat::Wide))
    })?;
    let problems = if check { output::parse_response::<StatusBody>(&body)?.reasons } else { Vec::new() };
    if problems.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        ExitKind::Failed,
        format!("this node has {}", format_count(problems.len(), "problem")),
        problems.join("; "),
    ))
}

/// Formats the output of `tidings status`. A `verbose` table adds the protocol's counters and the seeds.
fn format_status_table(status: &StatusBody, service_health: &str, verbose: bool) -> String {
    let mut lines = loopback_warning::format_problem_list(
        if status.maintenance { "this node is healthy and in maintenance" } else { "this node is healthy" },
        &status.reasons,
        &status.notes,
        status.loopback.as_ref(),
    );
    if !status.unencrypted.is_empty() {
        let unencrypted_nodes = format_truncated_list(&status.unencrypted, 5);
        lines.push(format!(
            "  - gossip with {unencrypted_nodes} is not encrypted: install the key file on every node"
        ));
    }
    for one_way_node in &status.unanswered {
        lines.push(format!(
            "  - the last {} replies from {} did not reach this node, although other nodes are in contact with it",
            one_way_node.answers,
            escape_for_terminal(&one_way_node.name)
        ));
    }
    let encryption_suffix = if status.encrypted { ", encrypted" } else { ", not encrypted" };
    let member_counts = MemberCounts {
        live: status.live,
        suspected: status.silent,
        unreachable: status.unreachable,
        departed: status.departed,
    };
    let mut rows = vec![
        (
            "node",
            format!("{} in cluster {}{encryption_suffix}", status.name, escape_for_terminal(&status.cluster)),
        ),
        ("members", member_counts.to_string()),
        ("services", service_health.to_owned()),
        ("gossip", loopback_warning::describe_gossip_address(status.gossip, status.loopback.as_ref())),
        ("api", format_api_addresses(status)),
        ("disk", describe_disk(&status.disk)),
        ("version", escape_for_terminal(&status.version)),
    ];
    if verbose {
        rows.extend(protocol_counter_rows(status));
        rows.extend(status.seeds.iter().map(|seed| ("seed", format_seed_contact(seed, status.gossip))));
    }
    lines.extend(rows.iter().map(|(label, text)| format!("{label:<10}  {text}")));
    lines.join("\n")
}

/// Describes the state of the data directory, given the `disk` field of the status.
fn describe_disk(disk: &str) -> String {
    escape_for_terminal(match disk {
        "none" => "none (no data directory, so nothing survives a restart)",
        "well" => "healthy",
        "recovered" => "recovered (a damaged file was found at startup; see the agent's log)",
        "damaged" => "damaged (a file was missing or damaged at startup, and its contents are lost)",
        "failing" => "failing (writes cannot be saved)",
        other => other,
    })
}

/// Describes when a seed last replied, how many attempts are unanswered, and where the seed was configured.
/// A node never contacts `own_address`, so a seed with only that address is not reported as failing.
fn format_seed_contact(seed: &SeedBody, own_address: SocketAddr) -> String {
    let attempts = format_count(usize::try_from(seed.attempts).unwrap_or(usize::MAX), "attempt");
    let contact = match (seed.answered_at.as_deref().and_then(elapsed_since), seed.attempts) {
        _ if seed.found == [own_address] => "this node's own address".to_owned(),
        (None, 0) if seed.found.is_empty() => "host name not resolved".to_owned(),
        (None, 0) => "not contacted yet".to_owned(),
        (None, _) => format!("no reply after {attempts}"),
        (Some(elapsed), 0) => format!("replied {} ago", format_duration(elapsed)),
        (Some(elapsed), _) => format!(
            "last replied {} ago; no reply to the {attempts} made since then",
            format_duration(elapsed)
        ),
    };
    let source = seed
        .source
        .as_deref()
        .map_or_else(String::new, |source| format!(" (from {})", escape_for_terminal(source)));
    format!("{}: {contact}{source}", escape_for_terminal(&seed.address))
}

/// Returns the rows that `status --verbose` adds, which are mainly of interest when debugging the protocol.
fn protocol_counter_rows(status: &StatusBody) -> [(&'static str, String); 11] {
    let or_none = |text: String| if text.is_empty() { "none".to_owned() } else { text };
    let blocked = status.blocked_streams.iter();
    let blocked: Vec<_> = blocked
        .map(|blocked| format!("TCP to {} ({})", blocked.address, escape_for_terminal(&blocked.end)))
        .collect();
    let dropped = status.dropped.iter().filter(|(_, count)| **count > 0);
    let dropped: Vec<_> =
        dropped.map(|(reason, count)| format!("{count} (reason: {})", escape_for_terminal(reason))).collect();
    let write_limit = status.write_limit.map_or("not limited".to_owned(), |max_bytes| {
        format!("limited to {max_bytes} bytes per gossip interval")
    });
    let watched = if status.watched.is_empty() {
        "none".to_owned()
    } else {
        format!("{} (for crashes)", escape_for_terminal(&status.watched.join(", ")))
    };
    [
        ("generation", status.generation.to_string()),
        ("converged", if status.converged { "yes" } else { "not yet" }.to_owned()),
        ("digest", escape_for_terminal(&status.digest)),
        ("rounds", format!("{} gossip rounds in {} mode", status.rounds, escape_for_terminal(&status.mode))),
        ("repairs", format!("{} (extra pulls of missing updates)", status.repairs)),
        ("writes", write_limit),
        ("sent", format_traffic(&status.sent)),
        ("received", format_traffic(&status.received)),
        ("watching", watched),
        ("blocked", or_none(blocked.join(" · "))),
        ("dropped", or_none(dropped.join(" · "))),
    ]
}

/// Lists the TCP address and the Unix socket on which the agent serves HTTP.
fn format_api_addresses(status: &StatusBody) -> String {
    let socket = status.api_socket.as_ref().filter(|socket| **socket != status.api);
    let addresses = [Some(&status.api), socket].into_iter().flatten();
    addresses.map(|address| escape_for_terminal(address)).collect::<Vec<_>>().join(" · ")
}

fn format_traffic(traffic: &TrafficBody) -> String {
    let TrafficBody { datagrams, datagram_bytes, streams, stream_bytes } = traffic;
    format!(
        "{datagrams} UDP datagrams ({datagram_bytes} bytes) · {streams} TCP streams ({stream_bytes} bytes)"
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use expect_test::expect;

    use tidings_api::bodies::shared_keys::SharedStatusBody;
    use tidings_api::bodies::{BlockedStreamBody, unhealthy_reasons};

    use super::*;

    #[test]
    fn own_address_is_not_reported_as_an_unresponsive_seed() {
        let seed_address: SocketAddr = ([10, 0, 0, 7], 8434).into();
        let seed = SeedBody {
            address: "seed:8434".to_owned(),
            found: vec![seed_address],
            attempts: 0,
            answered_at: None,
            source: None,
        };
        assert_eq!(format_seed_contact(&seed, seed_address), "seed:8434: this node's own address");
        let other_address = ([10, 0, 0, 8], 8434).into();
        assert_eq!(format_seed_contact(&seed, other_address), "seed:8434: not contacted yet");
        let seed = SeedBody { attempts: 3, ..seed };
        assert_eq!(format_seed_contact(&seed, other_address), "seed:8434: no reply after 3 attempts");
    }

    fn healthy_status() -> StatusBody {
        let traffic = TrafficBody { datagrams: 10, datagram_bytes: 1280, streams: 0, stream_bytes: 0 };
        StatusBody {
            name: "api-1".to_owned(),
            cluster: "tidings".to_owned(),
            version: "0.1.0".to_owned(),
            joined: true,
            cut_off: false,
            stopping: false,
            awaits_counts: false,
            extra_workers: 0,
            gossip: ([127, 0, 0, 1], 8434).into(),
            api: "127.0.0.1:8435".to_owned(),
            api_socket: None,
            generation: 1,
            live: 5,
            silent: 0,
            unreachable: 0,
            departed: 0,
            converged: true,
            digest: "0123456789abcdef".to_owned(),
            rounds: 7,
            mode: "push-pull".to_owned(),
            repairs: 2,
            write_limit: Some(900),
            disk: "well".to_owned(),
            watched: vec!["api-2".to_owned(), "api-3".to_owned()],
            blocked_streams: vec![BlockedStreamBody {
                address: ([127, 0, 0, 1], 9).into(),
                end: "refused".to_owned(),
            }],
            sent: traffic.clone(),
            received: traffic,
            dropped: BTreeMap::from([("cluster".to_owned(), 3), ("checksum".to_owned(), 0)]),
            warnings: vec![],
            ok: true,
            reasons: vec![],
            encrypted: true,
            unencrypted: vec!["api-2".to_owned()],
            notes: vec![],
            seeds: vec![],
            missing: Vec::new(),
            uptime_ms: 7_000,
            unanswered: vec![],
            loopback: None,
            shared: SharedStatusBody::default(),
            maintenance: false,
        }
    }

    #[test]
    fn status_table_starts_with_the_health_summary() {
        let mut status = healthy_status();
        let healthy_table = format_status_table(&status, "none registered", false);
        assert_eq!(healthy_table.lines().next(), Some("this node is healthy"));
        status.reasons = unhealthy_reasons(&["something is odd: mend it".to_owned()], 1, &[]);
        status.notes.push("something is worth a look".to_owned());
        status.api_socket = Some("unix:/run/t.sock".to_owned());
        status.unreachable = 1;
        status.silent = 1;
        expect![[r#"
            2 problems:
              ! something is odd: mend it
              ! 1 node unreachable: run `tidings members` to see which
              - something is worth a look
              - gossip with api-2 is not encrypted: install the key file on every node
            node        api-1 in cluster tidings, encrypted
            members     4 live · 1 suspected · 1 unreachable · 0 departed
            services    none registered
            gossip      127.0.0.1:8434
            api         127.0.0.1:8435 · unix:/run/t.sock
            disk        healthy
            version     0.1.0"#]]
        .assert_eq(&format_status_table(&status, "none registered", false));
        let verbose_table = format_status_table(&status, "none registered", true);
        let extra_rows = verbose_table
            .strip_prefix(&format_status_table(&status, "none registered", false))
            .expect("the verbose table only adds rows");
        expect![[r#"

            generation  1
            converged   yes
            digest      0123456789abcdef
            rounds      7 gossip rounds in push-pull mode
            repairs     2 (extra pulls of missing updates)
            writes      limited to 900 bytes per gossip interval
            sent        10 UDP datagrams (1280 bytes) · 0 TCP streams (0 bytes)
            received    10 UDP datagrams (1280 bytes) · 0 TCP streams (0 bytes)
            watching    api-2, api-3 (for crashes)
            blocked     TCP to 127.0.0.1:9 (refused)
            dropped     3 (reason: cluster)"#]]
        .assert_eq(extra_rows);
    }
}
