//! `tidings wait`: returns when all that is asked holds at once.

use std::io::{self, IsTerminal as _, Write as _};
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidings_api::body::{InstanceBody, KeyEntryBody, ProblemBody, StatusBody, ValueBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{escape_for_terminal, format_count};

use crate::client::{Client, ClientArgs, RequestError, key_path, percent_encode};
use crate::output;

/// The flags of `wait`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("condition").required(true).multiple(true)
          .args(["members", "at_least", "converged", "ready", "services", "keys"]))]
pub struct WaitArgs {
    /// Exactly this many nodes are live, including the agent's own
    #[arg(long, value_name = "NUMBER")]
    pub(crate) members: Option<usize>,
    /// At least this many nodes are live
    #[arg(long, value_name = "NUMBER")]
    pub(crate) at_least: Option<usize>,
    /// The last exchanges of the agent's node found no missing updates
    #[arg(long)]
    pub(crate) converged: bool,
    /// The agent's node has joined its cluster, as /readyz reports
    #[arg(long)]
    pub(crate) ready: bool,
    /// The service has at least one live instance, or this many. May be given several times
    #[arg(long = "service", id = "services", value_name = "NAME[=NUMBER]")]
    pub(crate) services: Vec<ServiceCondition>,
    /// The key exists, or has this value; write = in a key as \=. May be given several times
    #[arg(long = "key", id = "keys", value_name = "OWNER/KEY[=VALUE]")]
    pub(crate) keys: Vec<KeyCondition>,
    /// How long to wait. The agent has at least a second for each answer
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) to: ClientArgs,
}

/// The condition that a service has so many live instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceCondition {
    name: String,
    min_instances: usize,
}

/// The condition that a key has a value, or any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyCondition {
    owner: String,
    key: String,
    expected_value: Option<String>,
}

/// The conditions, and whether all of them held at the last look.
#[derive(Debug, Serialize)]
struct WaitOutcome {
    met: bool,
    after_ms: u128,
    conditions: Vec<ConditionResult>,
}

/// A condition, and what was found.
#[derive(Debug, Serialize)]
struct ConditionResult {
    asked: String,
    holds: bool,
    found: String,
}

impl FromStr for ServiceCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, number) = text.split_once('=').unwrap_or((text, "1"));
        let least = number.parse().map_err(|_| format!("{number:?} is not a number of instances"))?;
        Ok(Self { name: name.to_owned(), min_instances: least })
    }
}

impl FromStr for KeyCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let split = text.split_once('/').map(|(owner, rest)| {
            // The first `=` that has no backslash before it.
            let at = rest.match_indices('=').map(|(at, _)| at).find(|at| !rest[..*at].ends_with('\\'));
            let (key, value) = at.map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 1..])));
            (owner, key.replace("\\=", "="), value)
        });
        match split {
            Some((owner, key, value)) if !owner.is_empty() && !key.is_empty() => {
                Ok(Self { owner: owner.to_owned(), key, expected_value: value.map(str::to_owned) })
            }
            _ => Err("not of the form OWNER/KEY or OWNER/KEY=VALUE".to_owned()),
        }
    }
}

/// Asks the agent until all conditions hold, or the time is up.
pub fn run(args: &WaitArgs) -> Result<(), CliError> {
    let began = Instant::now();
    let client = Client::new(&args.to, args.timeout.max(MIN_REQUEST_TIMEOUT))?;
    let mut is_quiet = io::stderr().is_terminal();
    loop {
        let left = args.timeout.saturating_sub(began.elapsed());
        let look = evaluate_conditions(args, &client.with_timeout(left.max(MIN_REQUEST_TIMEOUT)));
        let up = args.timeout.saturating_sub(began.elapsed()).is_zero();
        match look {
            Ok(conditions) => {
                let met = conditions.iter().all(|condition| condition.holds);
                if met || up {
                    let outcome = WaitOutcome { met, after_ms: began.elapsed().as_millis(), conditions };
                    return report_outcome(&outcome, args);
                }
                if is_quiet && began.elapsed() >= PROGRESS_MESSAGE_DELAY {
                    // With stderr closed there is nobody to tell.
                    let _ = writeln!(io::stderr(), "waiting: {}", describe_unmet_conditions(&conditions));
                    is_quiet = false;
                }
            }
            // The agent may be about to start.
            Err(CliError::Message { exit_kind: ExitKind::AgentUnreachable, .. }) if !up => {}
            Err(failure) => return Err(failure),
        }
        thread::sleep(POLL_INTERVAL.min(args.timeout.saturating_sub(began.elapsed())));
    }
}

/// Describes the number of live nodes. The conditions count suspected nodes as live, so the text says how many there are.
fn describe_live_count(live: usize, suspected: usize) -> String {
    if suspected == 0 {
        format!("{live} live")
    } else {
        format!("{} live and {suspected} suspected", live.saturating_sub(suspected))
    }
}

/// Asks the agent for all that the conditions are about.
fn evaluate_conditions(args: &WaitArgs, client: &Client) -> Result<Vec<ConditionResult>, CliError> {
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
        if let Some(least) = args.at_least {
            conditions.push(ConditionResult {
                asked: format!("at least {least} live"),
                holds: status.live >= least,
                found: describe_live_count(status.live, status.silent),
            });
        }
        if args.converged {
            conditions.push(ConditionResult {
                asked: "converged".to_owned(),
                holds: status.converged,
                found: if status.converged { "converged" } else { "not converged" }.to_owned(),
            });
        }
        // Scripts count the nodes and then look up services, which fails until the agent has its cluster's state.
        if status.live > 1 && !args.ready {
            let joining = fetch_readiness_problem(client)?.filter(|problem| problem.kind.ends_with(":alone"));
            conditions.extend(joining.map(|problem| readiness_condition(Some(problem))));
        }
    }
    if args.ready {
        conditions.push(readiness_condition(fetch_readiness_problem(client)?));
    }
    for ServiceCondition { name, min_instances: least } in &args.services {
        let live = match client.get(&format!("/v1/services/{}?live=true", percent_encode(name))) {
            // If none is live, the list has those that may be.
            Ok(all) => output::parse_response::<Vec<InstanceBody>>(&all)?
                .iter()
                .filter(|instance| instance.live)
                .count(),
            // The node does not know any before it has joined its cluster.
            Err(RequestError::Refused(problem)) if problem.kind.ends_with(":starting") => 0,
            Err(error) => return Err(error.into()),
        };
        let found = format!("{} of {}", format_count(live, "live instance"), escape_for_terminal(name));
        let asked = format!("{} of {}", format_count(*least, "live instance"), escape_for_terminal(name));
        conditions.push(ConditionResult { asked, holds: live >= *least, found });
    }
    for wish in &args.keys {
        conditions.push(evaluate_key_condition(wish, client)?);
    }
    Ok(conditions)
}

/// Asks `/readyz`, and returns its problem if the agent is not ready.
fn fetch_readiness_problem(client: &Client) -> Result<Option<ProblemBody>, CliError> {
    match client.get("/readyz") {
        Ok(_) => Ok(None),
        Err(RequestError::Refused(problem)) if problem.status == 503 => Ok(Some(problem)),
        Err(error) => Err(error.into()),
    }
}

fn readiness_condition(problem: Option<ProblemBody>) -> ConditionResult {
    ConditionResult {
        asked: "ready".to_owned(),
        holds: problem.is_none(),
        found: problem.map_or_else(|| "ready".to_owned(), |problem| problem.detail),
    }
}

fn evaluate_key_condition(wish: &KeyCondition, client: &Client) -> Result<ConditionResult, CliError> {
    let value = match client
        .request_resolving_short_name(&wish.owner, |owner| client.get(&key_path(owner, &wish.key)))
    {
        Ok((_, body)) => Some(output::parse_response::<KeyEntryBody>(&body)?.value),
        Err(RequestError::Refused(problem)) if problem.status == 404 => None,
        Err(error) => return Err(error.into()),
    };
    let name = format!("{}/{}", escape_for_terminal(&wish.owner), escape_for_terminal(&wish.key));
    Ok(ConditionResult {
        asked: match &wish.expected_value {
            Some(value) => format!("{name} = {}", escape_for_terminal(value)),
            None => format!("{name} exists"),
        },
        holds: match &wish.expected_value {
            Some(wanted) => value == Some(ValueBody::Text(wanted.clone())),
            None => value.is_some(),
        },
        found: match value {
            Some(ValueBody::Text(text)) => format!("{name} = {}", escape_for_terminal(&text)),
            Some(ValueBody::Base64(_)) => format!("{name} is not text"),
            None => format!("{name} does not exist"),
        },
    })
}

/// What was found where a condition does not hold, and what was asked for.
fn describe_unmet_conditions(conditions: &[ConditionResult]) -> String {
    let open = conditions.iter().filter(|condition| !condition.holds);
    open.map(|open| format!("{} (asked: {})", open.found, open.asked)).collect::<Vec<_>>().join(" · ")
}

fn report_outcome(outcome: &WaitOutcome, args: &WaitArgs) -> Result<(), CliError> {
    let WaitOutcome { met, after_ms, conditions } = outcome;
    if !args.to.print.output.is_human_readable() {
        output::print_line(&serde_json::to_string(outcome).expect("text and numbers are JSON"))?;
    }
    if *met {
        if !args.to.print.output.is_human_readable() {
            return Ok(());
        }
        let found: Vec<_> = conditions.iter().map(|condition| condition.found.as_str()).collect();
        return output::print_line(&format!("{}, after {after_ms} ms", found.join(" · ")));
    }
    let mut open = conditions.iter().filter(|condition| !condition.holds);
    let lacks_service = !args.services.is_empty() && open.any(|open| open.asked.contains(" live instance"));
    let why = if lacks_service { "see why with `tidings services`, " } else { "" };
    Err(CliError::new(
        ExitKind::TimedOut,
        format!(
            "timed out after {}: {}",
            humantime::format_duration(args.timeout),
            describe_unmet_conditions(conditions)
        ),
        format!(
            "{why}see the cause with `tidings status --api {}`, or allow more with --timeout",
            args.to.endpoint()
        ),
    ))
}

/// After how long people at a terminal read what is waited for.
const PROGRESS_MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// How long to wait before the agent is asked again. This is short compared with an interval of gossip, and long
/// compared with the time that an answer takes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The least time that an answer may take. So the agent can still be asked when the time is up, and the error says what
/// was found.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<(String, String, Option<String>)> {
        text.parse::<KeyCondition>().ok().map(|wish| (wish.owner, wish.key, wish.expected_value))
    }

    #[test]
    fn a_wish_splits_at_the_first_slash_and_the_first_equals_sign_after_it() {
        let parts =
            |owner: &str, key: &str, value: &str| Some((owner.into(), key.into(), Some(value.to_owned())));
        assert_eq!(parse("api-1/port=80"), parts("api-1", "port", "80"));
        assert_eq!(parse("@self/a/b=c=d/e"), parts("@self", "a/b", "c=d/e"));
        assert_eq!(parse("a/k="), parts("a", "k", ""));
        assert_eq!(parse(r"a/x\=y=v\=w"), parts("a", "x=y", r"v\=w"));
        assert_eq!(parse("a/k"), Some(("a".into(), "k".into(), None)), "any value will do");
        for text in ["", "a", "a/", "a=v", "/k=v", "a/=v"] {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }
}
