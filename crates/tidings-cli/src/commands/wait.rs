//! Implements `tidings wait`, which polls the agent until all given conditions hold at the same time.
//!
//! Scripts use it to wait for members, convergence, readiness, service instances or keys.

use std::io::{self, IsTerminal as _, Write as _};
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidings_api::bodies::{InstanceBody, KeyEntryBody, ProblemBody, StatusBody, ValueBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::{parse_duration_arg, print_warning};
use tidings_api::text_format::{escape_for_terminal, format_count, format_truncated_list};

use crate::client::{AgentClient, ClientArgs, RequestError, key_url_path, percent_encode};
use crate::commands::kv::search;
use crate::output;
use own_instances::OwnInstancesCondition;

mod drain_hint;
mod own_instances;
mod spread;

/// The arguments of `tidings wait`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("condition").required(true).multiple(true)
          .args(["members", "at_least", "converged", "ready", "shared", "spread", "own_instances", "services", "keys"]))]
pub struct WaitArgs {
    /// Wait until exactly this many nodes are live, including this node
    #[arg(long, value_name = "NUMBER")]
    pub(crate) members: Option<usize>,
    /// Wait until at least this many nodes are live, including this node. Python workers count as part of their machine
    #[arg(long, value_name = "NUMBER")]
    pub(crate) at_least: Option<usize>,
    /// Wait until this node is up to date, meaning that it is in contact, and its latest gossip exchanges found no
    /// missing updates
    #[arg(long)]
    pub(crate) converged: bool,
    /// Let --converged also hold on a node that is cut off
    #[arg(long, requires = "converged")]
    pub(crate) stale: bool,
    /// Wait until this node has joined its cluster and is ready to serve lookups, as reported by /readyz
    #[arg(long)]
    pub(crate) ready: bool,
    /// Wait until this node has the cluster's shared keys and counts. Use this on a new node before you stop an old one
    #[arg(long)]
    pub(crate) shared: bool,
    /// Wait until every live node has the same shared keys under this prefix, as after a push. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    pub(crate) spread: Vec<String>,
    /// Wait until every service instance of this node has passed its health check or is in maintenance, and
    /// all live nodes have confirmed that they know. Use this between the nodes of a rolling restart
    #[arg(long)]
    pub(crate) own_instances: bool,
    /// Wait until the service has a live instance, or at least NUMBER live instances, for example web=3. Can
    /// be repeated
    #[arg(long = "service", id = "services", value_name = "NAME[=NUMBER]")]
    pub(crate) services: Vec<ServiceCondition>,
    /// Wait until the node OWNER has written KEY, optionally with the given VALUE, for example
    /// api-1/color=green. If the key itself contains =, escape it as \=. Can be repeated
    #[arg(long = "key", id = "keys", value_name = "[OWNER/]KEY[=VALUE]")]
    pub(crate) keys: Vec<String>,
    /// The node that writes the keys in --key, which then have no OWNER/ (@self means this node)
    #[arg(long, value_name = "NODE", requires = "keys")]
    pub(crate) owner: Option<String>,
    /// How long to wait before giving up with exit code 4. The command always allows at least one second for
    /// the agent's reply, so 0s checks the conditions once
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration_arg)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) client_args: ClientArgs,
}

/// A `--service` condition: the service has at least `min_instances` live instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceCondition {
    name: String,
    min_instances: usize,
}

/// A `--key` condition: the key exists and, if `expected_value` is set, has that value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyCondition {
    owner: String,
    key: String,
    expected_value: Option<String>,
}

/// The result of `tidings wait`, as printed in JSON: whether all conditions held at the last poll, and the
/// result for each.
#[derive(Debug, Serialize)]
struct WaitOutcome {
    met: bool,
    after_ms: u128,
    conditions: Vec<ConditionResult>,
}

/// The result of evaluating one condition, with descriptions of the expected (`asked`) and the actual
/// (`found`) state.
#[derive(Debug, Serialize)]
struct ConditionResult {
    asked: String,
    holds: bool,
    found: String,
}

/// The reason why the conditions could not be evaluated.
enum PollError {
    /// The agent may be starting or restarting.
    Transient(CliError),
    Permanent(CliError),
}

impl From<RequestError> for PollError {
    fn from(error: RequestError) -> Self {
        if error.is_transient() { Self::Transient(error.into()) } else { Self::Permanent(error.into()) }
    }
}

impl From<CliError> for PollError {
    fn from(error: CliError) -> Self {
        Self::Permanent(error)
    }
}

impl FromStr for ServiceCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, count_text) = text.split_once('=').unwrap_or((text, "1"));
        let min_count = count_text
            .parse()
            .map_err(|_| format!("expected a number of instances after =, but found {count_text:?}"))?;
        Ok(Self { name: name.to_owned(), min_instances: min_count })
    }
}

impl FromStr for KeyCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let syntax_error = || "write OWNER/KEY or OWNER/KEY=VALUE, or name the node with --owner".to_owned();
        let (owner, rest) = text.split_once('/').ok_or_else(syntax_error)?;
        // The value starts after the first `=` that is not escaped with a backslash.
        let separator =
            rest.match_indices('=').map(|(index, _)| index).find(|index| !rest[..*index].ends_with('\\'));
        let (key, value) = match separator {
            Some(index) => (&rest[..index], Some(&rest[index + 1..])),
            None => (rest, None),
        };
        let key = key.replace("\\=", "=");
        if owner.is_empty() || key.is_empty() {
            return Err(syntax_error());
        }
        Ok(Self { owner: owner.to_owned(), key, expected_value: value.map(str::to_owned) })
    }
}

/// Runs `tidings wait`. Polls the agent until all conditions hold, and fails if the timeout expires first.
pub fn run(args: &WaitArgs) -> Result<(), CliError> {
    let started_at = Instant::now();
    let key_conditions = parse_key_conditions(args).inspect_err(|_| warn_of_shared_keys(args))?;
    let client = AgentClient::new(&args.client_args, args.timeout.max(MIN_REQUEST_TIMEOUT))?;
    let mut should_report_progress = io::stderr().is_terminal();
    let mut own_instances = OwnInstancesCondition::default();
    loop {
        let remaining = args.timeout.saturating_sub(started_at.elapsed());
        let client = client.with_timeout(remaining.max(MIN_REQUEST_TIMEOUT));
        let evaluation = evaluate_conditions(args, &client).and_then(|mut conditions| {
            for condition in &key_conditions {
                conditions.push(evaluate_key_condition(condition, &client)?);
            }
            if args.own_instances {
                conditions.push(own_instances.evaluate(&client)?);
            }
            Ok(conditions)
        });
        let is_timed_out = args.timeout.saturating_sub(started_at.elapsed()).is_zero();
        match evaluation {
            Ok(conditions) => {
                let all_met = conditions.iter().all(|condition| condition.holds);
                if all_met || is_timed_out {
                    let outcome =
                        WaitOutcome { met: all_met, after_ms: started_at.elapsed().as_millis(), conditions };
                    return report_outcome(&outcome, args, &client)
                        .inspect_err(|_| warn_of_shared_keys(args));
                }
                if should_report_progress && started_at.elapsed() >= PROGRESS_MESSAGE_DELAY {
                    // The message is best effort, because stderr may be closed.
                    let _ = writeln!(io::stderr(), "waiting: {}", describe_unmet_conditions(&conditions));
                    should_report_progress = false;
                }
            }
            Err(PollError::Transient(_)) if !is_timed_out => {}
            Err(PollError::Transient(error) | PollError::Permanent(error)) => return Err(error),
        }
        thread::sleep(POLL_INTERVAL.min(args.timeout.saturating_sub(started_at.elapsed())));
    }
}

fn evaluate_shared_keys(client: &AgentClient) -> Result<ConditionResult, PollError> {
    let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
    let shared = status.shared;
    let asked = "shared keys known".to_owned();
    let found = match shared.waiting_for.as_slice() {
        _ if shared.ready && status.awaits_counts => "counts not known yet".to_owned(),
        _ if shared.ready => asked.clone(),
        [] => "shared keys not known yet".to_owned(),
        nodes => format!("shared keys expected from {}", format_truncated_list(nodes, 5)),
    };
    Ok(ConditionResult { asked, holds: shared.ready && !status.awaits_counts, found })
}

/// Warns of each `--key` that names a shared key, with or without its first segment, which stands for the owner.
fn warn_of_shared_keys(args: &WaitArgs) {
    let Ok(client) = AgentClient::new(&args.client_args, MIN_REQUEST_TIMEOUT) else { return };
    for KeyCondition { key, .. } in args.keys.iter().filter_map(|text| format!("@self/{text}").parse().ok()) {
        let without_owner = key.split_once('/').map(|(_, name)| name).filter(|_| args.owner.is_none());
        let mut names = [key.as_str()].into_iter().chain(without_owner);
        if let Some(hint) = names.find_map(|name| search::shared_key_hint(&client, name, "watch")) {
            print_warning(&format!("--key waits for a node's own key, and {hint}"));
        }
    }
}

fn parse_key_conditions(args: &WaitArgs) -> Result<Vec<KeyCondition>, CliError> {
    let parse = |text: &String| {
        let with_owner = args.owner.as_ref().map_or_else(|| text.clone(), |owner| format!("{owner}/{text}"));
        let usage_error =
            |fix| CliError::new(ExitKind::Usage, format!("invalid value {text:?} for --key"), fix);
        with_owner.parse().map_err(usage_error)
    };
    args.keys.iter().map(parse).collect()
}

/// Describes the number of live nodes. `tidings wait` counts suspected nodes as live, so the text also says
/// how many of the live nodes are suspected.
fn describe_live_count(live: usize, suspected: usize) -> String {
    if suspected == 0 {
        format!("{live} live")
    } else {
        format!(
            "{live} live, including {suspected} suspected, which count as live until they are unreachable"
        )
    }
}

/// Fetches the current state from the agent, and evaluates the conditions on nodes and services once.
fn evaluate_conditions(args: &WaitArgs, client: &AgentClient) -> Result<Vec<ConditionResult>, PollError> {
    let mut conditions = Vec::new();
    if args.members.is_some() || args.at_least.is_some() || args.converged {
        let status: StatusBody = output::parse_response(&client.get("/v1/status")?)?;
        if let Some(members) = args.members {
            conditions.push(ConditionResult {
                asked: format!("{members} live"),
                holds: status.live == members,
                found: describe_live_count(status.live, status.silent),
            });
        }
        if let Some(min_count) = args.at_least {
            let count = status.live.saturating_sub(status.extra_workers);
            conditions.push(ConditionResult {
                asked: format!("at least {min_count} live"),
                holds: count >= min_count,
                found: describe_live_count(count, status.silent.min(count)),
            });
        }
        if args.converged {
            let found = if status.converged { "converged" } else { "not converged" };
            conditions.push(ConditionResult {
                asked: "converged".to_owned(),
                holds: status.converged || status.cut_off && args.stale,
                found: if status.cut_off { "cut off from the cluster" } else { found }.to_owned(),
            });
        }
        // Scripts count the nodes and then look up services, which fails until the agent has its cluster's state.
        if status.live > 1 && !args.ready {
            let joining_problem =
                fetch_readiness_problem(client)?.filter(|problem| problem.kind.ends_with(":alone"));
            conditions.extend(joining_problem.map(|problem| evaluate_readiness(Some(problem))));
        }
    }
    if args.ready {
        conditions.push(evaluate_readiness(fetch_readiness_problem(client)?));
    }
    if args.shared {
        conditions.push(evaluate_shared_keys(client)?);
    }
    for prefix in &args.spread {
        conditions.push(spread::evaluate(prefix, client)?);
    }
    for ServiceCondition { name, min_instances: min_count } in &args.services {
        let live_count = match client.get(&format!("/v1/services/{}?live=true", percent_encode(name))) {
            // If no instance is live, the agent returns the doubtful ones, which must not count.
            Ok(body) => output::parse_response::<Vec<InstanceBody>>(&body)?
                .iter()
                .filter(|instance| instance.live)
                .count(),
            // The node knows no instances until it has joined its cluster.
            Err(RequestError::ErrorResponse(problem)) if problem.kind.ends_with(":starting") => 0,
            Err(error) => return Err(error.into()),
        };
        let actual_text =
            format!("{} of {}", format_count(live_count, "live instance"), escape_for_terminal(name));
        let expected_text =
            format!("{} of {}", format_count(*min_count, "live instance"), escape_for_terminal(name));
        conditions.push(ConditionResult {
            asked: expected_text,
            holds: live_count >= *min_count,
            found: actual_text,
        });
    }
    Ok(conditions)
}

/// Requests `/readyz`. Returns the agent's error response if the agent is not ready, and `None` if it is.
fn fetch_readiness_problem(client: &AgentClient) -> Result<Option<ProblemBody>, PollError> {
    match client.get("/readyz") {
        Ok(_) => Ok(None),
        Err(RequestError::ErrorResponse(problem)) if problem.status == 503 => Ok(Some(problem)),
        Err(error) => Err(error.into()),
    }
}

fn evaluate_readiness(problem: Option<ProblemBody>) -> ConditionResult {
    ConditionResult {
        asked: "ready".to_owned(),
        holds: problem.is_none(),
        found: problem.map_or_else(|| "ready".to_owned(), |problem| problem.detail),
    }
}

fn evaluate_key_condition(
    condition: &KeyCondition,
    client: &AgentClient,
) -> Result<ConditionResult, PollError> {
    let mut is_owner_unknown = false;
    let value = match client.request_resolving_short_name(&condition.owner, |owner| {
        client.get(&key_url_path(owner, &condition.key))
    }) {
        Ok((_, body)) => Some(output::parse_response::<KeyEntryBody>(&body)?.value),
        Err(RequestError::ErrorResponse(problem))
            if problem.status == 404 || problem.kind.ends_with(":starting") =>
        {
            is_owner_unknown = problem.kind.ends_with(":no-such-node");
            None
        }
        Err(error) => return Err(error.into()),
    };
    let full_key =
        format!("{}/{}", escape_for_terminal(&condition.owner), escape_for_terminal(&condition.key));
    Ok(ConditionResult {
        asked: match &condition.expected_value {
            Some(value) => format!("{full_key} = {}", escape_for_terminal(value)),
            None => format!("{full_key} exists"),
        },
        holds: match &condition.expected_value {
            Some(expected) => value == Some(ValueBody::Text(expected.clone())),
            None => value.is_some(),
        },
        found: match value {
            Some(ValueBody::Text(text)) => format!("{full_key} = {}", escape_for_terminal(&text)),
            Some(ValueBody::Base64(_)) => format!("{full_key} is not text"),
            None if is_owner_unknown => format!("{UNKNOWN_OWNER}{}", escape_for_terminal(&condition.owner)),
            None => format!("{full_key} does not exist"),
        },
    })
}

/// Describes the actual and the expected state for each condition that does not hold.
fn describe_unmet_conditions(conditions: &[ConditionResult]) -> String {
    let unmet = conditions.iter().filter(|condition| !condition.holds);
    unmet
        .map(|condition| format!("{} (expected: {})", condition.found, condition.asked))
        .collect::<Vec<_>>()
        .join(" · ")
}

fn report_outcome(outcome: &WaitOutcome, args: &WaitArgs, client: &AgentClient) -> Result<(), CliError> {
    let WaitOutcome { met, after_ms, conditions } = outcome;
    if !args.client_args.output_args.output.is_human_readable() {
        output::print_line(&serde_json::to_string(outcome).expect("text and numbers are JSON"))?;
    }
    if *met {
        if !args.client_args.output_args.output.is_human_readable() {
            return Ok(());
        }
        let actual_states: Vec<_> = conditions.iter().map(|condition| condition.found.as_str()).collect();
        return output::print_line(&format!("{}, after {after_ms} ms", actual_states.join(" · ")));
    }
    let mut unmet = conditions.iter().filter(|condition| !condition.holds);
    let lacks_service =
        !args.services.is_empty() && unmet.any(|condition| condition.asked.contains(" live instance"));
    let service_hint = if lacks_service { "check the instances with `tidings services`, " } else { "" };
    let drain_hint = drain_hint::find(args, conditions, client).unwrap_or_default();
    let lacks_node = conditions.iter().any(|condition| condition.found.starts_with(UNKNOWN_OWNER));
    let owner_hint = if lacks_node && args.owner.is_none() {
        "--key takes the text before the first slash for a node, so add `--owner NODE` or `--owner @self` if that \
         text belongs to the key; otherwise "
    } else {
        ""
    };
    Err(CliError::new(
        ExitKind::TimedOut,
        format!(
            "timed out after {}: {}",
            humantime::format_duration(args.timeout),
            describe_unmet_conditions(conditions)
        ),
        format!(
            "{drain_hint}{owner_hint}{service_hint}look for problems with `tidings status --api {}`, or increase --timeout",
            args.client_args.endpoint()
        ),
    ))
}

/// Begins the description of a `--key` condition whose owner the agent does not know.
const UNKNOWN_OWNER: &str = "there is no node ";

/// The delay after which the command prints the unmet conditions once, if stderr is a terminal.
const PROGRESS_MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// The interval between polls. It is short compared with the gossip interval, and long compared with the
/// agent's response time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The minimum timeout of an HTTP request to the agent. It allows one last poll after the overall timeout has
/// expired, so that the error can report the actual state.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_key_condition(text: &str) -> Option<(String, String, Option<String>)> {
        text.parse::<KeyCondition>()
            .ok()
            .map(|condition| (condition.owner, condition.key, condition.expected_value))
    }

    #[test]
    fn key_condition_parses_into_owner_key_and_value() {
        let expected_parts =
            |owner: &str, key: &str, value: &str| Some((owner.into(), key.into(), Some(value.to_owned())));
        assert_eq!(parse_key_condition("api-1/port=80"), expected_parts("api-1", "port", "80"));
        assert_eq!(parse_key_condition("@self/a/b=c=d/e"), expected_parts("@self", "a/b", "c=d/e"));
        assert_eq!(parse_key_condition("a/k="), expected_parts("a", "k", ""));
        assert_eq!(parse_key_condition(r"a/x\=y=v\=w"), expected_parts("a", "x=y", r"v\=w"));
        assert_eq!(parse_key_condition("a/k"), Some(("a".into(), "k".into(), None)), "any value will do");
        for text in ["", "a", "a/", "a=v", "/k=v", "a/=v"] {
            assert_eq!(parse_key_condition(text), None, "{text:?}");
        }
    }
}
