//! Implements the service discovery commands: `service`, `services`, `pick` and `route`.
//!
//! `service` manages the instances of the agent's own node. The other three commands look up instances and
//! nodes across the cluster. The agent answers them from its local copy of the cluster state.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::thread::sleep;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use tidings::services::{BalancingStrategy, Label, NODE_MAINTENANCE_REASON, ServiceName};
use tidings_api::bodies::health_check::{HealthCheckResultBody, InstanceWithHealthCheck};
use tidings_api::bodies::{InstanceBody, InstanceName, KeyAssigneeBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::instance_address::parse_required_port;
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::{
    closest_match, escape_for_terminal, format_count, format_duration, format_truncated_list, shell_quote,
};
use tidings_api::timestamps::elapsed_since;
use tidings_api::user_input::parse_tag;

use crate::client::{AgentClient, ClientArgs, percent_encode};
use crate::commands::drain::{self, DrainArgs};
use crate::commands::kv::search;
use crate::commands::watch::{self, BLOCKING_QUERY_WAIT};
use crate::commands::{REQUEST_TIMEOUT, new_client};
use crate::exec_handler;
use crate::output::service_health::{has_departed, health_label, reason_suffix};
use crate::output::{self, Column, OutputFormat};

/// The subcommands of `tidings service`, which manage the service instances of the agent's node.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the service instances on all nodes (the same as `tidings services`)
    List(ServicesArgs),
    /// Register a service instance on this node, replacing any instance with the same ID
    Register(RegisterArgs),
    /// Send a heartbeat for instances that have a TTL health check, to keep them passing
    Renew {
        #[command(flatten)]
        selector: InstanceSelector,
    },
    /// Deregister a service's instances on this node, or only the instance given by --id
    Deregister {
        #[command(flatten)]
        selector: InstanceSelector,
    },
    /// Stop routing traffic to a service's instances on this node, and wait until all live nodes have seen
    /// the change
    Drain(DrainArgs),
    /// Turn maintenance on or off for a service's instances on this node. No traffic is routed to an instance
    /// in maintenance
    Maintenance {
        #[command(flatten)]
        selector: InstanceSelector,
        /// `on` takes the instances out of service, and `off` puts them back
        state: MaintenanceMode,
    },
    /// Report how busy an instance is, so that `tidings pick` can prefer less busy instances
    Load {
        #[command(flatten)]
        selector: InstanceSelector,
        /// The number of requests that the instance is currently handling
        requests: u32,
    },
}

#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service name: 1 to 63 lower-case letters, digits and hyphens
    #[arg(value_parser = parse_service_label)]
    name: String,
    /// The address at which clients reach the instance, for example 10.0.0.7:8080. Give only the port (:8080)
    /// to use this node's IP address, if you run the command on the agent's machine
    #[arg(long, value_name = "[HOST]:PORT")]
    address: String,
    /// An ID that distinguishes this instance from the service's other instances on this node. Defaults to
    /// the port number, unless a live instance on another host already has that ID
    #[arg(long, value_parser = parse_service_label)]
    id: Option<String>,
    /// A tag that lookups can filter by, for example version=2 or primary. Can be repeated
    #[arg(long, value_name = "KEY[=VALUE]")]
    tag: Vec<String>,
    /// The instance's weight in load balancing, from 1 (the default) to 65535. An instance with weight 2 gets
    /// twice the traffic of an instance with weight 1
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    weight: Option<u16>,
    /// The zone that the instance runs in, for example eu-1a. Defaults to this node's zone
    #[arg(long)]
    zone: Option<String>,
    /// The instance's health check: http(s)://:PORT/PATH, grpc(s)://:PORT/SERVICE, tcp://:PORT, or a TTL such
    /// as ttl:15s. A TTL check fails unless you run `tidings service renew` within each TTL period. A check
    /// that runs a command (check = "cmd:COMMAND") can be set only in the agent's configuration file
    #[arg(long)]
    check: Option<String>,
    /// The interval between health checks. Defaults to 5s
    #[arg(long, value_name = "DURATION", requires = "check")]
    every: Option<String>,
    /// The timeout of each health check. Defaults to 2s, or to the --every interval if that is shorter
    #[arg(long, value_name = "DURATION", requires = "check")]
    timeout: Option<String>,
    /// Deregister the instance once its health check has been failing for this long, for example 10m. By
    /// default, a failing instance stays registered
    #[arg(long, value_name = "DURATION", requires = "check")]
    remove_after: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The arguments that select instances of the agent's node: all instances of a service, or the one with a
/// given ID.
#[derive(Debug, Args)]
pub struct InstanceSelector {
    /// The service name
    #[arg(value_parser = parse_service_name)]
    pub(crate) name: String,
    /// Act only on the instance with this ID, instead of all the service's instances on this node
    #[arg(long, value_parser = parse_service_label)]
    id: Option<String>,
    #[command(flatten)]
    pub(crate) client_args: ClientArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MaintenanceMode {
    /// Take the instances out of service
    On,
    /// Put the instances back in service
    Off,
}

#[derive(Debug, Args)]
pub struct ServicesArgs {
    /// List only the instances of this service
    #[arg(value_parser = parse_service_name)]
    name: Option<String>,
    /// List the instances that clients should use. Normally these are the live instances, which are passing
    /// and run on a reachable node. If a service has no live instance, the list falls back to instances that
    /// were last known to be passing, because they may still work
    #[arg(long)]
    live: bool,
    /// List only instances with this tag, for example version=2 or primary. Can be repeated
    #[arg(long, value_name = "KEY[=VALUE]")]
    tag: Vec<String>,
    /// Also show the result and output of each instance's last health check, fetched from the instance's node
    #[arg(long, conflicts_with = "watch")]
    checks: bool,
    /// Keep running, and print the list again whenever it changes
    #[arg(long)]
    watch: bool,
    /// With --watch, run this shell command at the start and after each change, instead of printing. The
    /// command gets the whole list as JSON on stdin. Changes during a run are combined into one further run.
    /// A command that fails runs again until it exits with 0
    #[arg(long, value_name = "COMMAND", requires = "watch", conflicts_with = "checks", value_parser = exec_handler::parse_command)]
    exec: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs a subcommand of `tidings service`.
pub fn run_service(command: &ServiceCommand) -> Result<(), CliError> {
    match command {
        ServiceCommand::List(args) => run_services(args),
        ServiceCommand::Register(args) => run_register(args),
        ServiceCommand::Renew { selector } => for_each_local_instance(selector, |client, path, format| {
            let body = client.put(path, b"", None)?;
            let InstanceBody { check, warning, .. } = output::parse_response(&body)?;
            // An effective heartbeat must not repeat the warnings of the registration.
            if let Some(warning) = warning.filter(|_| check.is_none_or(|check| !check.starts_with("ttl:"))) {
                print_warning(&warning);
            }
            output::print_object(format, &body, |instance: InstanceBody| Ok(describe_instance(&instance)))
        }),
        ServiceCommand::Deregister { selector } => {
            for_each_local_instance(selector, |client, path, format| {
                let body = client.delete(path, None)?;
                output::print_object(format, &body, |instance: InstanceName| {
                    Ok(format!("deregistered {}", describe_instance_name(&instance)))
                })
            })
        }
        ServiceCommand::Drain(args) => drain::run(args),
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
                    "service {} has {} on this node, with the IDs {}",
                    selector.name,
                    format_count(ids.len(), "instance"),
                    ids.join(", ")
                );
                return Err(CliError::new(ExitKind::Usage, message, "select one instance with --id"));
            };
            let body = client.put(
                &format!("{}/load", instance_url_path(&selector.name, id)),
                requests.to_string().as_bytes(),
                None,
            )?;
            output::print_object(selector.client_args.output_args.output, &body, |instance: InstanceName| {
                Ok(format!(
                    "reported the load of {}: {}",
                    describe_instance_name(&instance),
                    format_count(*requests as usize, "request")
                ))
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
    insert_field("tags", json!(normalize_tags(&args.tag)?));
    for (name, value) in [
        ("id", json!(args.id)),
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
    let client = new_client(&args.client_args)?;
    let response = client.put(&instance_url_path(&args.name, &id), body.as_bytes(), None)?;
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
            "list the registered services with `tidings services`",
        ));
    }
    let message = format!("service {name} is not registered on this node");
    Ok(CliError::new(
        ExitKind::Failed,
        message,
        format!(
            "run this command on a node where the service is registered: {}",
            format_truncated_list(&nodes, 3)
        ),
    ))
}

pub(crate) fn instance_url_path(name: &str, id: &str) -> String {
    format!("/v1/services/{}/{}", percent_encode(name), percent_encode(id))
}

/// Converts each `--tag` to `KEY=VALUE`, which agents of all releases accept. An empty tag, which an unset
/// shell variable produces, is dropped.
///
/// This is not a clap value parser, because clap would exit with code 2. An invalid tag must exit with code
/// 1, like the values that the agent refuses.
fn normalize_tags(tags: &[String]) -> Result<Vec<String>, CliError> {
    let normalize = |tag: &String| match parse_tag(tag) {
        Ok((key, value)) => Ok(format!("{key}={value}")),
        Err(fix) => Err(CliError::new(ExitKind::Failed, format!("invalid tag {tag:?}"), fix)),
    };
    tags.iter().filter(|tag| !tag.trim().is_empty()).map(normalize).collect()
}

/// Formats the query parameters that filter instances by `tags`, each with a leading `&`.
fn tag_query_params(tags: &[String]) -> Result<String, CliError> {
    Ok(normalize_tags(tags)?.iter().map(|tag| format!("&tag={}", percent_encode(tag))).collect())
}

/// Fetches the instances that match `query` together with their last health check results, as a JSON array.
///
/// The agent returns check results for one service at a time. Without a `name`, this function therefore sends
/// one request per service and concatenates the responses.
fn fetch_instances_with_checks(
    client: &AgentClient,
    name: Option<&str>,
    query: &str,
) -> Result<String, CliError> {
    let fetch_service =
        |name: &str| client.get(&format!("/v1/services/{}?{query}&checks=true", percent_encode(name)));
    if let Some(name) = name {
        return Ok(fetch_service(name)?);
    }
    let instances: Vec<InstanceBody> =
        output::parse_response(&client.get(&format!("/v1/services?{query}"))?)?;
    let names: BTreeSet<_> = instances.iter().map(InstanceBody::service_name).collect();
    let mut entries = Vec::new();
    for name in names {
        entries.extend(output::parse_response::<Vec<Box<RawValue>>>(&fetch_service(name)?)?);
    }
    Ok(serde_json::to_string(&entries).expect("the entries are already JSON"))
}

/// Runs `tidings services`, which lists instances. With `--watch`, it prints the list again after each
/// change.
pub fn run_services(args: &ServicesArgs) -> Result<(), CliError> {
    let name = args.name.as_deref().map_or_else(String::new, |name| format!("/{}", percent_encode(name)));
    let query = format!("live={}{}", args.live, tag_query_params(&args.tag)?);
    let path = format!("/v1/services{name}?{query}");
    let format = args.client_args.output_args.output;
    let client = new_client(&args.client_args)?;
    if let Some(command) = &args.exec {
        return exec_handler::watch_instances(command, path, &client);
    }
    if !args.watch {
        let body = if args.checks {
            fetch_instances_with_checks(&client, args.name.as_deref(), &query)?
        } else {
            client.get(&path)?
        };
        search::warn_if_incomplete(&client);
        if matches!(args.name.as_deref(), Some("list" | "ls")) && body.trim() == "[]" {
            print_warning(
                "`tidings services` has no subcommands: to list all services, run it without a name",
            );
        }
        return output::print_list(format, &body, |instances: Vec<InstanceWithHealthCheck>| {
            match &args.name {
                Some(name) if instances.is_empty() => describe_empty_lookup(name, &client),
                _ => Ok(format_instance_table(&instances, format == OutputFormat::Wide)),
            }
        });
    }
    let client = client.with_timeout(BLOCKING_QUERY_WAIT + REQUEST_TIMEOUT);
    let path = format!("{path}&wait={}s", BLOCKING_QUERY_WAIT.as_secs());
    let mut etag = None;
    let mut reconnect_attempts = 0;
    let mut last_gap_warning = None;
    loop {
        let (body, new_etag) = match client.get_if_changed(&path, etag.as_deref()) {
            Ok(response) => {
                reconnect_attempts = 0;
                let gap_warning = search::fetch_gap_warning(&client);
                if let Some(warning) = gap_warning.as_ref().filter(|_| gap_warning != last_gap_warning) {
                    print_warning(warning);
                }
                last_gap_warning = gap_warning;
                let Some(response) = response else { continue };
                response
            }
            // The agent may be restarting, so retry if an earlier request succeeded.
            Err(_) if etag.is_some() && reconnect_attempts < watch::MAX_RECONNECT_ATTEMPTS => {
                reconnect_attempts += 1;
                sleep(watch::RECONNECT_DELAY);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        if format.is_human_readable() {
            let instances: Vec<InstanceWithHealthCheck> = output::parse_response(&body)?;
            let separator = if etag.is_some() { "\n" } else { "" };
            output::print_line(&format!(
                "{separator}{}",
                format_instance_table(&instances, format == OutputFormat::Wide)
            ))?;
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
    if instances.iter().any(|instance| instance.service == name || instance.service_name() == name) {
        return Ok(format!(
            "no instance of {name} matches the filters: run `tidings services {}` to list all its instances",
            shell_quote(name)
        ));
    }
    let suggestion = closest_match(name, instances.iter().map(InstanceBody::service_name));
    let outcome = if search::fetch_gap_warning(client).is_none() { "is registered" } else { "was found" };
    Ok(match suggestion.map(escape_for_terminal) {
        Some(suggestion) => format!("no service named {name} {outcome}: did you mean {suggestion}?"),
        None => format!("no service named {name} {outcome}"),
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
        tag_query_params(tags)?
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
                "warning: {service} has no live instance, so instance {id} on {node} was picked although it may be down: {}",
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
    let assignees: Vec<KeyAssigneeBody> = output::parse_response(&body)?;
    if let Some(warning) = assignees.iter().find_map(|assignee| assignee.warning.as_deref()) {
        // The warning is best effort, because stderr may be closed.
        let _ = writeln!(io::stderr(), "warning: {}", escape_for_terminal(warning));
    }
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

fn describe_instance_name(InstanceName { service, id, node }: &InstanceName) -> String {
    format!("{service} (ID {id}) on {node}")
}

fn describe_instance(instance: &InstanceBody) -> String {
    let InstanceBody { id, node, health, check, every, error, checked, reason, .. } = instance;
    let service = escape_for_terminal(instance.service_name());
    let node_maintenance = reason.as_deref().filter(|reason| reason.starts_with(NODE_MAINTENANCE_REASON));
    let error = reason_suffix(node_maintenance.or(error.as_deref()));
    let subject = format!("{service} (ID {id}) on {node} at {}", format_instance_address(instance));
    let health_check_text = match check {
        Some(check) => {
            let interval = every.as_ref().map_or_else(String::new, |interval| format!(" every {interval}"));
            format!("health check: {}{interval}", escape_for_terminal(check))
        }
        None if *checked == Some(true) => {
            "its health checks were registered through the Consul API".to_owned()
        }
        // Point this out, because without a check a broken instance stays in service.
        None if health == "passing" => {
            return format!(
                "{subject} has no health check, so it can receive traffic while it is broken; add a check with --check"
            );
        }
        None => "it has no health check".to_owned(),
    };
    format!("{subject} is {}{error}; {health_check_text}", health_label(health, *checked, reason.as_deref()))
}

/// Validates a command-line argument that is a service name or an instance ID.
pub fn parse_service_label(text: &str) -> Result<String, String> {
    Label::new(text).map(|label| label.to_string()).map_err(|error| error.to_string())
}

/// Validates a command-line argument that names an existing service, possibly one of a Consul client.
pub fn parse_service_name(text: &str) -> Result<String, String> {
    ServiceName::new(text).map(|name| name.to_string()).map_err(|error| error.to_string())
}

/// The legend printed when the instance table marks an instance as "doubtful": it was last reported as
/// passing, but its current health cannot be confirmed.
const DOUBTFUL_LEGEND: &str =
    "doubtful: the instance was passing at the last report, but its current health cannot be confirmed\n";

/// Formats the instance table and a summary line. A `wide` table adds each instance's zone and weight.
fn format_instance_table(instances: &[InstanceWithHealthCheck], wide: bool) -> String {
    let mut columns =
        ["SERVICE", "ID", "NODE", "ADDRESS", "HEALTH", "LIVE", "TAGS"].map(Column::LeftAligned).to_vec();
    if wide {
        columns.extend([Column::LeftAligned("ZONE"), Column::RightAligned("WEIGHT")]);
    }
    let has_checks = instances.iter().any(|entry| entry.check.is_some());
    if has_checks {
        columns.push(Column::LeftAligned("LAST CHECK"));
    }
    let to_row = |InstanceWithHealthCheck { instance, check }: &InstanceWithHealthCheck| {
        let format_tag = |(key, value): (&String, &String)| {
            if value.is_empty() { key.clone() } else { format!("{key}={value}") }
        };
        let tags: Vec<_> = instance.tags.iter().map(format_tag).collect();
        let InstanceBody { id, node, health, checked, live, doubtful, reason, .. } = instance;
        let service = escape_for_terminal(instance.service_name());
        let reason_suffix = reason_suffix(reason.as_deref());
        let liveness_text = match (live, doubtful) {
            (true, _) => "yes".to_owned(),
            (false, true) => format!("doubtful{reason_suffix}"),
            (false, false) => format!("no{reason_suffix}"),
        };
        let tags = if tags.is_empty() { "-".to_owned() } else { escape_for_terminal(&tags.join(",")) };
        let mut row = vec![service, id.clone(), node.clone(), format_instance_address(instance)];
        row.extend([health_label(health, *checked, reason.as_deref()), liveness_text, tags]);
        if wide {
            let zone = escape_for_terminal(instance.zone.as_deref().unwrap_or("-"));
            row.extend([zone, instance.weight.to_string()]);
        }
        row.extend(check.as_ref().map(format_last_health_check));
        row
    };
    let live_count = instances.iter().filter(|entry| entry.instance.live).count();
    let departed_count = instances.iter().filter(|entry| has_departed(&entry.instance)).count();
    let departed_suffix =
        if departed_count == 0 { String::new() } else { format!(", not counting {departed_count} departed") };
    let table = output::format_table(&columns, instances.iter().map(to_row));
    let check_outputs: String = instances.iter().filter_map(format_health_check_output).collect();
    let legend = if instances.iter().any(|entry| entry.instance.doubtful) { DOUBTFUL_LEGEND } else { "" };
    format!(
        "{table}\n{legend}{check_outputs}{}, {live_count} live{departed_suffix}",
        format_count(instances.len() - departed_count, "instance")
    )
}

/// Summarises the result of an instance's last health check for a table cell.
fn format_last_health_check(check: &HealthCheckResultBody) -> String {
    let age_suffix = check
        .at
        .as_deref()
        .and_then(elapsed_since)
        .map_or_else(String::new, |elapsed| format!(" {} ago", format_duration(elapsed)));
    let duration_suffix = check.took_ms.map_or_else(String::new, |took_ms| format!(", took {took_ms} ms"));
    match (check.state.as_str(), check.passed) {
        ("answered", _) if check.at.is_none() => "not run yet".to_owned(),
        ("answered", Some(true)) => format!("passed{age_suffix}{duration_suffix}"),
        ("answered", Some(false)) => {
            let failures = check.failures.unwrap_or(1);
            let in_a_row =
                if failures > 1 { format!(", {failures} failures in a row") } else { String::new() };
            format!("failed{age_suffix}{duration_suffix}{in_a_row}")
        }
        ("answered", None) => format!("no result{age_suffix}"),
        ("none", _) => "no check".to_owned(),
        ("silent", _) => "unknown: the node did not reply".to_owned(),
        ("older", _) => "unknown: the node does not report its checks".to_owned(),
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
    let definition = escape_for_terminal(check.what.as_deref().unwrap_or("the health check"));
    Some(format!(
        "\noutput of {definition} for {} (ID {}) on {}:\n{lines}\n",
        instance.service, instance.id, instance.node
    ))
}
