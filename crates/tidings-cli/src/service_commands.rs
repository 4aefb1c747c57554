//! Implements the service discovery commands: `service`, `services`, `pick` and `route`.
//!
//! `service` manages the instances of the agent's own node. The other three commands look up instances and
//! nodes across the cluster. The agent answers them from its local copy of the cluster state.

use std::io::{self, Write as _};
use std::thread::sleep;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Map, Value, json};
use tidings::services::{BalancingStrategy, Label};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::health_check::{HealthCheckResultBody, InstanceWithHealthCheck};
use tidings_api::instance_address::parse_required_port;
use tidings_api::json_bodies::{InstanceBody, InstanceName, KeyAssigneeBody};
use tidings_api::text_format::{
    closest_match, escape_for_terminal, format_count, format_duration, format_truncated_list,
};
use tidings_api::timestamps::elapsed_since;

use crate::client::{AgentClient, ClientArgs, percent_encode};
use crate::drain_command::{self, DrainArgs};
use crate::key_and_status_commands::{REQUEST_TIMEOUT, new_client};
use crate::output::{self, Column, OutputFormat};
use crate::watch_command;

/// The subcommands of `tidings service`, which manage the service instances of the agent's node.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the instances of services, on all nodes: the same as `tidings services`
    List(ServicesArgs),
    /// Register an instance, or replace the one with the same ID
    Register(RegisterArgs),
    /// Send a heartbeat for instances with the check ttl:…
    Renew {
        #[command(flatten)]
        selector: InstanceSelector,
    },
    /// Deregister all instances of a service at the agent's node, or the one with --id
    Deregister {
        #[command(flatten)]
        selector: InstanceSelector,
    },
    /// Take instances out of service, and wait until all nodes know it: before you stop or restart them
    Drain(DrainArgs),
    /// Begin or end maintenance: instances in maintenance are not live
    Maintenance {
        #[command(flatten)]
        selector: InstanceSelector,
        /// on: out of service; off: back in service
        state: MaintenanceMode,
    },
    /// Report the load of an instance: `tidings pick` prefers less busy ones
    Load {
        #[command(flatten)]
        selector: InstanceSelector,
        /// How many requests it is handling
        requests: u32,
    },
}

#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service: 1 to 63 of a-z, 0-9 and -
    #[arg(value_parser = parse_service_label)]
    name: String,
    /// The address of the instance, as 10.0.0.7:8080, or :8080 for the address of the node
    #[arg(long, value_name = "[HOST]:PORT")]
    address: String,
    /// An ID that is unique on this node; by default the port
    #[arg(long, value_parser = parse_service_label)]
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
    client_args: ClientArgs,
}

/// The arguments that select instances of the agent's node: all instances of a service, or the one with a
/// given ID.
#[derive(Debug, Args)]
pub struct InstanceSelector {
    /// The service
    #[arg(value_parser = parse_service_label)]
    pub(crate) name: String,
    /// Only the instance with this ID
    #[arg(long, value_parser = parse_service_label)]
    id: Option<String>,
    #[command(flatten)]
    pub(crate) client_args: ClientArgs,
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
    #[arg(value_parser = parse_service_label)]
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
    client_args: ClientArgs,
}

/// How long each blocking query of `services --watch` waits for a change.
const BLOCKING_QUERY_WAIT: Duration = Duration::from_secs(60);

/// Runs a subcommand of `tidings service`.
pub fn run_service(command: &ServiceCommand) -> Result<(), CliError> {
    match command {
        ServiceCommand::List(args) => run_services(args),
        ServiceCommand::Register(args) => run_register(args),
        ServiceCommand::Renew { selector } => for_each_local_instance(selector, |client, path, format| {
            let body = client.put(path, b"", None)?;
            output::print_object(format, &body, |instance: InstanceBody| Ok(describe_instance(&instance)))
        }),
        ServiceCommand::Deregister { selector } => {
            for_each_local_instance(selector, |client, path, format| {
                let body = client.delete(path, None)?;
                output::print_object(format, &body, |instance: InstanceName| {
                    Ok(format!("deregistered {instance}"))
                })
            })
        }
        ServiceCommand::Drain(args) => drain_command::run(args),
        ServiceCommand::Maintenance { selector, state } => {
            let state = if *state == MaintenanceMode::On { "on" } else { "off" };
            for_each_local_instance(selector, |client, path, format| {
                let body = client.put(&format!("{path}/maintenance"), state.as_bytes(), None)?;
                output::print_object(format, &body, |instance: InstanceBody| Ok(describe_instance(&instance)))
            })
        }
        ServiceCommand::Load { selector, requests } => {
            let (client, ids) = select_local_instances(selector)?;
            let [id] = ids.as_slice() else {
                let message = format!(
                    "{} has {} here: {}",
                    selector.name,
                    format_count(ids.len(), "instance"),
                    ids.join(", ")
                );
                return Err(CliError::new(ExitKind::Usage, message, "say which one with --id"));
            };
            let body = client.put(
                &format!("{}/load", instance_url_path(&selector.name, id)),
                requests.to_string().as_bytes(),
                None,
            )?;
            output::print_object(selector.client_args.output_args.output, &body, |instance: InstanceName| {
                Ok(format!("{instance} handles {}", format_count(*requests as usize, "request")))
            })
        }
    }
}

fn run_register(args: &RegisterArgs) -> Result<(), CliError> {
    let port = parse_required_port(&args.address)
        .map_err(|error| CliError::new(ExitKind::Usage, error.message, error.suggested_fix))?;
    let id = args.id.clone().unwrap_or_else(|| port.to_string());
    let mut body = Map::new();
    let mut insert_field = |name: &str, value: Value| body.insert(name.to_owned(), value);
    insert_field("address", json!(args.address));
    insert_field("tags", json!(args.tag));
    for (name, value) in [
        ("weight", json!(args.weight)),
        ("zone", json!(args.zone)),
        ("check", json!(args.check)),
        ("every", json!(args.every)),
        ("timeout", json!(args.timeout)),
        ("remove_after", json!(args.remove_after)),
    ] {
        if !value.is_null() {
            insert_field(name, value);
        }
    }
    let body = Value::Object(body).to_string();
    let response =
        new_client(&args.client_args)?.put(&instance_url_path(&args.name, &id), body.as_bytes(), None)?;
    output::print_object(args.client_args.output_args.output, &response, |instance: InstanceBody| {
        if let Some(warning) = &instance.warning {
            // The warning is best effort, because stderr may be closed.
            let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(warning));
        }
        Ok(describe_instance(&instance))
    })
}

/// Calls `action` with the client, the URL path and the output format for each instance that `selector`
/// matches. Stops at the first error.
fn for_each_local_instance(
    selector: &InstanceSelector,
    action: impl Fn(&AgentClient, &str, OutputFormat) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let (client, ids) = select_local_instances(selector)?;
    ids.iter().try_for_each(|id| {
        action(&client, &instance_url_path(&selector.name, id), selector.client_args.output_args.output)
    })
}

/// Creates a client, and returns it with the instance IDs that `selector` matches. That is the ID given by
/// `--id` or, without that flag, the IDs of all instances of the service on the agent's node.
pub(crate) fn select_local_instances(
    selector: &InstanceSelector,
) -> Result<(AgentClient, Vec<String>), CliError> {
    let client = new_client(&selector.client_args)?;
    if let Some(id) = &selector.id {
        return Ok((client, vec![id.clone()]));
    }
    let body = client.get(&format!("/v1/services/{}?node=@self", percent_encode(&selector.name)))?;
    let instances: Vec<InstanceBody> = output::parse_response(&body)?;
    if instances.is_empty() {
        return Err(not_registered_locally_error(&selector.name, &client)?);
    }
    Ok((client, instances.into_iter().map(|instance| instance.id).collect()))
}

/// Builds the error for a service that is not registered on the agent's node. If other nodes have the
/// service, the suggested fix names those nodes. Returns `Err` if the lookup of those nodes fails.
fn not_registered_locally_error(name: &str, client: &AgentClient) -> Result<CliError, CliError> {
    let instances: Vec<InstanceBody> =
        output::parse_response(&client.get(&format!("/v1/services/{}", percent_encode(name)))?)?;
    let mut nodes: Vec<_> = instances.iter().map(|instance| instance.node.as_str()).collect();
    nodes.dedup();
    if nodes.is_empty() {
        return Ok(CliError::new(
            ExitKind::Failed,
            describe_empty_lookup(name, client)?,
            "see what there is with `tidings services`",
        ));
    }
    let message = format!("{name} is not registered at this agent's node");
    Ok(CliError::new(
        ExitKind::Failed,
        message,
        format!("run this command on the machine of {}", format_truncated_list(&nodes, 3)),
    ))
}

pub(crate) fn instance_url_path(name: &str, id: &str) -> String {
    format!("/v1/services/{}/{}", percent_encode(name), percent_encode(id))
}

/// Formats the query parameters that filter instances by `tags`, each with a leading `&`.
fn tag_query_params(tags: &[String]) -> String {
    tags.iter().map(|tag| format!("&tag={}", percent_encode(tag))).collect()
}

/// Runs `tidings services`, which lists instances. With `--watch`, it prints the list again after each
/// change.
pub fn run_services(args: &ServicesArgs) -> Result<(), CliError> {
    let name = args.name.as_deref().map_or_else(String::new, |name| format!("/{}", percent_encode(name)));
    let path = format!("/v1/services{name}?live={}{}", args.live, tag_query_params(&args.tag));
    let format = args.client_args.output_args.output;
    let client = new_client(&args.client_args)?;
    if !args.watch {
        let path = if args.checks { format!("{path}&checks=true") } else { path };
        return output::print_list(format, &client.get(&path)?, |instances: Vec<InstanceWithHealthCheck>| {
            match &args.name {
                Some(name) if instances.is_empty() => describe_empty_lookup(name, &client),
                _ => Ok(format_instance_table(&instances)),
            }
        });
    }
    let client = client.with_timeout(BLOCKING_QUERY_WAIT + REQUEST_TIMEOUT);
    let path = format!("{path}&wait={}s", BLOCKING_QUERY_WAIT.as_secs());
    let mut etag = None;
    let mut reconnect_attempts = 0;
    loop {
        let (body, new_etag) = match client.get_if_changed(&path, etag.as_deref()) {
            Ok(response) => {
                reconnect_attempts = 0;
                let Some(response) = response else { continue };
                response
            }
            // The agent may be restarting, so retry if an earlier request succeeded.
            Err(_) if etag.is_some() && reconnect_attempts < watch_command::MAX_RECONNECT_ATTEMPTS => {
                reconnect_attempts += 1;
                sleep(watch_command::RECONNECT_DELAY);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if format.is_human_readable() {
            let instances: Vec<InstanceWithHealthCheck> = output::parse_response(&body)?;
            let separator = if etag.is_some() { "\n" } else { "" };
            output::print_line(&format!("{separator}{}", format_instance_table(&instances)))?;
        } else {
            output::print_line(&body)?;
        }
        etag = Some(new_etag);
    }
}

/// Explains why a lookup of the service `name` returned nothing: either no node has the service, or the
/// filters excluded all its instances.
fn describe_empty_lookup(name: &str, client: &AgentClient) -> Result<String, CliError> {
    let instances: Vec<InstanceBody> = output::parse_response(&client.get("/v1/services")?)?;
    if instances.iter().any(|instance| instance.service == name) {
        return Ok(format!("no instance of {name} fits: `tidings services {name}` lists all"));
    }
    Ok(match closest_match(name, instances.iter().map(|instance| instance.service.as_str())) {
        Some(suggestion) => format!("no service {name} is registered: did you mean {suggestion}?"),
        None => format!("no service {name} is registered"),
    })
}

/// Runs `tidings pick`, which selects one instance of `service` by the load balancing `strategy` and prints
/// its address.
pub fn run_pick(
    service: &str,
    strategy: BalancingStrategy,
    tags: &[String],
    zone: Option<&str>,
    client_args: &ClientArgs,
) -> Result<(), CliError> {
    let zone = zone.map_or_else(String::new, |zone| format!("&zone={}", percent_encode(zone)));
    let path = format!(
        "/v1/services/{}/pick?by={strategy}{}{zone}",
        percent_encode(service),
        tag_query_params(tags)
    );
    let body = new_client(client_args)?.get(&path)?;
    output::print_object(client_args.output_args.output, &body, |instance: InstanceBody| {
        if instance.doubtful
            && let Some(reason) = &instance.reason
        {
            let InstanceBody { service, id, node, .. } = &instance;
            // The warning is best effort, because stderr may be closed.
            let _ = writeln!(
                io::stderr(),
                "warning: no instance of {service} is live, and {id} of {node} may not answer: {}",
                escape_for_terminal(reason)
            );
        }
        Ok(format_instance_address(&instance))
    })
}

/// Runs `tidings route`, which prints the nodes, or the instances of `service`, to which rendezvous hashing
/// assigns `key`.
pub fn run_route(
    key: &str,
    node_count: u16,
    service: Option<&str>,
    client_args: &ClientArgs,
) -> Result<(), CliError> {
    let service = service.map_or_else(String::new, |service| format!("&service={}", percent_encode(service)));
    let body = new_client(client_args)?
        .get(&format!("/v1/route/{}?n={node_count}{service}", percent_encode(key)))?;
    output::print_list(client_args.output_args.output, &body, |assigned_nodes: Vec<KeyAssigneeBody>| {
        let columns =
            [Column::LeftAligned("NODE"), Column::LeftAligned("ID"), Column::LeftAligned("ADDRESS")];
        let to_row = |assigned: &KeyAssigneeBody| {
            vec![
                assigned.name.clone(),
                assigned.id.clone().unwrap_or_else(|| "-".to_owned()),
                assigned.address.to_string(),
            ]
        };
        Ok(output::format_table(&columns, assigned_nodes.iter().map(to_row)))
    })
}

fn format_instance_address(instance: &InstanceBody) -> String {
    std::net::SocketAddr::new(instance.address, instance.port).to_string()
}

fn describe_instance(instance: &InstanceBody) -> String {
    let InstanceBody { service, id, node, health, check, every, error, checked, .. } = instance;
    let error = error.as_ref().map_or_else(String::new, |error| format!(": {}", escape_for_terminal(error)));
    let interval_text =
        every.as_ref().map_or_else(String::new, |interval_text| format!(" every {interval_text}"));
    let health_check_text = match check {
        Some(check) => format!("its check is {}{interval_text}", escape_for_terminal(check)),
        None if *checked == Some(true) => "its checks came by Consul's API".to_owned(),
        // Point this out, because without a check a broken instance stays in service.
        None if health == "passing" => {
            "it has no check, so it counts as passing until you add one with --check".to_owned()
        }
        None => "it has no check".to_owned(),
    };
    format!(
        "{service} {id} of {node} at {} is {}{error}; {health_check_text}",
        format_instance_address(instance),
        escape_for_terminal(health)
    )
}

/// Validates a command-line argument that is a service name or an instance ID.
pub fn parse_service_label(text: &str) -> Result<String, String> {
    Label::new(text).map(|label| label.to_string()).map_err(|error| error.to_string())
}

fn format_instance_table(instances: &[InstanceWithHealthCheck]) -> String {
    let mut columns =
        ["SERVICE", "ID", "NODE", "ADDRESS", "HEALTH", "LIVE", "TAGS"].map(Column::LeftAligned).to_vec();
    let has_checks = instances.iter().any(|entry| entry.check.is_some());
    if has_checks {
        columns.push(Column::LeftAligned("LAST CHECK"));
    }
    let to_row = |InstanceWithHealthCheck { instance, check }: &InstanceWithHealthCheck| {
        let tags: Vec<_> = instance.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let InstanceBody { service, id, node, health, live, doubtful, reason, .. } = instance;
        let reason_suffix =
            reason.as_ref().map_or_else(String::new, |reason| format!(": {}", escape_for_terminal(reason)));
        let liveness_text = match (live, doubtful) {
            (true, _) => "yes".to_owned(),
            (false, true) => format!("doubtful{reason_suffix}"),
            (false, false) => format!("no{reason_suffix}"),
        };
        let tags = if tags.is_empty() { "-".to_owned() } else { escape_for_terminal(&tags.join(",")) };
        let mut row = vec![service.clone(), id.clone(), node.clone(), format_instance_address(instance)];
        row.extend([escape_for_terminal(health), liveness_text, tags]);
        row.extend(check.as_ref().map(format_last_health_check));
        row
    };
    let live_count = instances.iter().filter(|entry| entry.instance.live).count();
    let table = output::format_table(&columns, instances.iter().map(to_row));
    let check_outputs: String = instances.iter().filter_map(format_health_check_output).collect();
    format!("{table}\n{check_outputs}{}, {live_count} live", format_count(instances.len(), "instance"))
}

/// Summarises the result of an instance's last health check for a table cell.
fn format_last_health_check(check: &HealthCheckResultBody) -> String {
    let age_suffix = check
        .at
        .as_deref()
        .and_then(elapsed_since)
        .map_or_else(String::new, |elapsed| format!(" {} ago", format_duration(elapsed)));
    let duration_suffix = check.took_ms.map_or_else(String::new, |took_ms| format!(", in {took_ms} ms"));
    match (check.state.as_str(), check.passed) {
        ("answered", _) if check.at.is_none() => "not yet".to_owned(),
        ("answered", Some(true)) => format!("passed{age_suffix}{duration_suffix}"),
        ("answered", Some(false)) => {
            let failures = check.failures.unwrap_or(1);
            let in_a_row = if failures > 1 { format!(", {failures} in a row") } else { String::new() };
            format!("failed{age_suffix}{duration_suffix}{in_a_row}")
        }
        ("answered", None) => format!("no result{age_suffix}"),
        ("none", _) => "no check".to_owned(),
        ("silent", _) => "its node did not answer".to_owned(),
        ("older", _) => "its node can't say".to_owned(),
        (other, _) => escape_for_terminal(other),
    }
}

/// Formats the output of an instance's last health check, under a heading that names the check and the
/// instance. Returns `None` if there is no output.
fn format_health_check_output(
    InstanceWithHealthCheck { instance, check }: &InstanceWithHealthCheck,
) -> Option<String> {
    let check = check.as_ref()?;
    let output = check.output.as_deref()?;
    let lines: String = output.lines().map(|line| format!("  {}\n", escape_for_terminal(line))).collect();
    let definition = escape_for_terminal(check.what.as_deref().unwrap_or("its check"));
    Some(format!("\n{definition} of {} {} on {}:\n{lines}\n", instance.service, instance.id, instance.node))
}
