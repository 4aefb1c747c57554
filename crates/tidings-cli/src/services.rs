//! The commands about services: `service`, `services`, `pick` and `route`.

use std::io::{self, Write as _};
use std::thread::sleep;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Map, Value, json};
use tidings::services::{BalancingStrategy, Label};
use tidings_api::body::{AssignedNodeBody, InstanceBody, InstanceName};
use tidings_api::check::{CheckResultBody, InstanceWithCheck};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::instance::parse_required_port;
use tidings_api::text::{
    closest_match, escape_for_terminal, format_count, format_duration, format_truncated_list,
};
use tidings_api::time::elapsed_since;

use crate::client::{Client, ClientArgs, percent_encode};
use crate::commands::{REQUEST_TIMEOUT, new_client};
use crate::drain::{self, DrainArgs};
use crate::output::{self, Column, OutputFormat};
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
        which: InstanceSelector,
    },
    /// Deregister all instances of a service at the agent's node, or the one with --id
    Deregister {
        #[command(flatten)]
        which: InstanceSelector,
    },
    /// Take instances out of service, and wait until all nodes know it: before you stop or restart them
    Drain(DrainArgs),
    /// Begin or end maintenance: instances in maintenance are not live
    Maintenance {
        #[command(flatten)]
        which: InstanceSelector,
        /// on: out of service; off: back in service
        state: MaintenanceMode,
    },
    /// Report the load of an instance: `tidings pick` prefers less busy ones
    Load {
        #[command(flatten)]
        which: InstanceSelector,
        /// How many requests it is handling
        requests: u32,
    },
}

#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service: 1 to 63 of a-z, 0-9 and -
    #[arg(value_parser = parse_label)]
    name: String,
    /// The address of the instance, as 10.0.0.7:8080, or :8080 for the address of the node
    #[arg(long, value_name = "[HOST]:PORT")]
    address: String,
    /// An ID that is unique on this node; by default the port
    #[arg(long, value_parser = parse_label)]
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
    to: ClientArgs,
}

/// Which instances of the agent's node.
#[derive(Debug, Args)]
pub struct InstanceSelector {
    /// The service
    #[arg(value_parser = parse_label)]
    pub(crate) name: String,
    /// Only the instance with this ID
    #[arg(long, value_parser = parse_label)]
    id: Option<String>,
    #[command(flatten)]
    pub(crate) to: ClientArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MaintenanceMode {
    /// Out of service
    On,
    /// In service
    Off,
}

#[derive(Debug, Args)]
pub struct ServicesArgs {
    /// Only this service
    #[arg(value_parser = parse_label)]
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
    to: ClientArgs,
}

/// How long one request waits for a change.
const BLOCKING_QUERY_WAIT: Duration = Duration::from_secs(60);

/// `tidings service …`.
pub fn run_service(command: &ServiceCommand) -> Result<(), CliError> {
    match command {
        ServiceCommand::List(args) => run_services(args),
        ServiceCommand::Register(args) => run_register(args),
        ServiceCommand::Renew { which } => for_each_local_instance(which, |client, path, format| {
            let body = client.put(path, b"", None)?;
            output::print_object(format, &body, |instance: InstanceBody| Ok(describe_instance(&instance)))
        }),
        ServiceCommand::Deregister { which } => for_each_local_instance(which, |client, path, format| {
            let body = client.delete(path, None)?;
            output::print_object(format, &body, |gone: InstanceName| Ok(format!("deregistered {gone}")))
        }),
        ServiceCommand::Drain(args) => drain::run(args),
        ServiceCommand::Maintenance { which, state } => {
            let state = if *state == MaintenanceMode::On { "on" } else { "off" };
            for_each_local_instance(which, |client, path, format| {
                let body = client.put(&format!("{path}/maintenance"), state.as_bytes(), None)?;
                output::print_object(format, &body, |instance: InstanceBody| Ok(describe_instance(&instance)))
            })
        }
        ServiceCommand::Load { which, requests } => {
            let (client, ids) = select_local_instances(which)?;
            let [id] = ids.as_slice() else {
                let fact = format!(
                    "{} has {} here: {}",
                    which.name,
                    format_count(ids.len(), "instance"),
                    ids.join(", ")
                );
                return Err(CliError::new(ExitKind::Usage, fact, "say which one with --id"));
            };
            let body = client.put(
                &format!("{}/load", instance_path(&which.name, id)),
                requests.to_string().as_bytes(),
                None,
            )?;
            output::print_object(which.to.print.output, &body, |name: InstanceName| {
                Ok(format!("{name} handles {}", format_count(*requests as usize, "request")))
            })
        }
    }
}

fn run_register(args: &RegisterArgs) -> Result<(), CliError> {
    let port = parse_required_port(&args.address)
        .map_err(|wrong| CliError::new(ExitKind::Usage, wrong.message, wrong.fix))?;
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
    let answer = new_client(&args.to)?.put(&instance_path(&args.name, &id), body.as_bytes(), None)?;
    output::print_object(args.to.print.output, &answer, |instance: InstanceBody| {
        if let Some(warning) = &instance.warning {
            // With stderr closed there is nobody to warn.
            let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(warning));
        }
        Ok(describe_instance(&instance))
    })
}

/// Calls `act` for each instance that `which` names.
fn for_each_local_instance(
    which: &InstanceSelector,
    act: impl Fn(&Client, &str, OutputFormat) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let (client, ids) = select_local_instances(which)?;
    ids.iter().try_for_each(|id| act(&client, &instance_path(&which.name, id), which.to.print.output))
}

/// The IDs of the instances of the agent's node that `which` names: the one that it gives, or else all of the service.
pub(crate) fn select_local_instances(which: &InstanceSelector) -> Result<(Client, Vec<String>), CliError> {
    let client = new_client(&which.to)?;
    if let Some(id) = &which.id {
        return Ok((client, vec![id.clone()]));
    }
    let body = client.get(&format!("/v1/services/{}?node=@self", percent_encode(&which.name)))?;
    let all: Vec<InstanceBody> = output::parse_response(&body)?;
    if all.is_empty() {
        return Err(not_registered_locally_error(&which.name, &client)?);
    }
    Ok((client, all.into_iter().map(|instance| instance.id).collect()))
}

/// Says on which machine the command works, if another node has registered the service.
fn not_registered_locally_error(name: &str, client: &Client) -> Result<CliError, CliError> {
    let all: Vec<InstanceBody> =
        output::parse_response(&client.get(&format!("/v1/services/{}", percent_encode(name)))?)?;
    let mut nodes: Vec<_> = all.iter().map(|one| one.node.as_str()).collect();
    nodes.dedup();
    if nodes.is_empty() {
        return Ok(CliError::new(
            ExitKind::Failed,
            describe_no_match(name, client)?,
            "see what there is with `tidings services`",
        ));
    }
    let fact = format!("{name} is not registered at this agent's node");
    Ok(CliError::new(
        ExitKind::Failed,
        fact,
        format!("run this command on the machine of {}", format_truncated_list(&nodes, 3)),
    ))
}

pub(crate) fn instance_path(name: &str, id: &str) -> String {
    format!("/v1/services/{}/{}", percent_encode(name), percent_encode(id))
}

/// The part of a query that asks for instances with `tags`.
fn tag_query_params(tags: &[String]) -> String {
    tags.iter().map(|tag| format!("&tag={}", percent_encode(tag))).collect()
}

/// `tidings services`.
pub fn run_services(args: &ServicesArgs) -> Result<(), CliError> {
    let name = args.name.as_deref().map_or_else(String::new, |name| format!("/{}", percent_encode(name)));
    let path = format!("/v1/services{name}?live={}{}", args.live, tag_query_params(&args.tag));
    let format = args.to.print.output;
    let client = new_client(&args.to)?;
    if !args.watch {
        let path = if args.checks { format!("{path}&checks=true") } else { path };
        return output::print_list(format, &client.get(&path)?, |all: Vec<InstanceWithCheck>| {
            match &args.name {
                Some(name) if all.is_empty() => describe_no_match(name, &client),
                _ => Ok(format_instance_table(&all)),
            }
        });
    }
    let client = client.with_timeout(BLOCKING_QUERY_WAIT + REQUEST_TIMEOUT);
    let path = format!("{path}&wait={}s", BLOCKING_QUERY_WAIT.as_secs());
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
            Err(_) if tag.is_some() && tries < watch::MAX_RECONNECT_ATTEMPTS => {
                tries += 1;
                sleep(watch::RECONNECT_DELAY);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if format.is_human_readable() {
            let all: Vec<InstanceWithCheck> = output::parse_response(&body)?;
            let gap = if tag.is_some() { "\n" } else { "" };
            output::print_line(&format!("{gap}{}", format_instance_table(&all)))?;
        } else {
            output::print_line(&body)?;
        }
        tag = Some(new);
    }
}

/// What to say if no instance of the service `name` was found: no node has it, or all instances were left out.
fn describe_no_match(name: &str, client: &Client) -> Result<String, CliError> {
    let all: Vec<InstanceBody> = output::parse_response(&client.get("/v1/services")?)?;
    if all.iter().any(|one| one.service == name) {
        return Ok(format!("no instance of {name} fits: `tidings services {name}` lists all"));
    }
    Ok(match closest_match(name, all.iter().map(|one| one.service.as_str())) {
        Some(meant) => format!("no service {name} is registered: did you mean {meant}?"),
        None => format!("no service {name} is registered"),
    })
}

/// `tidings pick`.
pub fn run_pick(
    service: &str,
    by: BalancingStrategy,
    tags: &[String],
    zone: Option<&str>,
    to: &ClientArgs,
) -> Result<(), CliError> {
    let zone = zone.map_or_else(String::new, |zone| format!("&zone={}", percent_encode(zone)));
    let path =
        format!("/v1/services/{}/pick?by={by}{}{zone}", percent_encode(service), tag_query_params(tags));
    let body = new_client(to)?.get(&path)?;
    output::print_object(to.print.output, &body, |instance: InstanceBody| {
        if let Some(reason) = instance.reason.as_ref().filter(|_| instance.doubtful) {
            let InstanceBody { service, id, node, .. } = &instance;
            // With stderr closed there is nobody to warn.
            let _ = writeln!(
                io::stderr(),
                "warning: no instance of {service} is live, and {id} of {node} may not answer: {}",
                escape_for_terminal(reason)
            );
        }
        Ok(format_instance_address(&instance))
    })
}

/// `tidings route`.
pub fn run_route(key: &str, owners: u16, service: Option<&str>, to: &ClientArgs) -> Result<(), CliError> {
    let service = service.map_or_else(String::new, |service| format!("&service={}", percent_encode(service)));
    let body = new_client(to)?.get(&format!("/v1/route/{}?n={owners}{service}", percent_encode(key)))?;
    output::print_list(to.print.output, &body, |places: Vec<AssignedNodeBody>| {
        let columns =
            [Column::LeftAligned("NODE"), Column::LeftAligned("ID"), Column::LeftAligned("ADDRESS")];
        let row = |place: &AssignedNodeBody| {
            vec![
                place.name.clone(),
                place.id.clone().unwrap_or_else(|| "-".to_owned()),
                place.address.to_string(),
            ]
        };
        Ok(output::format_table(&columns, places.iter().map(row)))
    })
}

fn format_instance_address(instance: &InstanceBody) -> String {
    std::net::SocketAddr::new(instance.address, instance.port).to_string()
}

fn describe_instance(instance: &InstanceBody) -> String {
    let InstanceBody { service, id, node, health, check, every, error, checked, .. } = instance;
    let error = error.as_ref().map_or_else(String::new, |error| format!(": {}", escape_for_terminal(error)));
    let every = every.as_ref().map_or_else(String::new, |every| format!(" every {every}"));
    let check = match check {
        Some(check) => format!("its check is {}{every}", escape_for_terminal(check)),
        None if *checked == Some(true) => "its checks came by Consul's API".to_owned(),
        // Nobody would notice that it can't serve.
        None if health == "passing" => {
            "it has no check, so it counts as passing until you add one with --check".to_owned()
        }
        None => "it has no check".to_owned(),
    };
    format!(
        "{service} {id} of {node} at {} is {}{error}; {check}",
        format_instance_address(instance),
        escape_for_terminal(health)
    )
}

/// Reads the name of a service, or the ID of an instance.
pub fn parse_label(text: &str) -> Result<String, String> {
    Label::new(text).map(|label| label.to_string()).map_err(|error| error.to_string())
}

fn format_instance_table(all: &[InstanceWithCheck]) -> String {
    let mut columns =
        ["SERVICE", "ID", "NODE", "ADDRESS", "HEALTH", "LIVE", "TAGS"].map(Column::LeftAligned).to_vec();
    let has_checks = all.iter().any(|one| one.check.is_some());
    columns.extend(has_checks.then_some(Column::LeftAligned("LAST CHECK")));
    let row = |InstanceWithCheck { instance, check }: &InstanceWithCheck| {
        let tags: Vec<_> = instance.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let InstanceBody { service, id, node, health, live, doubtful, reason, .. } = instance;
        let why =
            reason.as_ref().map_or_else(String::new, |reason| format!(": {}", escape_for_terminal(reason)));
        let live = match (live, doubtful) {
            (true, _) => "yes".to_owned(),
            (false, true) => format!("doubtful{why}"),
            (false, false) => format!("no{why}"),
        };
        let tags = if tags.is_empty() { "-".to_owned() } else { escape_for_terminal(&tags.join(",")) };
        let mut row = vec![service.clone(), id.clone(), node.clone(), format_instance_address(instance)];
        row.extend([escape_for_terminal(health), live, tags]);
        row.extend(check.as_ref().map(format_last_check));
        row
    };
    let live = all.iter().filter(|one| one.instance.live).count();
    let table = output::format_table(&columns, all.iter().map(row));
    let outputs: String = all.iter().filter_map(format_check_output).collect();
    format!("{table}\n{outputs}{}, {live} live", format_count(all.len(), "instance"))
}

/// The last check of an instance as a cell of a table.
fn format_last_check(check: &CheckResultBody) -> String {
    let ago = check
        .at
        .as_deref()
        .and_then(elapsed_since)
        .map_or_else(String::new, |ago| format!(" {} ago", format_duration(ago)));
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
        (other, _) => escape_for_terminal(other),
    }
}

/// What the last check of an instance printed, below a line that names both.
fn format_check_output(InstanceWithCheck { instance, check }: &InstanceWithCheck) -> Option<String> {
    let check = check.as_ref()?;
    let output = check.output.as_deref()?;
    let lines: String = output.lines().map(|line| format!("  {}\n", escape_for_terminal(line))).collect();
    let what = escape_for_terminal(check.what.as_deref().unwrap_or("its check"));
    Some(format!("\n{what} of {} {} on {}:\n{lines}\n", instance.service, instance.id, instance.node))
}
