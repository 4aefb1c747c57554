//! The commands about services: `service`, `services`, `pick` and `route`.

use std::io::{self, Write as _};
use std::thread::sleep;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Map, Value, json};
use tidings::{By, Label};
use tidings_api::body::{InstanceBody, InstanceName, PlaceBody};
use tidings_api::check::{CheckBody, InstanceWithCheck};
use tidings_api::failure::{Exit, Failure};
use tidings_api::instance::port_in;
use tidings_api::text::{count, nearest, some, span, visible};
use tidings_api::time::ago;

use crate::client::{Client, To, escape};
use crate::commands::{PATIENCE, client};
use crate::drain::{self, DrainArgs};
use crate::output::{self, Column, Format};
use crate::watch;

/// What to do with a service of the agent's node.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the instances of services, on all nodes: the same as `tidings services`
    List(ServicesArgs),
    /// Register an instance, or replace the one with the same ID
    Register(RegisterArgs),
    /// Send a heartbeat for instances with the check ttl:…
    Renew {
        #[command(flatten)]
        which: Which,
    },
    /// Deregister all instances of a service at the agent's node, or the one with --id
    Deregister {
        #[command(flatten)]
        which: Which,
    },
    /// Take instances out of service, and wait until all nodes know it: before you stop or restart them
    Drain(DrainArgs),
    /// Begin or end maintenance: instances in maintenance are not live
    Maintenance {
        #[command(flatten)]
        which: Which,
        /// on: out of service; off: back in service
        state: Switch,
    },
    /// Report the load of an instance: `tidings pick` prefers less busy ones
    Load {
        #[command(flatten)]
        which: Which,
        /// How many requests it is handling
        requests: u32,
    },
}

#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service: 1 to 63 of a-z, 0-9 and -
    #[arg(value_parser = label)]
    name: String,
    /// The address of the instance, as 10.0.0.7:8080, or :8080 for the address of the node
    #[arg(long, value_name = "[HOST]:PORT")]
    address: String,
    /// An ID that is unique on this node; by default the port
    #[arg(long, value_parser = label)]
    id: Option<String>,
    /// A tag. May be given several times
    #[arg(long, value_name = "KEY=VALUE")]
    tag: Vec<String>,
    /// Its share of the load, in proportion to the weights of the others: 1 to 65535
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    weight: Option<u16>,
    /// Its failure domain; by default the zone of the node
    #[arg(long)]
    zone: Option<String>,
    /// The health check: http://:PORT/PATH, tcp://:PORT, or ttl:15s for heartbeats by `renew`. Only the agent's
    /// configuration file can have a command, as check = "cmd:COMMAND"
    #[arg(long)]
    check: Option<String>,
    /// The time between two checks; 5s by default
    #[arg(long, value_name = "DURATION", requires = "check")]
    every: Option<String>,
    /// The time limit of a check; by default 2s, or --every if that is shorter
    #[arg(long, value_name = "DURATION", requires = "check")]
    timeout: Option<String>,
    /// Deregister the instance after it has failed for this long, as 10m; never by default
    #[arg(long, value_name = "DURATION", requires = "check")]
    remove_after: Option<String>,
    #[command(flatten)]
    to: To,
}

/// Which instances of the agent's node.
#[derive(Debug, Args)]
pub struct Which {
    /// The service
    #[arg(value_parser = label)]
    pub(crate) name: String,
    /// Only the instance with this ID
    #[arg(long, value_parser = label)]
    id: Option<String>,
    #[command(flatten)]
    pub(crate) to: To,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    /// Out of service
    On,
    /// In service
    Off,
}

#[derive(Debug, Args)]
pub struct ServicesArgs {
    /// Only this service
    #[arg(value_parser = label)]
    name: Option<String>,
    /// Only instances that can serve now: passing, on a live node. If there are none, those whose nodes do not answer
    #[arg(long)]
    live: bool,
    /// Only instances with this tag. May be given several times
    #[arg(long, value_name = "KEY=VALUE")]
    tag: Vec<String>,
    /// Also ask the nodes of the instances for their last checks
    #[arg(long, requires = "name", conflicts_with = "watch")]
    checks: bool,
    /// Print the list again whenever it changes, until interrupted
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    to: To,
}

/// How long one request waits for a change.
const WAIT: Duration = Duration::from_secs(60);

/// `tidings service …`.
pub fn service(command: &ServiceCommand) -> Result<(), Failure> {
    match command {
        ServiceCommand::List(args) => services(args),
        ServiceCommand::Register(args) => register(args),
        ServiceCommand::Renew { which } => each(which, |client, path, format| {
            let body = client.put(path, b"", None)?;
            output::one(format, &body, |instance: InstanceBody| Ok(line(&instance)))
        }),
        ServiceCommand::Deregister { which } => each(which, |client, path, format| {
            let body = client.delete(path, None)?;
            output::one(format, &body, |gone: InstanceName| Ok(format!("deregistered {gone}")))
        }),
        ServiceCommand::Drain(args) => drain::run(args),
        ServiceCommand::Maintenance { which, state } => {
            let state = if *state == Switch::On { "on" } else { "off" };
            each(which, |client, path, format| {
                let body = client.put(&format!("{path}/maintenance"), state.as_bytes(), None)?;
                output::one(format, &body, |instance: InstanceBody| Ok(line(&instance)))
            })
        }
        ServiceCommand::Load { which, requests } => {
            let (client, ids) = own(which)?;
            let [id] = ids.as_slice() else {
                let fact =
                    format!("{} has {} here: {}", which.name, count(ids.len(), "instance"), ids.join(", "));
                return Err(Failure::new(Exit::Usage, fact, "say which one with --id"));
            };
            let body = client.put(
                &format!("{}/load", path_of(&which.name, id)),
                requests.to_string().as_bytes(),
                None,
            )?;
            output::one(which.to.print.output, &body, |name: InstanceName| {
                Ok(format!("{name} handles {}", count(*requests as usize, "request")))
            })
        }
    }
}

fn register(args: &RegisterArgs) -> Result<(), Failure> {
    let port = port_in(&args.address).map_err(|wrong| Failure::new(Exit::Usage, wrong.fact, wrong.fix))?;
    let id = args.id.clone().unwrap_or_else(|| port.to_string());
    let mut body = Map::new();
    let mut put = |name: &str, value: Value| body.insert(name.to_owned(), value);
    put("address", json!(args.address));
    put("tags", json!(args.tag));
    for (name, value) in [
        ("weight", json!(args.weight)),
        ("zone", json!(args.zone)),
        ("check", json!(args.check)),
        ("every", json!(args.every)),
        ("timeout", json!(args.timeout)),
        ("remove_after", json!(args.remove_after)),
    ] {
        if !value.is_null() {
            put(name, value);
        }
    }
    let body = Value::Object(body).to_string();
    let answer = client(&args.to)?.put(&path_of(&args.name, &id), body.as_bytes(), None)?;
    output::one(args.to.print.output, &answer, |instance: InstanceBody| {
        if let Some(warning) = &instance.warning {
            // With stderr closed there is nobody to warn.
            let _ = writeln!(io::stderr(), "warning: {}", visible(warning));
        }
        Ok(line(&instance))
    })
}

/// Calls `act` for each instance that `which` names.
fn each(which: &Which, act: impl Fn(&Client, &str, Format) -> Result<(), Failure>) -> Result<(), Failure> {
    let (client, ids) = own(which)?;
    ids.iter().try_for_each(|id| act(&client, &path_of(&which.name, id), which.to.print.output))
}

/// The IDs of the instances of the agent's node that `which` names: the one that it gives, or else all of the service.
pub(crate) fn own(which: &Which) -> Result<(Client, Vec<String>), Failure> {
    let client = client(&which.to)?;
    if let Some(id) = &which.id {
        return Ok((client, vec![id.clone()]));
    }
    let body = client.get(&format!("/v1/services/{}?node=@self", escape(&which.name)))?;
    let all: Vec<InstanceBody> = output::understand(&body)?;
    if all.is_empty() {
        return Err(not_here(&which.name, &client)?);
    }
    Ok((client, all.into_iter().map(|instance| instance.id).collect()))
}

/// Says on which machine the command works, if another node has registered the service.
fn not_here(name: &str, client: &Client) -> Result<Failure, Failure> {
    let all: Vec<InstanceBody> = output::understand(&client.get(&format!("/v1/services/{}", escape(name)))?)?;
    let mut nodes: Vec<_> = all.iter().map(|one| one.node.as_str()).collect();
    nodes.dedup();
    if nodes.is_empty() {
        return Ok(Failure::new(
            Exit::Refused,
            none_of(name, client)?,
            "see what there is with `tidings services`",
        ));
    }
    let fact = format!("{name} is not registered at this agent's node");
    Ok(Failure::new(Exit::Refused, fact, format!("run this command on the machine of {}", some(&nodes, 3))))
}

pub(crate) fn path_of(name: &str, id: &str) -> String {
    format!("/v1/services/{}/{}", escape(name), escape(id))
}

/// The part of a query that asks for instances with `tags`.
fn asked(tags: &[String]) -> String {
    tags.iter().map(|tag| format!("&tag={}", escape(tag))).collect()
}

/// `tidings services`.
pub fn services(args: &ServicesArgs) -> Result<(), Failure> {
    let name = args.name.as_deref().map_or_else(String::new, |name| format!("/{}", escape(name)));
    let path = format!("/v1/services{name}?live={}{}", args.live, asked(&args.tag));
    let format = args.to.print.output;
    let client = client(&args.to)?;
    if !args.watch {
        let path = if args.checks { format!("{path}&checks=true") } else { path };
        return output::list(format, &client.get(&path)?, |all: Vec<InstanceWithCheck>| match &args.name {
            Some(name) if all.is_empty() => none_of(name, &client),
            _ => Ok(table(&all)),
        });
    }
    let client = client.with_patience(WAIT + PATIENCE);
    let path = format!("{path}&wait={}s", WAIT.as_secs());
    let mut tag = None;
    let mut tries = 0;
    loop {
        let (body, new) = match client.get_if_changed(&path, tag.as_deref()) {
            Ok(answer) => {
                tries = 0;
                let Some(answer) = answer else { continue };
                answer
            }
            // The agent may be about to start again.
            Err(_) if tag.is_some() && tries < watch::TRIES => {
                tries += 1;
                sleep(watch::PAUSE);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if format.is_for_people() {
            let all: Vec<InstanceWithCheck> = output::understand(&body)?;
            let gap = if tag.is_some() { "\n" } else { "" };
            output::line(&format!("{gap}{}", table(&all)))?;
        } else {
            output::line(&body)?;
        }
        tag = Some(new);
    }
}

/// What to say if no instance of the service `name` was found: no node has it, or all instances were left out.
fn none_of(name: &str, client: &Client) -> Result<String, Failure> {
    let all: Vec<InstanceBody> = output::understand(&client.get("/v1/services")?)?;
    if all.iter().any(|one| one.service == name) {
        return Ok(format!("no instance of {name} fits: `tidings services {name}` lists all"));
    }
    Ok(match nearest(name, all.iter().map(|one| one.service.as_str())) {
        Some(meant) => format!("no service {name} is registered: did you mean {meant}?"),
        None => format!("no service {name} is registered"),
    })
}

/// `tidings pick`.
pub fn pick(service: &str, by: By, tags: &[String], zone: Option<&str>, to: &To) -> Result<(), Failure> {
    let zone = zone.map_or_else(String::new, |zone| format!("&zone={}", escape(zone)));
    let path = format!("/v1/services/{}/pick?by={by}{}{zone}", escape(service), asked(tags));
    let body = client(to)?.get(&path)?;
    output::one(to.print.output, &body, |instance: InstanceBody| {
        if let Some(reason) = instance.reason.as_ref().filter(|_| instance.doubtful) {
            let InstanceBody { service, id, node, .. } = &instance;
            // With stderr closed there is nobody to warn.
            let _ = writeln!(
                io::stderr(),
                "warning: no instance of {service} is live, and {id} of {node} may not answer: {}",
                visible(reason)
            );
        }
        Ok(address(&instance))
    })
}

/// `tidings route`.
pub fn route(key: &str, owners: u16, service: Option<&str>, to: &To) -> Result<(), Failure> {
    let service = service.map_or_else(String::new, |service| format!("&service={}", escape(service)));
    let body = client(to)?.get(&format!("/v1/route/{}?n={owners}{service}", escape(key)))?;
    output::list(to.print.output, &body, |places: Vec<PlaceBody>| {
        let columns = [Column::Left("NODE"), Column::Left("ID"), Column::Left("ADDRESS")];
        let row = |place: &PlaceBody| {
            vec![
                place.name.clone(),
                place.id.clone().unwrap_or_else(|| "-".to_owned()),
                place.address.to_string(),
            ]
        };
        Ok(output::table(&columns, places.iter().map(row)))
    })
}

fn address(instance: &InstanceBody) -> String {
    std::net::SocketAddr::new(instance.address, instance.port).to_string()
}

fn line(instance: &InstanceBody) -> String {
    let InstanceBody { service, id, node, health, check, every, error, checked, .. } = instance;
    let error = error.as_ref().map_or_else(String::new, |error| format!(": {}", visible(error)));
    let every = every.as_ref().map_or_else(String::new, |every| format!(" every {every}"));
    let check = match check {
        Some(check) => format!("its check is {}{every}", visible(check)),
        None if *checked == Some(true) => "its checks came by Consul's API".to_owned(),
        // Nobody would notice that it can't serve.
        None if health == "passing" => {
            "it has no check, so it counts as passing until you add one with --check".to_owned()
        }
        None => "it has no check".to_owned(),
    };
    format!("{service} {id} of {node} at {} is {}{error}; {check}", address(instance), visible(health))
}

/// Reads the name of a service, or the ID of an instance.
pub fn label(text: &str) -> Result<String, String> {
    Label::new(text).map(|label| label.to_string()).map_err(|error| error.to_string())
}

fn table(all: &[InstanceWithCheck]) -> String {
    let mut columns =
        ["SERVICE", "ID", "NODE", "ADDRESS", "HEALTH", "LIVE", "TAGS"].map(Column::Left).to_vec();
    let has_checks = all.iter().any(|one| one.check.is_some());
    columns.extend(has_checks.then_some(Column::Left("LAST CHECK")));
    let row = |InstanceWithCheck { instance, check }: &InstanceWithCheck| {
        let tags: Vec<_> = instance.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let InstanceBody { service, id, node, health, live, doubtful, reason, .. } = instance;
        let why = reason.as_ref().map_or_else(String::new, |reason| format!(": {}", visible(reason)));
        let live = match (live, doubtful) {
            (true, _) => "yes".to_owned(),
            (false, true) => format!("doubtful{why}"),
            (false, false) => format!("no{why}"),
        };
        let tags = if tags.is_empty() { "-".to_owned() } else { visible(&tags.join(",")) };
        let mut row = vec![service.clone(), id.clone(), node.clone(), address(instance)];
        row.extend([visible(health), live, tags]);
        row.extend(check.as_ref().map(brief));
        row
    };
    let live = all.iter().filter(|one| one.instance.live).count();
    let table = output::table(&columns, all.iter().map(row));
    let outputs: String = all.iter().filter_map(output_of).collect();
    format!("{table}\n{outputs}{}, {live} live", count(all.len(), "instance"))
}

/// The last check of an instance as a cell of a table.
fn brief(check: &CheckBody) -> String {
    let ago = check.at.as_deref().and_then(ago).map_or_else(String::new, |ago| format!(" {} ago", span(ago)));
    let took = check.took_ms.map_or_else(String::new, |ms| format!(", in {ms} ms"));
    match (check.state.as_str(), check.passed) {
        ("answered", _) if check.at.is_none() => "not yet".to_owned(),
        ("answered", Some(true)) => format!("passed{ago}{took}"),
        ("answered", Some(false)) => {
            let failures = check.failures.unwrap_or(1);
            let in_a_row = if failures > 1 { format!(", {failures} in a row") } else { String::new() };
            format!("failed{ago}{took}{in_a_row}")
        }
        ("answered", None) => format!("no result{ago}"),
        ("none", _) => "no check".to_owned(),
        ("silent", _) => "its node did not answer".to_owned(),
        ("older", _) => "its node can't say".to_owned(),
        (other, _) => visible(other),
    }
}

/// What the last check of an instance printed, below a line that names both.
fn output_of(InstanceWithCheck { instance, check }: &InstanceWithCheck) -> Option<String> {
    let check = check.as_ref()?;
    let output = check.output.as_deref()?;
    let lines: String = output.lines().map(|line| format!("  {}\n", visible(line))).collect();
    let what = visible(check.what.as_deref().unwrap_or("its check"));
    Some(format!("\n{what} of {} {} on {}:\n{lines}\n", instance.service, instance.id, instance.node))
}
