//! `tidings cassandra status`: the table of `nodetool status`, and what is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tidings::topics::WallClock;
use tidings_api::error::CliError;
use tidings_api::text::{format_count, format_truncated_list};
use tidings_api::time::format_timestamp;
use tidings_cassandra::{Member, Observer, Status, value};
use tidings_cli::output::{self, Column, OutputArgs, OutputFormat};
use tidings_daemon::cassandra::format_node_address;
use tidings_daemon::config::cassandra::CassandraConfig;
use tokio::time::{Instant, timeout_at};

use crate::cassandra::{connect, escaped_application_state};

/// Which cluster to ask, and how to print it.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    cluster: CassandraConfig,
    #[command(flatten)]
    print: OutputArgs,
}

/// How long nodes have to answer. One that does not, and of which no other one has news in that time, is down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// A cluster as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CassandraStatusReport {
    cluster: String,
    /// What is wrong, a sentence each.
    reasons: Vec<String>,
    notes: Vec<String>,
    nodes: Vec<CassandraNodeBody>,
}

/// A node as JSON. What it did not tell is null.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CassandraNodeBody {
    pub(super) address: SocketAddr,
    /// Null if that is not known yet.
    pub(super) up: Option<bool>,
    pub(super) status: String,
    pub(super) datacenter: Option<String>,
    pub(super) rack: Option<String>,
    /// The bytes of its data.
    load: Option<f64>,
    tokens: usize,
    host_id: Option<String>,
    release: Option<String>,
    schema: Option<String>,
    /// The address for clients, and whether it serves them.
    clients: Option<String>,
    serves_clients: bool,
    /// When it started. Null if it has been down since the other nodes started.
    started_at: Option<String>,
    /// The nodes that it has old news of.
    behind: Vec<ReplicaLagBody>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct ReplicaLagBody {
    on: SocketAddr,
    /// How many versions it lacks, about one a second. Null if it does not know that the node runs.
    versions: Option<u32>,
}

/// `tidings cassandra status`.
pub(super) async fn run(args: &StatusArgs) -> Result<(), CliError> {
    let report = survey_cluster(&args.cluster).await?;
    let body = serde_json::to_string(&report).expect("text and numbers are JSON");
    output::print_object(args.print.output, &body, |report| {
        Ok(format_table(&report, args.print.output == OutputFormat::Wide))
    })
}

/// Polls every node, and reports once all have answered or [`SURVEY_TIMEOUT`] has passed.
async fn survey_cluster(cluster: &CassandraConfig) -> Result<CassandraStatusReport, CliError> {
    let mut driver = connect(cluster).await?;
    driver.observer.start_survey();
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    while is_waiting_for_replies(&driver.observer) && timeout_at(deadline, driver.step()).await.is_ok() {}
    let now = driver.now();
    let members = driver.observer.members().iter();
    let nodes =
        members.map(|(node, member)| CassandraNodeBody::new(*node, member, now, SURVEY_TIMEOUT)).collect();
    Ok(CassandraStatusReport::new(cluster.name.clone(), nodes))
}

/// Whether a node that should be running has not answered yet.
fn is_waiting_for_replies(observer: &Observer) -> bool {
    let is_late =
        |member: &Member| member.status().is_running() && member.is_in_ring() && !member.has_answered();
    observer.members().values().any(is_late)
}

impl CassandraNodeBody {
    pub(super) fn new(address: SocketAddr, member: &Member, now: Duration, silence: Duration) -> Self {
        let seconds = u64::try_from(member.generation()).unwrap_or_default();
        let behind = member.replica_lags().iter();
        Self {
            address,
            up: member.is_up(now, silence),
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
            started_at: (seconds > 0).then(|| format_timestamp(WallClock(1_000 * seconds))),
            behind: behind.map(|one| ReplicaLagBody { on: one.on, versions: one.versions }).collect(),
        }
    }

    fn has_any_status(&self, statuses: &[Status]) -> bool {
        statuses.iter().any(|status| status.to_string() == self.status)
    }

    fn is_gone(&self) -> bool {
        self.has_any_status(&[Status::Left, Status::Removing, Status::Removed])
    }

    /// Whether it is in the table of `nodetool status`.
    fn is_in_ring(&self) -> bool {
        let has_left = self.has_any_status(&[Status::Shutdown, Status::Hibernating]) && self.tokens == 0;
        !self.is_gone() && !self.has_any_status(&[Status::Outside]) && !has_left
    }

    /// The two letters of `nodetool status`.
    fn nodetool_status_code(&self) -> String {
        let up = self.up.map_or('?', |is_up| if is_up { 'U' } else { 'D' });
        let place = match self.status.as_str() {
            "leaving" => 'L',
            "joining" => 'J',
            "moving" => 'M',
            _ => 'N',
        };
        format!("{up}{place}")
    }
}

impl CassandraStatusReport {
    fn new(cluster: String, mut nodes: Vec<CassandraNodeBody>) -> Self {
        // A node cannot be blamed for lacking the state of one that turned out to be down.
        let up: BTreeSet<_> =
            nodes.iter().filter(|node| node.up == Some(true)).map(|node| node.address).collect();
        for node in &mut nodes {
            node.behind.retain(|behind| up.contains(&behind.on));
        }
        let mut reasons = Vec::new();
        for node in nodes.iter().filter(|node| node.is_in_ring() && node.up != Some(true)) {
            let name = format_node_address(&node.address);
            reasons.push(if node.has_any_status(&[Status::Shutdown]) {
                format!("{name} was stopped or drained")
            } else if node.has_any_status(&[Status::Hibernating]) {
                format!("{name} is hibernating: it was started without joining, or is being replaced at the same address")
            } else if node.started_at.is_none() {
                format!("{name} does not answer, and has been down since the other nodes started")
            } else {
                format!(
                    "{name} does not answer, and no node has heard of it for {} seconds",
                    SURVEY_TIMEOUT.as_secs()
                )
            });
        }
        reasons.extend(nodes.iter().flat_map(CassandraNodeBody::describe_lag));
        reasons.extend(describe_schema_disagreement(&nodes));
        let gone = nodes.iter().filter(|node| node.is_gone());
        let gone: Vec<_> =
            gone.map(|node| format!("{} ({})", format_node_address(&node.address), node.status)).collect();
        let outside = nodes.iter().filter(|node| !node.is_gone() && !node.is_in_ring());
        let outside: Vec<_> = outside.map(|node| format_node_address(&node.address)).collect();
        let mut notes = Vec::new();
        if !gone.is_empty() {
            let what = "still in gossip, until the nodes forget them, after three days at most";
            notes.push(format!("{what}: {}", format_truncated_list(&gone, 5)));
        }
        if !outside.is_empty() {
            notes.push(format!("in gossip without tokens: {}", format_truncated_list(&outside, 5)));
        }
        Self { cluster, reasons, notes, nodes }
    }
}

impl CassandraNodeBody {
    /// On whom this node is behind, as a sentence.
    fn describe_lag(&self) -> Option<String> {
        let lacks = |one: &ReplicaLagBody| {
            let by = one.versions.map_or_else(|| "all".to_owned(), |versions| format!("{versions} versions"));
            format!("{} ({by})", format_node_address(&one.on))
        };
        let all: Vec<_> = self.behind.iter().map(lacks).collect();
        let is_behind = !all.is_empty() && self.up == Some(true);
        is_behind.then(|| {
            format!(
                "{} does not hear what other nodes hear: it lacks news of {}",
                format_node_address(&self.address),
                format_truncated_list(&all, 5)
            )
        })
    }
}

/// Which nodes have another version of the schema than most, as a sentence.
fn describe_schema_disagreement(nodes: &[CassandraNodeBody]) -> Option<String> {
    let mut all: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.is_in_ring() && node.up == Some(true)) {
        if let Some(schema) = &node.schema {
            all.entry(schema).or_default().push(format_node_address(&node.address));
        }
    }
    let most = all.iter().max_by_key(|(_, nodes)| nodes.len()).map(|(schema, _)| (*schema).to_owned())?;
    let others = all.iter().filter(|(schema, _)| **schema != most);
    let others: Vec<_> =
        others.map(|(schema, nodes)| format!("{schema} on {}", format_truncated_list(nodes, 5))).collect();
    let schemas = format_count(all.len(), "schema version");
    (!others.is_empty())
        .then(|| format!("{schemas}: most nodes have {most}, and there is {}", others.join(", ")))
}

/// The table of `nodetool status`, one for each datacentre, and below it what is wrong.
fn format_table(report: &CassandraStatusReport, wide: bool) -> String {
    let datacenter = |node: &CassandraNodeBody| node.datacenter.clone().unwrap_or_else(|| "?".to_owned());
    let in_ring = || report.nodes.iter().filter(|node| node.is_in_ring());
    let mut text = String::new();
    for name in in_ring().map(datacenter).collect::<BTreeSet<_>>() {
        let title = format!("Datacenter: {name}");
        let line = "=".repeat(title.chars().count());
        text.push_str(&format!("{title}\n{line}\nStatus=Up/Down\n|/ State=Normal/Leaving/Joining/Moving\n"));
        let rows = in_ring().filter(|node| datacenter(node) == name).map(|node| table_row(node, wide));
        text.push_str(&output::format_table(&table_columns(wide), rows));
        text.push_str("\n\n");
    }
    text.push_str(&output::format_health_summary(&report.reasons, &report.notes).join("\n"));
    text
}

fn table_columns(wide: bool) -> Vec<Column> {
    let mut all =
        ["--", "Address", "Load", "Tokens", "Owns", "Host ID", "Rack"].map(Column::LeftAligned).to_vec();
    if wide {
        all.extend(["Release", "Schema", "Clients", "Started"].map(Column::LeftAligned));
    }
    all
}

fn table_row(node: &CassandraNodeBody, wide: bool) -> Vec<String> {
    let or_unknown = |text: &Option<String>| text.clone().unwrap_or_else(|| "?".to_owned());
    let mut row = vec![
        node.nodetool_status_code(),
        format_node_address(&node.address),
        node.load.map_or_else(|| "?".to_owned(), format_size),
        node.tokens.to_string(),
        // That takes the replication of a keyspace, which is not gossiped.
        "?".to_owned(),
        or_unknown(&node.host_id),
        or_unknown(&node.rack),
    ];
    if wide {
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

/// A size as `nodetool` writes it.
fn format_size(bytes: f64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let unit = units.into_iter().find(|(_, power)| bytes >= 2_f64.powi(*power));
    let Some((name, power)) = unit else { return format!("{bytes:.0} bytes") };
    let number = format!("{:.2}", bytes / 2_f64.powi(power));
    format!("{} {name}", number.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_daemon::cassandra::mock::{self, MockNode};

    #[tokio::test]
    async fn a_node_that_answers_is_up() {
        let mock = MockNode::default().start();
        let report = survey_cluster(&mock.config()).await.expect("the node answers");
        let [node] = &report.nodes[..] else { panic!("{report:?}") };
        assert_eq!((node.address, node.up, node.tokens), (mock.address, Some(true), 1));
        assert_eq!((node.nodetool_status_code().as_str(), node.datacenter.as_deref()), ("UN", Some("south")));
        assert_eq!(report.reasons, Vec::<String>::new());
    }

    #[test]
    fn a_node_that_is_down_since_a_restart_of_the_ring_has_a_row() {
        let up = ([10, 0, 0, 1], 7000).into();
        let down = ([10, 0, 0, 2], 7000).into();
        let observer = mock::observer_with_states(vec![
            (up, mock::normal_state("a")),
            (down, mock::placeholder_state("b")),
        ]);
        let members = observer.members().iter();
        let mut nodes: Vec<_> = members
            .map(|(node, member)| CassandraNodeBody::new(*node, member, SURVEY_TIMEOUT, SURVEY_TIMEOUT))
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
              ! 10.0.0.2 does not answer, and has been down since the other nodes started"#]]
        .assert_eq(&format_table(&CassandraStatusReport::new("shop".to_owned(), nodes), false));
    }

    #[test]
    fn the_table_is_that_of_nodetool() {
        let body = |last: u8, up, status: &str| CassandraNodeBody {
            address: ([10, 0, 0, last], 7000).into(),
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
            body(1, Some(true), "normal"),
            body(2, Some(true), "joining"),
            body(3, Some(false), "normal"),
            body(4, Some(false), "shutdown"),
            body(5, Some(false), "left"),
            body(9, Some(true), "outside"),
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
              ! 10.0.0.3 does not answer, and no node has heard of it for 5 seconds
              ! 10.0.0.4 was stopped or drained
              ! 10.0.0.2 does not hear what other nodes hear: it lacks news of 10.0.0.1 (70 versions)
              ! 2 schema versions: most nodes have d03783d7-b468-3c1a-82f1-8e30b2eded8b, and there is 0ther on 10.0.0.2
              - still in gossip, until the nodes forget them, after three days at most: 10.0.0.5 (left)
              - in gossip without tokens: 10.0.0.9"#]].assert_eq(&format_table(&CassandraStatusReport::new("shop".to_owned(), nodes), false));
        assert_eq!([12.0, 1_024.0, 1_288_490_189.0].map(format_size), ["12 bytes", "1 KiB", "1.2 GiB"]);
    }
}
