//! `tidings cassandra status`: the table of `nodetool status`, and what is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tidings::WallClock;
use tidings_api::failure::Failure;
use tidings_api::text::{count, some};
use tidings_api::time::time_of;
use tidings_cassandra::{Member, Observer, Status, value};
use tidings_cli::output::{self, Column, Format, Print};
use tidings_daemon::cassandra::name_of;
use tidings_daemon::config::cassandra::Cluster;
use tokio::time::{Instant, timeout_at};

use crate::cassandra::{connect, told};

/// Which cluster to ask, and how to print it.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(flatten)]
    print: Print,
}

/// How long nodes have to answer. One that does not, and of which no other one has news in that time, is down.
const PATIENCE: Duration = Duration::from_secs(5);

/// A cluster as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    cluster: String,
    /// What is wrong, a sentence each.
    reasons: Vec<String>,
    notes: Vec<String>,
    nodes: Vec<NodeBody>,
}

/// A node as JSON. What it did not tell is null.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NodeBody {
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
    behind: Vec<BehindBody>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct BehindBody {
    on: SocketAddr,
    /// How many versions it lacks, about one a second. Null if it does not know that the node runs.
    versions: Option<u32>,
}

/// `tidings cassandra status`.
pub(super) async fn run(args: &StatusArgs) -> Result<(), Failure> {
    let report = survey(&args.cluster).await?;
    let body = serde_json::to_string(&report).expect("text and numbers are JSON");
    output::one(args.print.output, &body, |report| Ok(table(&report, args.print.output == Format::Wide)))
}

/// Polls every node, and reports once all have answered or [`PATIENCE`] has passed.
async fn survey(cluster: &Cluster) -> Result<Report, Failure> {
    let mut driver = connect(cluster).await?;
    driver.observer.survey();
    let deadline = Instant::now() + PATIENCE;
    while is_waiting_for_replies(&driver.observer) && timeout_at(deadline, driver.step()).await.is_ok() {}
    let now = driver.now();
    let members = driver.observer.members().iter();
    let nodes = members.map(|(node, member)| NodeBody::new(*node, member, now, PATIENCE)).collect();
    Ok(Report::new(cluster.name.clone(), nodes))
}

/// Whether a node that should be running has not answered yet.
fn is_waiting_for_replies(observer: &Observer) -> bool {
    let is_late =
        |member: &Member| member.status().is_running() && member.is_in_ring() && !member.has_answered();
    observer.members().values().any(is_late)
}

impl NodeBody {
    pub(super) fn new(address: SocketAddr, member: &Member, now: Duration, silence: Duration) -> Self {
        let seconds = u64::try_from(member.generation()).unwrap_or_default();
        let behind = member.behind().iter();
        Self {
            address,
            up: member.is_up(now, silence),
            status: member.status().to_string(),
            datacenter: told(member, value::DC),
            rack: told(member, value::RACK),
            load: member.value(value::LOAD).and_then(|load| load.parse().ok()),
            tokens: member.tokens(),
            host_id: told(member, value::HOST_ID),
            release: told(member, value::RELEASE),
            schema: told(member, value::SCHEMA),
            clients: told(member, value::NATIVE_ADDRESS),
            serves_clients: member.value(value::RPC_READY).as_deref() == Some("true"),
            started_at: (seconds > 0).then(|| time_of(WallClock(1_000 * seconds))),
            behind: behind.map(|one| BehindBody { on: one.on, versions: one.versions }).collect(),
        }
    }

    fn is(&self, statuses: &[Status]) -> bool {
        statuses.iter().any(|status| status.to_string() == self.status)
    }

    fn is_gone(&self) -> bool {
        self.is(&[Status::Left, Status::Removing, Status::Removed])
    }

    /// Whether it is in the table of `nodetool status`.
    fn is_in_ring(&self) -> bool {
        let has_left = self.is(&[Status::Shutdown, Status::Hibernating]) && self.tokens == 0;
        !self.is_gone() && !self.is(&[Status::Outside]) && !has_left
    }

    /// The two letters of `nodetool status`.
    fn letters(&self) -> String {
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

impl Report {
    fn new(cluster: String, mut nodes: Vec<NodeBody>) -> Self {
        // A node cannot be blamed for lacking the state of one that turned out to be down.
        let up: BTreeSet<_> =
            nodes.iter().filter(|node| node.up == Some(true)).map(|node| node.address).collect();
        for node in &mut nodes {
            node.behind.retain(|behind| up.contains(&behind.on));
        }
        let mut reasons = Vec::new();
        for node in nodes.iter().filter(|node| node.is_in_ring() && node.up != Some(true)) {
            let name = name_of(&node.address);
            reasons.push(if node.is(&[Status::Shutdown]) {
                format!("{name} was stopped or drained")
            } else if node.is(&[Status::Hibernating]) {
                format!("{name} is hibernating: it was started without joining, or is being replaced at the same address")
            } else if node.started_at.is_none() {
                format!("{name} does not answer, and has been down since the other nodes started")
            } else {
                format!(
                    "{name} does not answer, and no node has heard of it for {} seconds",
                    PATIENCE.as_secs()
                )
            });
        }
        reasons.extend(nodes.iter().flat_map(NodeBody::disagreements));
        reasons.extend(schemas(&nodes));
        let gone = nodes.iter().filter(|node| node.is_gone());
        let gone: Vec<_> = gone.map(|node| format!("{} ({})", name_of(&node.address), node.status)).collect();
        let outside = nodes.iter().filter(|node| !node.is_gone() && !node.is_in_ring());
        let outside: Vec<_> = outside.map(|node| name_of(&node.address)).collect();
        let mut notes = Vec::new();
        if !gone.is_empty() {
            let what = "still in gossip, until the nodes forget them, after three days at most";
            notes.push(format!("{what}: {}", some(&gone, 5)));
        }
        if !outside.is_empty() {
            notes.push(format!("in gossip without tokens: {}", some(&outside, 5)));
        }
        Self { cluster, reasons, notes, nodes }
    }
}

impl NodeBody {
    /// On whom this node is behind, as a sentence.
    fn disagreements(&self) -> Option<String> {
        let lacks = |one: &BehindBody| {
            let by = one.versions.map_or_else(|| "all".to_owned(), |versions| format!("{versions} versions"));
            format!("{} ({by})", name_of(&one.on))
        };
        let all: Vec<_> = self.behind.iter().map(lacks).collect();
        let is_behind = !all.is_empty() && self.up == Some(true);
        is_behind.then(|| {
            format!(
                "{} does not hear what other nodes hear: it lacks news of {}",
                name_of(&self.address),
                some(&all, 5)
            )
        })
    }
}

/// Which nodes have another version of the schema than most, as a sentence.
fn schemas(nodes: &[NodeBody]) -> Option<String> {
    let mut all: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.is_in_ring() && node.up == Some(true)) {
        if let Some(schema) = &node.schema {
            all.entry(schema).or_default().push(name_of(&node.address));
        }
    }
    let most = all.iter().max_by_key(|(_, nodes)| nodes.len()).map(|(schema, _)| (*schema).to_owned())?;
    let others = all.iter().filter(|(schema, _)| **schema != most);
    let others: Vec<_> = others.map(|(schema, nodes)| format!("{schema} on {}", some(nodes, 5))).collect();
    let schemas = count(all.len(), "schema version");
    (!others.is_empty())
        .then(|| format!("{schemas}: most nodes have {most}, and there is {}", others.join(", ")))
}

/// The table of `nodetool status`, one for each datacentre, and below it what is wrong.
fn table(report: &Report, wide: bool) -> String {
    let datacenter = |node: &NodeBody| node.datacenter.clone().unwrap_or_else(|| "?".to_owned());
    let in_ring = || report.nodes.iter().filter(|node| node.is_in_ring());
    let mut text = String::new();
    for name in in_ring().map(datacenter).collect::<BTreeSet<_>>() {
        let title = format!("Datacenter: {name}");
        let line = "=".repeat(title.chars().count());
        text.push_str(&format!("{title}\n{line}\nStatus=Up/Down\n|/ State=Normal/Leaving/Joining/Moving\n"));
        let rows = in_ring().filter(|node| datacenter(node) == name).map(|node| row(node, wide));
        text.push_str(&output::table(&columns(wide), rows));
        text.push_str("\n\n");
    }
    text.push_str(&output::verdict(&report.reasons, &report.notes).join("\n"));
    text
}

fn columns(wide: bool) -> Vec<Column> {
    let mut all = ["--", "Address", "Load", "Tokens", "Owns", "Host ID", "Rack"].map(Column::Left).to_vec();
    if wide {
        all.extend(["Release", "Schema", "Clients", "Started"].map(Column::Left));
    }
    all
}

fn row(node: &NodeBody, wide: bool) -> Vec<String> {
    let or_unknown = |text: &Option<String>| text.clone().unwrap_or_else(|| "?".to_owned());
    let mut row = vec![
        node.letters(),
        name_of(&node.address),
        node.load.map_or_else(|| "?".to_owned(), size),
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
fn size(bytes: f64) -> String {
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
        let report = survey(&mock.cluster()).await.expect("the node answers");
        let [node] = &report.nodes[..] else { panic!("{report:?}") };
        assert_eq!((node.address, node.up, node.tokens), (mock.address, Some(true), 1));
        assert_eq!((node.letters().as_str(), node.datacenter.as_deref()), ("UN", Some("south")));
        assert_eq!(report.reasons, Vec::<String>::new());
    }

    #[test]
    fn a_node_that_is_down_since_a_restart_of_the_ring_has_a_row() {
        let up = ([10, 0, 0, 1], 7000).into();
        let down = ([10, 0, 0, 2], 7000).into();
        let observer =
            mock::observer(vec![(up, mock::normal_state("a")), (down, mock::placeholder_state("b"))]);
        let members = observer.members().iter();
        let mut nodes: Vec<_> =
            members.map(|(node, member)| NodeBody::new(*node, member, PATIENCE, PATIENCE)).collect();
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
        .assert_eq(&table(&Report::new("shop".to_owned(), nodes), false));
    }

    #[test]
    fn the_table_is_that_of_nodetool() {
        let body = |last: u8, up, status: &str| NodeBody {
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
        nodes[1].behind = vec![BehindBody { on: nodes[0].address, versions: Some(70) }];
        nodes[1].load = None;
        nodes[0].behind = vec![BehindBody { on: nodes[2].address, versions: None }];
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
              - in gossip without tokens: 10.0.0.9"#]].assert_eq(&table(&Report::new("shop".to_owned(), nodes), false));
        assert_eq!([12.0, 1_024.0, 1_288_490_189.0].map(size), ["12 bytes", "1 KiB", "1.2 GiB"]);
    }
}
