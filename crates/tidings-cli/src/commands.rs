//! The commands `state`, `get`, `set`, `delete`, `status` and `leave`.

use std::io::{self, IsTerminal as _, Read as _};
use std::time::Duration;

use clap::Args;
use tidings::Value;
use tidings::requests::ABSENT_REVISION;
use tidings_api::body::{
    KeyEntryBody, LeaveResponseBody, MemberStateBody, NodeStateBody, SeedBody, StatusBody, TrafficBody,
    ValueBody, WriteReceiptBody, unhealthy_reasons,
};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::etag::ETag;
use tidings_api::text::{escape_for_terminal, format_count, format_duration, format_truncated_list};
use tidings_api::time::elapsed_since;
use tidings_api::timeouts::MAX_WAIT;

use crate::client::{Client, ClientArgs, key_path, percent_encode};
use crate::loopback;
use crate::members::MemberCounts;
use crate::output::{self, Column, OutputFormat};
use crate::suspicion;

/// Whose key to change, and on which terms.
#[derive(Debug, Args)]
pub struct WriteArgs {
    /// The node whose key to write. Another node is asked through gossip, and its --allow-requests must allow it
    #[arg(long, value_name = "NODE", default_value = "@self")]
    pub(crate) owner: String,
    /// Only if the key is still at this version: the generation and version that `get -o json` prints
    #[arg(long, value_name = "GENERATION:VERSION")]
    pub(crate) if_version: Option<ETag>,
    /// How long to wait for the answer of another node. Then the request is withdrawn
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_wait_duration)]
    pub(crate) wait: Duration,
}

/// For how long a value is there: until it is written again or deleted, if nothing is said.
#[derive(Debug, Default, Args)]
pub struct KeyLifetimeArgs {
    /// Expire the key on all nodes after this time: 1ms to ten years
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub(crate) ttl: Option<Duration>,
    /// Keep the key only until the agent restarts or leaves
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Only if the key does not exist. With --ttl, this makes a lease that one node holds at a time
    #[arg(long, conflicts_with = "if_version")]
    pub(crate) if_absent: bool,
}

pub(crate) fn parse_wait_duration(text: &str) -> Result<Duration, String> {
    let wait = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    Some(wait).filter(|wait| *wait <= MAX_WAIT).ok_or_else(|| "give an hour at most".to_owned())
}

/// `tidings state`.
pub fn run_state(node: Option<&str>, live: bool, to: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(to)?;
    let format = to.print.output;
    let path = format!("/v1/kv?live={live}");
    let body = match node {
        Some(node) => {
            client
                .request_resolving_short_name(node, |node| {
                    client.get(&format!("{path}&owner={}", percent_encode(node)))
                })?
                .1
        }
        None => client.get(&path)?,
    };
    output::print_list(format, &body, |nodes| {
        let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
        Ok(format_state_table(&nodes, &status.name, format == OutputFormat::Wide))
    })
}

/// `tidings get`. At a terminal, it prints the value as a line. Into a pipe or a file, it writes the bytes of the value
/// and nothing else.
pub fn run_get(owner: Option<&str>, key: &str, to: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(to)?;
    let (_, body) = client
        .request_resolving_short_name(owner.unwrap_or("@self"), |owner| client.get(&key_path(owner, key)))?;
    if !to.print.output.is_human_readable() {
        return output::print_line(&body);
    }
    let entry: KeyEntryBody = output::parse_response(&body)?;
    if io::stdout().is_terminal() {
        return output::print_line(&match &entry.value {
            ValueBody::Text(text) => escape_for_terminal(text),
            ValueBody::Base64(text) => format!("(base64) {text}"),
        });
    }
    let not_base64 = |error| {
        let fact = format!("the agent sent a value that is not base64: {error}");
        CliError::new(ExitKind::Failed, fact, "use an agent of the same version as this command")
    };
    output::print_bytes(&entry.value.to_bytes().map_err(not_base64)?)
}

/// `tidings set`.
pub fn run_set(
    key: &str,
    value: String,
    lasts: &KeyLifetimeArgs,
    terms: &WriteArgs,
    to: &ClientArgs,
) -> Result<(), CliError> {
    let value = if value == "-" { read_value_from_stdin()? } else { value.into_bytes() };
    let path = write_request_path(terms, key, lasts);
    let expected = if lasts.if_absent { Some(ETag(ABSENT_REVISION)) } else { terms.if_version };
    let body = new_client_for_write(terms, to)?.put(&path, &value, expected)?;
    output::print_object(to.print.output, &body, |written: WriteReceiptBody| {
        Ok(format_write_receipt(&written, "set"))
    })
}

/// `tidings delete`.
pub fn run_delete(key: &str, terms: &WriteArgs, to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client_for_write(terms, to)?
        .delete(&write_request_path(terms, key, &KeyLifetimeArgs::default()), terms.if_version)?;
    output::print_object(to.print.output, &body, |written: WriteReceiptBody| {
        Ok(format_write_receipt(&written, "deleted"))
    })
}

/// `tidings status`. With `check`, it fails if not all is well.
pub fn run_status(check: bool, verbose: bool, to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(to)?.get("/v1/status")?;
    let format = to.print.output;
    output::print_object(format, &body, |status| {
        Ok(format_status_table(&status, verbose || format == OutputFormat::Wide))
    })?;
    let reasons = if check { status_problems(&output::parse_response(&body)?) } else { Vec::new() };
    if reasons.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        ExitKind::Failed,
        format!("{} found", format_count(reasons.len(), "problem")),
        reasons.join("; "),
    ))
}

/// `tidings leave`.
pub fn run_leave(to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(to)?.post("/v1/leave")?;
    output::print_object(to.print.output, &body, |left: LeaveResponseBody| {
        Ok(format!("{} has left the cluster", left.name))
    })
}

pub(crate) fn new_client(to: &ClientArgs) -> Result<Client, CliError> {
    Client::new(to, REQUEST_TIMEOUT)
}

/// A client that waits as long as the owner of the key has to answer, and [`REQUEST_TIMEOUT`] more for the agent.
fn new_client_for_write(terms: &WriteArgs, to: &ClientArgs) -> Result<Client, CliError> {
    Ok(new_client(to)?.with_timeout(REQUEST_TIMEOUT.saturating_add(terms.wait)))
}

fn write_request_path(terms: &WriteArgs, key: &str, lasts: &KeyLifetimeArgs) -> String {
    let duration = |length| percent_encode(&humantime::format_duration(length).to_string()).to_string();
    let ttl = lasts.ttl.map_or_else(String::new, |ttl| format!("&ttl={}", duration(ttl)));
    let ephemeral = if lasts.ephemeral { "&ephemeral=true" } else { "" };
    format!("{}?wait={}{ttl}{ephemeral}", key_path(&terms.owner, key), duration(terms.wait))
}

/// Reads a value from stdin. Refuses more bytes than a value can have.
pub(crate) fn read_value_from_stdin() -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    let limit = u64::try_from(Value::MAX_LEN).unwrap_or(u64::MAX);
    io::stdin().lock().take(limit.saturating_add(1)).read_to_end(&mut value).map_err(|error| {
        CliError::new(
            ExitKind::Failed,
            format!("stdin can't be read: {error}"),
            "give the value as an argument",
        )
    })?;
    if value.len() <= Value::MAX_LEN {
        return Ok(value);
    }
    Err(CliError::new(
        ExitKind::Failed,
        format!("stdin has more than {limit} bytes, the most that a value may have"),
        "store the value elsewhere, and gossip where it is",
    ))
}

/// The table of keys, and below it the failure detector's evidence. A `wide` table also has what the protocol counts.
fn format_state_table(nodes: &[NodeStateBody], me: &str, wide: bool) -> String {
    let mut columns = ["OWNER", "KEY", "VALUE", "EXPIRES"].map(Column::LeftAligned).to_vec();
    if wide {
        columns.extend(["VERSION", "GENERATION"].map(Column::RightAligned));
    }
    // A remark about the owner, which needs no title.
    columns.push(Column::LeftAligned(""));
    let entries = nodes.iter().flat_map(|node| node.entries.iter().map(move |entry| (node.state, entry)));
    let row = |(state, entry): (Option<MemberStateBody>, &KeyEntryBody)| {
        let mut row = vec![
            entry.owner.clone(),
            escape_for_terminal(&entry.key),
            format_value_preview(&entry.value),
            format_expiry(entry),
        ];
        if wide {
            row.extend([entry.version.to_string(), entry.generation.to_string()]);
        }
        let gone = state.filter(|state| *state != MemberStateBody::Live);
        row.push(gone.map_or_else(String::new, |state| format!("(owner {})", state.as_str())));
        row
    };
    let rows = entries.clone().map(row);
    let keys = format_count(entries.count(), "key");
    let table = output::format_table(&columns, rows);
    let table = table.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    let suspected = suspicion::format_suspicion_table(nodes, wide)
        .map_or_else(String::new, |table| format!("\n{table}\n\n"));
    format!("{table}\n{suspected}{keys} of {}, as seen by {me}", format_count(nodes.len(), "node"))
}

/// When a key ends by itself.
fn format_expiry(entry: &KeyEntryBody) -> String {
    let ttl = entry.ttl_ms.map(|ms| format!("in {}", format_duration(Duration::from_millis(ms))));
    let restart = entry.ephemeral.then(|| "on restart".to_owned());
    let all: Vec<_> = ttl.into_iter().chain(restart).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(" or ") }
}

/// Why not all is well. An older agent does not say it. Then the reasons follow from its warnings and its number of
/// unreachable nodes.
pub fn status_problems(status: &StatusBody) -> Vec<String> {
    if status.ok.is_some() {
        return status.reasons.clone();
    }
    unhealthy_reasons(&status.warnings, status.unreachable, &[])
}

/// How a node is doing. A `verbose` table also has what the protocol counts.
fn format_status_table(status: &StatusBody, verbose: bool) -> String {
    let mut lines =
        loopback::format_health_summary(&status_problems(status), &status.notes, status.loopback.as_ref());
    if !status.unencrypted.is_empty() {
        let plain = format_truncated_list(&status.unencrypted, 5);
        lines.push(format!("  - without encryption: {plain}: give the key file to all nodes"));
    }
    lines.extend(status.unanswered.iter().map(|one| {
        let answers = format_count(one.answers, "answer");
        format!(
            "  - {answers} in a row from {} did not arrive here; others reach it",
            escape_for_terminal(&one.name)
        )
    }));
    let encrypted = if status.encrypted { ", encrypted" } else { "" };
    let census = MemberCounts {
        live: status.live,
        suspected: status.silent,
        unreachable: status.unreachable,
        departed: status.departed,
    };
    let mut rows = vec![
        ("node", format!("{} in cluster {}{encrypted}", status.name, escape_for_terminal(&status.cluster))),
        ("members", census.to_string()),
        ("gossip", loopback::describe_gossip_address(status.gossip, status.loopback.as_ref())),
        ("api", format_api_addresses(status)),
        ("disk", escape_for_terminal(&status.disk)),
        ("version", escape_for_terminal(&status.version)),
    ];
    if verbose {
        rows.extend(protocol_counter_rows(status));
        rows.extend(status.seeds.iter().map(|seed| ("seed", format_seed_contact(seed))));
    }
    lines.extend(rows.iter().map(|(name, text)| format!("{name:<10}  {text}")));
    lines.join("\n")
}

/// Whether a seed answers, and where its setting comes from.
fn format_seed_contact(seed: &SeedBody) -> String {
    let answered = seed.answered_at.as_deref().and_then(elapsed_since);
    let answered =
        answered.map_or("never answered".to_owned(), |ago| format!("answered {} ago", format_duration(ago)));
    let attempts = match seed.attempts {
        0 => String::new(),
        number => {
            format!(", {} since", format_count(usize::try_from(number).unwrap_or(usize::MAX), "attempt"))
        }
    };
    let source = seed
        .source
        .as_deref()
        .map_or_else(String::new, |source| format!(" ({})", escape_for_terminal(source)));
    format!("{}: {answered}{attempts}{source}", escape_for_terminal(&seed.address))
}

/// What developers of the protocol read.
fn protocol_counter_rows(status: &StatusBody) -> [(&'static str, String); 10] {
    let or_nothing = |text: String| if text.is_empty() { "nothing".to_owned() } else { text };
    let blocked = status.blocked_streams.iter();
    let blocked: Vec<_> = blocked
        .map(|blocked| format!("{} ({})", blocked.address, escape_for_terminal(&blocked.end)))
        .collect();
    let dropped = status.dropped.iter().filter(|(_, number)| **number > 0);
    let dropped: Vec<_> =
        dropped.map(|(reason, number)| format!("{number} {}", escape_for_terminal(reason))).collect();
    let limit =
        status.write_limit.map_or("not limited".to_owned(), |most| format!("{most} bytes an interval"));
    [
        ("generation", status.generation.to_string()),
        ("converged", if status.converged { "yes" } else { "not yet" }.to_owned()),
        ("digest", escape_for_terminal(&status.digest)),
        ("rounds", format!("{}, by {}", status.rounds, escape_for_terminal(&status.mode))),
        ("repairs", status.repairs.to_string()),
        ("writes", limit),
        ("sent", format_traffic(&status.sent)),
        ("received", format_traffic(&status.received)),
        ("blocked", or_nothing(blocked.join(" · "))),
        ("dropped", or_nothing(dropped.join(" · "))),
    ]
}

/// All places where the agent serves HTTP.
fn format_api_addresses(status: &StatusBody) -> String {
    let socket = status.api_socket.as_ref().filter(|socket| **socket != status.api);
    let all = [Some(&status.api), socket].into_iter().flatten();
    all.map(|place| escape_for_terminal(place)).collect::<Vec<_>>().join(" · ")
}

fn format_traffic(traffic: &TrafficBody) -> String {
    let TrafficBody { datagrams, datagram_bytes, streams, stream_bytes } = traffic;
    format!(
        "{datagrams} datagrams, {datagram_bytes} bytes in all · {streams} streams, {stream_bytes} bytes in all"
    )
}

fn format_write_receipt(written: &WriteReceiptBody, deed: &str) -> String {
    format!("{deed} {} of {}: version {}", escape_for_terminal(&written.key), written.owner, written.version)
}

/// A value as a cell of a table. A long one is cut.
pub(crate) fn format_value_preview(value: &ValueBody) -> String {
    match value {
        ValueBody::Text(text) => {
            let mut shown: String = escape_for_terminal(text).chars().take(VALUE_PREVIEW_CHARS + 1).collect();
            if shown.chars().count() > VALUE_PREVIEW_CHARS {
                shown.pop();
                shown.push('…');
            }
            shown
        }
        ValueBody::Base64(_) => format!("({} bytes)", value.to_bytes().map_or(0, |bytes| bytes.len())),
    }
}

/// How long to wait for an answer. An agent reads from memory, and a write takes one fsync.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of a value a table shows, in characters.
const VALUE_PREVIEW_CHARS: usize = 48;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use expect_test::expect;

    use tidings_api::body::BlockedStreamBody;

    use super::*;

    #[test]
    fn state_shows_values_in_brief() {
        let entry = |key: &str, value| KeyEntryBody {
            owner: "api-1".to_owned(),
            key: key.to_owned(),
            value,
            version: 7,
            generation: 1,
            at: None,
            ttl_ms: None,
            ephemeral: false,
        };
        let entries = vec![
            entry("a", ValueBody::Text("two\nlines".to_owned())),
            KeyEntryBody { ttl_ms: Some(29_500), ..entry("b", ValueBody::Text("x".repeat(60))) },
            KeyEntryBody { ephemeral: true, ..entry("c", ValueBody::Base64("/wA=".to_owned())) },
        ];
        let nodes = [NodeStateBody {
            name: "api-1".to_owned(),
            state: Some(MemberStateBody::Live),
            generation: 1,
            max_version: 7,
            suspected: None,
            entries,
        }];
        expect![[r#"
            OWNER  KEY  VALUE                                              EXPIRES
            api-1  a    two\nlines                                         -
            api-1  b    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx…  in 29s
            api-1  c    (2 bytes)                                          on restart
            3 keys of 1 node, as seen by api-2"#]]
        .assert_eq(&format_state_table(&nodes, "api-2", false));
        let gone = [NodeStateBody { state: Some(MemberStateBody::Unreachable), ..nodes[0].clone() }];
        expect![[r#"
            OWNER  KEY  VALUE                                              EXPIRES     VERSION  GENERATION
            api-1  a    two\nlines                                         -                 7           1  (owner unreachable)
            api-1  b    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx…  in 29s            7           1  (owner unreachable)
            api-1  c    (2 bytes)                                          on restart        7           1  (owner unreachable)
            3 keys of 1 node, as seen by api-2"#]].assert_eq(&format_state_table(&gone, "api-2", true));
    }

    #[test]
    fn status_begins_with_how_things_are() {
        let traffic = TrafficBody { datagrams: 10, datagram_bytes: 1280, streams: 0, stream_bytes: 0 };
        let mut status = StatusBody {
            name: "api-1".to_owned(),
            cluster: "tidings".to_owned(),
            version: "0.1.0".to_owned(),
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
            blocked_streams: vec![BlockedStreamBody {
                address: ([127, 0, 0, 1], 9).into(),
                end: "refused".to_owned(),
            }],
            sent: traffic.clone(),
            received: traffic,
            dropped: BTreeMap::from([("cluster".to_owned(), 3), ("checksum".to_owned(), 0)]),
            warnings: vec![],
            ok: None,
            reasons: vec![],
            encrypted: true,
            unencrypted: vec!["api-2".to_owned()],
            notes: vec![],
            seeds: vec![],
            unanswered: vec![],
            loopback: None,
        };
        assert_eq!(format_status_table(&status, false).lines().next(), Some("all is well"));
        status.warnings.push("something is odd: mend it".to_owned());
        status.notes.push("something is worth a look".to_owned());
        status.api_socket = Some("unix:/run/t.sock".to_owned());
        status.unreachable = 1;
        status.silent = 1;
        expect![[r#"
            2 problems:
              ! something is odd: mend it
              ! 1 node unreachable: see which with `tidings members`
              - something is worth a look
              - without encryption: api-2: give the key file to all nodes
            node        api-1 in cluster tidings, encrypted
            members     4 live · 1 suspected · 1 unreachable · 0 departed
            gossip      127.0.0.1:8434
            api         127.0.0.1:8435 · unix:/run/t.sock
            disk        well
            version     0.1.0"#]]
        .assert_eq(&format_status_table(&status, false));
        let all = format_status_table(&status, true);
        let more = all.strip_prefix(&format_status_table(&status, false)).expect("it only says more");
        expect![[r#"

            generation  1
            converged   yes
            digest      0123456789abcdef
            rounds      7, by push-pull
            repairs     2
            writes      900 bytes an interval
            sent        10 datagrams, 1280 bytes in all · 0 streams, 0 bytes in all
            received    10 datagrams, 1280 bytes in all · 0 streams, 0 bytes in all
            blocked     127.0.0.1:9 (refused)
            dropped     3 cluster"#]]
        .assert_eq(more);
    }
}
