//! `tidings cassandra status`: prints the table of `nodetool status`, followed by the cluster's problems.
//!
//! The command polls every node over gossip, so it can also report where the nodes disagree: outdated gossip
//! state and differing schema versions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tidings::topics::WallClock;
use tidings_api::error::CliError;
use tidings_api::text_format::{format_count, format_truncated_list};
use tidings_api::timestamps::format_timestamp;
use tidings_cassandra::{Member, Observer, Status, value};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_daemon::cassandra::format_node_address;
use tidings_daemon::config::cassandra::CassandraConfig;
use tokio::time::{Instant, timeout_at};

use crate::cassandra::{connect, escaped_application_state};

/// The arguments of `tidings cassandra status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    cluster: CassandraConfig,
    #[command(flatten)]
    output_args: OutputArgs,
}

/// How long to wait for the nodes to respond. A node counts as down if it does not respond in this time and
/// no other node reports a newer heartbeat for it.
const POLL_ALL_NODES_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of `tidings cassandra status`, which is also its JSON output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CassandraStatusReport {
    cluster: String,
    /// The cluster's problems, one sentence each.
    reasons: Vec<String>,
    notes: Vec<String>,
    nodes: Vec<CassandraNodeBody>,
}

/// The state of one Cassandra node in JSON output. Values that the node has not gossiped are null.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CassandraNodeBody {
    pub(super) address: SocketAddr,
    /// Whether the node is up, or null if that is not known yet.
    pub(super) up: Option<bool>,
    pub(super) status: String,
    pub(super) datacenter: Option<String>,
    pub(super) rack: Option<String>,
    /// The size of the node's data, in bytes.
    load: Option<f64>,
    tokens: usize,
    host_id: Option<String>,
    release: Option<String>,
    schema: Option<String>,
    /// The address at which the node accepts CQL clients, provided that `serves_clients` is true.
    clients: Option<String>,
    serves_clients: bool,
    /// The node's start time. Null if the node was already down when the other nodes started, and has not
    /// been up since.
    started_at: Option<String>,
    /// The peers for which this node holds outdated gossip state.
    behind: Vec<ReplicaLagBody>,
}

/// How far one node's copy of a peer's gossip state lags behind.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ReplicaLagBody {
    /// The peer whose state is outdated.
    on: SocketAddr,
    /// How many versions of the peer's state the lagging node is missing. A node produces about one version
    /// per second. Null if the lagging node does not know that the peer is running.
    versions: Option<u32>,
}

/// Runs `tidings cassandra status`.
pub(super) async fn run(args: &StatusArgs) -> Result<(), CliError> {
    let report = poll_all_nodes(&args.cluster).await?;
    let body = serde_json::to_string(&report).expect("text and numbers are JSON");
    output::print_object(args.output_args.output, &body, |report| {
        Ok(format_table(&report, args.output_args.output == OutputFormat::Wide))
    })
}

/// Polls every Cassandra node, and returns the status report once all have answered or
/// [`POLL_ALL_NODES_TIMEOUT`] has passed.
async fn poll_all_nodes(config: &CassandraConfig) -> Result<CassandraStatusReport, CliError> {
    let mut driver = connect(config).await?;
    driver.observer.start_survey();
    let deadline = Instant::now() + POLL_ALL_NODES_TIMEOUT;
    while is_waiting_for_replies(&driver.observer)
        && timeout_at(deadline, driver.handle_next_event()).await.is_ok()
    {}
    let now = driver.now();
    let members = driver.observer.members().iter();
    let nodes = members
        .map(|(node, member)| CassandraNodeBody::new(*node, member, now, POLL_ALL_NODES_TIMEOUT))
        .collect();
    Ok(CassandraStatusReport::new(config.name.clone(), nodes))
}

/// Returns whether a ring member that should be running has not responded yet.
fn is_waiting_for_replies(observer: &Observer) -> bool {
    let is_awaited =
        |member: &Member| member.status().is_running() && member.is_in_ring() && !member.has_answered();
    observer.members().values().any(is_awaited)
}

impl CassandraNodeBody {
    pub(super) fn new(
        address: SocketAddr,
        member: &Member,
        now: Duration,
        silence_timeout: Duration,
    ) -> Self {
        let start_seconds = u64::try_from(member.generation()).unwrap_or_default();
        let lags = member.replica_lags().iter();
        Self {
            address,
            up: member.is_up(now, silence_timeout),
            status: member.status().to_string(),
            datacenter: escaped_application_state(member, value::DC),
            rack: escaped_application_state(member, value::RACK),
            load: member.value(value::LOAD).and_then(|load| load.parse().ok()),
            tokens: member.token_count(),
            host_id: escaped_application_state(member, value::HOST_ID),
            release: escaped_application_state(member, value::RELEASE),
            schema: escaped_application_state(member, value::SCHEMA),
            clients: escaped_application_state(member, value::NATIVE_ADDRESS),
            serves_clients: member.value(value::RPC_READY).as_deref() == Some("true"),
            started_at: (start_seconds > 0).then(|| format_timestamp(WallClock(1_000 * start_seconds))),
            behind: lags.map(|lag| ReplicaLagBody { on: lag.on, versions: lag.versions }).collect(),
        }
    }

    fn has_any_status(&self, statuses: &[Status]) -> bool {
        statuses.iter().any(|status| status.to_string() == self.status)
    }

    fn has_left_ring(&self) -> bool {
        self.has_any_status(&[Status::Left, Status::Removing, Status::Removed])
    }

    /// Returns whether `nodetool status` would list this node.
    fn is_in_ring(&self) -> bool {
        let has_left = self.has_any_status(&[Status::Shutdown, Status::Hibernating]) && self.tokens == 0;
        !self.has_left_ring() && !self.has_any_status(&[Status::Outside]) && !has_left
    }

    /// Returns the two-letter code that `nodetool status` shows, for example `UN` for up and normal.
    fn nodetool_status_code(&self) -> String {
        let up_letter = match self.up {
            Some(true) => 'U',
            Some(false) => 'D',
            None => '?',
        };
        let state_letter = match self.status.as_str() {
            "leaving" => 'L',
            "joining" => 'J',
            "moving" => 'M',
            _ => 'N',
        };
        format!("{up_letter}{state_letter}")
    }
}

impl CassandraStatusReport {
    fn new(cluster_name: String, mut nodes: Vec<CassandraNodeBody>) -> Self {
        // A node cannot be blamed for lacking the state of one that turned out to be down.
        let up_addresses: BTreeSet<_> =
            nodes.iter().filter(|node| node.up == Some(true)).map(|node| node.address).collect();
        for node in &mut nodes {
            node.behind.retain(|lag| up_addresses.contains(&lag.on));
        }
        let mut reasons = Vec::new();
        for node in nodes.iter().filter(|node| node.is_in_ring() && node.up != Some(true)) {
            let name = format_node_address(&node.address);
            reasons.push(if node.has_any_status(&[Status::Shutdown]) {
                format!("{name} was stopped or drained")
            } else if node.has_any_status(&[Status::Hibernating]) {
                format!("{name} is hibernating: it was started without joining, or is being replaced at the same address")
            } else if node.started_at.is_none() {
                format!("{name} does not respond, and has been down since the other nodes started")
            } else {
                format!(
                    "{name} does not respond, and no other node has reported a newer heartbeat from it for \
                     {} seconds",
                    POLL_ALL_NODES_TIMEOUT.as_secs()
                )
            });
        }
        reasons.extend(nodes.iter().flat_map(CassandraNodeBody::describe_gossip_lag));
        reasons.extend(describe_schema_disagreement(&nodes));
        let gone_nodes = nodes.iter().filter(|node| node.has_left_ring());
        let gone_nodes: Vec<_> = gone_nodes
            .map(|node| format!("{} ({})", format_node_address(&node.address), node.status))
            .collect();
        let tokenless_nodes = nodes.iter().filter(|node| !node.has_left_ring() && !node.is_in_ring());
        let tokenless_nodes: Vec<_> =
            tokenless_nodes.map(|node| format_node_address(&node.address)).collect();
        let mut notes = Vec::new();
        if !gone_nodes.is_empty() {
            let explanation = "no longer in the ring, but kept in gossip for up to three days";
            notes.push(format!("{explanation}: {}", format_truncated_list(&gone_nodes, 5)));
        }
        if !tokenless_nodes.is_empty() {
            notes.push(format!(
                "in gossip but not in the ring, because they own no tokens: {}",
                format_truncated_list(&tokenless_nodes, 5)
            ));
        }
        Self { cluster: cluster_name, reasons, notes, nodes }
    }
}

impl CassandraNodeBody {
    /// Returns a sentence that lists the peers for which this node has outdated state. Returns `None` if
    /// there are none, or if this node is not up.
    fn describe_gossip_lag(&self) -> Option<String> {
        let format_lag = |lag: &ReplicaLagBody| {
            let missing = lag.versions.map_or_else(
                || "not known to be running".to_owned(),
                |versions| format!("{versions} versions behind"),
            );
            format!("{} ({missing})", format_node_address(&lag.on))
        };
        let lags: Vec<_> = self.behind.iter().map(format_lag).collect();
        let is_behind = !lags.is_empty() && self.up == Some(true);
        is_behind.then(|| {
            format!(
                "{} has outdated gossip state for {}",
                format_node_address(&self.address),
                format_truncated_list(&lags, 5)
            )
        })
    }
}

/// Returns a sentence that lists the nodes whose schema version differs from the most common one. Returns
/// `None` if all ring members that are up agree.
fn describe_schema_disagreement(nodes: &[CassandraNodeBody]) -> Option<String> {
    let mut nodes_by_schema: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.is_in_ring() && node.up == Some(true)) {
        if let Some(schema) = &node.schema {
            nodes_by_schema.entry(schema).or_default().push(format_node_address(&node.address));
        }
    }
    let majority_schema = nodes_by_schema
        .iter()
        .max_by_key(|(_, nodes)| nodes.len())
        .map(|(schema, _)| (*schema).to_owned())?;
    let minority_schemas = nodes_by_schema.iter().filter(|(schema, _)| **schema != majority_schema);
    let minority_schemas: Vec<_> = minority_schemas
        .map(|(schema, nodes)| format!("{schema} on {}", format_truncated_list(nodes, 5)))
        .collect();
    let version_count = format_count(nodes_by_schema.len(), "schema version");
    (!minority_schemas.is_empty()).then(|| {
        format!(
            "the nodes disagree on the schema ({version_count}): most have {majority_schema}, but there is \
             also {}",
            minority_schemas.join(", ")
        )
    })
}

/// Formats one `nodetool status` table for each datacentre, followed by the problems and notes.
fn format_table(report: &CassandraStatusReport, is_wide: bool) -> String {
    let datacenter_name =
        |node: &CassandraNodeBody| node.datacenter.clone().unwrap_or_else(|| "?".to_owned());
    let ring_nodes = || report.nodes.iter().filter(|node| node.is_in_ring());
    let mut text = String::new();
    for name in ring_nodes().map(datacenter_name).collect::<BTreeSet<_>>() {
        let title = format!("Datacenter: {name}");
        let underline = "=".repeat(title.chars().count());
        text.push_str(&format!(
            "{title}\n{underline}\nStatus=Up/Down\n|/ State=Normal/Leaving/Joining/Moving\n"
        ));
        let rows =
            ring_nodes().filter(|node| datacenter_name(node) == name).map(|node| table_row(node, is_wide));
        text.push_str(&output::format_table(&table_columns(is_wide), rows));
        text.push_str("\n\n");
    }
    text.push_str(&output::format_health_summary(&report.reasons, &report.notes).join("\n"));
    text
}

fn table_columns(is_wide: bool) -> Vec<Column> {
    let mut columns =
        ["--", "Address", "Load", "Tokens", "Owns", "Host ID", "Rack"].map(Column::LeftAligned).to_vec();
    if is_wide {
        columns.extend(["Release", "Schema", "Clients", "Started"].map(Column::LeftAligned));
    }
    columns
}

fn table_row(node: &CassandraNodeBody, is_wide: bool) -> Vec<String> {
    let or_unknown = |text: &Option<String>| text.clone().unwrap_or_else(|| "?".to_owned());
    let mut row = vec![
        node.nodetool_status_code(),
        format_node_address(&node.address),
        node.load.map_or_else(|| "?".to_owned(), format_size),
        node.tokens.to_string(),
        // Computing ownership requires a keyspace's replication settings, which are not gossiped.
        "?".to_owned(),
        or_unknown(&node.host_id),
        or_unknown(&node.rack),
    ];
    if is_wide {
        let clients = if node.serves_clients { or_unknown(&node.clients) } else { "-".to_owned() };
        row.extend([
            or_unknown(&node.release),
            or_unknown(&node.schema),
            clients,
            or_unknown(&node.started_at),
        ]);
    }
    row
}

/// Formats a size the way `nodetool` does, for example `119.52 KiB`.
fn format_size(bytes: f64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let unit = units.into_iter().find(|(_, exponent)| bytes >= 2_f64.powi(*exponent));
    let Some((name, exponent)) = unit else { return format!("{bytes:.0} bytes") };
    let number = format!("{:.2}", bytes / 2_f64.powi(exponent));
    format!("{} {name}", number.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_daemon::cassandra::mock_node::{self, MockNodeConfig};

    #[tokio::test]
    async fn reports_a_responding_node_as_up() {
        let mock = MockNodeConfig::default().start();
        let report = poll_all_nodes(&mock.observer_config()).await.expect("the node answers");
        let [node] = &report.nodes[..] else { panic!("{report:?}") };
        assert_eq!((node.address, node.up, node.tokens), (mock.address, Some(true), 1));
        assert_eq!((node.nodetool_status_code().as_str(), node.datacenter.as_deref()), ("UN", Some("south")));
        assert_eq!(report.reasons, Vec::<String>::new());
    }

    #[test]
    fn lists_a_node_down_since_the_ring_restart() {
        let up_address = ([10, 0, 0, 1], 7000).into();
        let down_address = ([10, 0, 0, 2], 7000).into();
        let observer = mock_node::observer_with_states(vec![
            (up_address, mock_node::running_node_state("a")),
            (down_address, mock_node::placeholder_peer_state("b")),
        ]);
        let members = observer.members().iter();
        let mut nodes: Vec<_> = members
            .map(|(node, member)| {
                CassandraNodeBody::new(*node, member, POLL_ALL_NODES_TIMEOUT, POLL_ALL_NODES_TIMEOUT)
            })
            .collect();
        nodes[0].up = Some(true);
        expect![[r#"
            Datacenter: ?
            =============
            Status=Up/Down
            |/ State=Normal/Leaving/Joining/Moving
            --  Address   Load  Tokens  Owns  Host ID  Rack
            DN  10.0.0.2  ?     1       ?     ?        ?

            Datacenter: south
            =================
            Status=Up/Down
            |/ State=Normal/Leaving/Joining/Moving
            --  Address   Load  Tokens  Owns  Host ID  Rack
            UN  10.0.0.1  ?     1       ?     ?        r1

            1 problem:
              ! 10.0.0.2 does not respond, and has been down since the other nodes started"#]]
        .assert_eq(&format_table(&CassandraStatusReport::new("shop".to_owned(), nodes), false));
    }

    #[test]
    fn table_matches_the_nodetool_status_format() {
        let node_body = |last_octet: u8, up, status: &str| CassandraNodeBody {
            address: ([10, 0, 0, last_octet], 7000).into(),
            up,
            status: status.to_owned(),
            datacenter: Some("south".to_owned()),
            rack: Some("r1".to_owned()),
            load: Some(122_390.0),
            tokens: 16,
            host_id: Some("12b6612c-b32b-428d-b724-844cd04ca685".to_owned()),
            release: Some("5.0.8".to_owned()),
            schema: Some("d03783d7-b468-3c1a-82f1-8e30b2eded8b".to_owned()),
            clients: None,
            serves_clients: false,
            started_at: Some("2026-11-23T08:30:57.000Z".to_owned()),
            behind: Vec::new(),
        };
        let mut nodes = vec![
            node_body(1, Some(true), "normal"),
            node_body(2, Some(true), "joining"),
            node_body(3, Some(false), "normal"),
            node_body(4, Some(false), "shutdown"),
            node_body(5, Some(false), "left"),
            node_body(9, Some(true), "outside"),
        ];
        nodes[1].schema = Some("0ther".to_owned());
        nodes[1].behind = vec![ReplicaLagBody { on: nodes[0].address, versions: Some(70) }];
        nodes[1].load = None;
        nodes[0].behind = vec![ReplicaLagBody { on: nodes[2].address, versions: None }];
        expect![[r#"
            Datacenter: south
            =================
            Status=Up/Down
            |/ State=Normal/Leaving/Joining/Moving
            --  Address   Load        Tokens  Owns  Host ID                               Rack
            UN  10.0.0.1  119.52 KiB  16      ?     12b6612c-b32b-428d-b724-844cd04ca685  r1
            UJ  10.0.0.2  ?           16      ?     12b6612c-b32b-428d-b724-844cd04ca685  r1
            DN  10.0.0.3  119.52 KiB  16      ?     12b6612c-b32b-428d-b724-844cd04ca685  r1
            DN  10.0.0.4  119.52 KiB  16      ?     12b6612c-b32b-428d-b724-844cd04ca685  r1

            4 problems:
              ! 10.0.0.3 does not respond, and no other node has reported a newer heartbeat from it for 5 seconds
              ! 10.0.0.4 was stopped or drained
              ! 10.0.0.2 has outdated gossip state for 10.0.0.1 (70 versions behind)
              ! the nodes disagree on the schema (2 schema versions): most have d03783d7-b468-3c1a-82f1-8e30b2eded8b, but there is also 0ther on 10.0.0.2
              - no longer in the ring, but kept in gossip for up to three days: 10.0.0.5 (left)
              - in gossip but not in the ring, because they own no tokens: 10.0.0.9"#]].assert_eq(&format_table(&CassandraStatusReport::new("shop".to_owned(), nodes), false));
        assert_eq!([12.0, 1_024.0, 1_288_490_189.0].map(format_size), ["12 bytes", "1 KiB", "1.2 GiB"]);
    }
}
