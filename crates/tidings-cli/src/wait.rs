//! `tidings wait`: returns when all that is asked holds at once.

use std::io::{self, IsTerminal as _, Write as _};
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tidings_api::body::{EntryBody, InstanceBody, ProblemBody, StatusBody, ValueBody};
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::{count, visible};

use crate::client::{CallError, Client, To, escape, key_path};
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
    pub(crate) services: Vec<ServiceIs>,
    /// The key exists, or has this value; write = in a key as \=. May be given several times
    #[arg(long = "key", id = "keys", value_name = "OWNER/KEY[=VALUE]")]
    pub(crate) keys: Vec<KeyIs>,
    /// How long to wait. The agent has at least a second for each answer
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) to: To,
}

/// The condition that a service has so many live instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServiceIs {
    name: String,
    least: usize,
}

/// The condition that a key has a value, or any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyIs {
    owner: String,
    key: String,
    value: Option<String>,
}

/// The conditions, and whether all of them held at the last look.
#[derive(Debug, Serialize)]
struct Outcome {
    met: bool,
    after_ms: u128,
    conditions: Vec<Condition>,
}

/// A condition, and what was found.
#[derive(Debug, Serialize)]
struct Condition {
    asked: String,
    holds: bool,
    found: String,
}

impl FromStr for ServiceIs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, number) = text.split_once('=').unwrap_or((text, "1"));
        let least = number.parse().map_err(|_| format!("{number:?} is not a number of instances"))?;
        Ok(Self { name: name.to_owned(), least })
    }
}

impl FromStr for KeyIs {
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
                Ok(Self { owner: owner.to_owned(), key, value: value.map(str::to_owned) })
            }
            _ => Err("not of the form OWNER/KEY or OWNER/KEY=VALUE".to_owned()),
        }
    }
}

/// Asks the agent until all conditions hold, or the time is up.
pub fn run(args: &WaitArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let client = Client::new(&args.to, args.timeout.max(LEAST_PATIENCE))?;
    let mut is_quiet = io::stderr().is_terminal();
    loop {
        let left = args.timeout.saturating_sub(began.elapsed());
        let look = look(args, &client.with_patience(left.max(LEAST_PATIENCE)));
        let up = args.timeout.saturating_sub(began.elapsed()).is_zero();
        match look {
            Ok(conditions) => {
                let met = conditions.iter().all(|condition| condition.holds);
                if met || up {
                    let outcome = Outcome { met, after_ms: began.elapsed().as_millis(), conditions };
                    return tell(&outcome, args);
                }
                if is_quiet && began.elapsed() >= NOTABLE {
                    // With stderr closed there is nobody to tell.
                    let _ = writeln!(io::stderr(), "waiting: {}", missing(&conditions));
                    is_quiet = false;
                }
            }
            // The agent may be about to start.
            Err(Failure::Told { exit: Exit::Unreachable, .. }) if !up => {}
            Err(failure) => return Err(failure),
        }
        thread::sleep(PAUSE.min(args.timeout.saturating_sub(began.elapsed())));
    }
}

/// Describes the number of live nodes. The conditions count suspected nodes as live, so the text says how many there are.
fn describe_live(live: usize, suspected: usize) -> String {
    if suspected == 0 {
        format!("{live} live")
    } else {
        format!("{} live and {suspected} suspected", live.saturating_sub(suspected))
    }
}

/// Asks the agent for all that the conditions are about.
fn look(args: &WaitArgs, client: &Client) -> Result<Vec<Condition>, Failure> {
    let mut conditions = Vec::new();
    if args.members.is_some() || args.at_least.is_some() || args.converged {
        let status: StatusBody = output::understand(&client.get("/v1/status")?)?;
        if let Some(members) = args.members {
            conditions.push(Condition {
                asked: format!("{members} live"),
                holds: status.live == members,
                found: describe_live(status.live, status.silent),
            });
        }
        if let Some(least) = args.at_least {
            conditions.push(Condition {
                asked: format!("at least {least} live"),
                holds: status.live >= least,
                found: describe_live(status.live, status.silent),
            });
        }
        if args.converged {
            conditions.push(Condition {
                asked: "converged".to_owned(),
                holds: status.converged,
                found: if status.converged { "converged" } else { "not converged" }.to_owned(),
            });
        }
        // Scripts count the nodes and then look up services, which fails until the agent has its cluster's state.
        if status.live > 1 && !args.ready {
            let joining = why_not_ready(client)?.filter(|problem| problem.kind.ends_with(":alone"));
            conditions.extend(joining.map(|problem| readiness(Some(problem))));
        }
    }
    if args.ready {
        conditions.push(readiness(why_not_ready(client)?));
    }
    for ServiceIs { name, least } in &args.services {
        let live = match client.get(&format!("/v1/services/{}?live=true", escape(name))) {
            // If none is live, the list has those that may be.
            Ok(all) => {
                output::understand::<Vec<InstanceBody>>(&all)?.iter().filter(|instance| instance.live).count()
            }
            // The node does not know any before it has joined its cluster.
            Err(CallError::Refused(problem)) if problem.kind.ends_with(":starting") => 0,
            Err(error) => return Err(error.into()),
        };
        let found = format!("{} of {}", count(live, "live instance"), visible(name));
        let asked = format!("{} of {}", count(*least, "live instance"), visible(name));
        conditions.push(Condition { asked, holds: live >= *least, found });
    }
    for wish in &args.keys {
        conditions.push(look_at_key(wish, client)?);
    }
    Ok(conditions)
}

/// Asks `/readyz`, and returns its problem if the agent is not ready.
fn why_not_ready(client: &Client) -> Result<Option<ProblemBody>, Failure> {
    match client.get("/readyz") {
        Ok(_) => Ok(None),
        Err(CallError::Refused(problem)) if problem.status == 503 => Ok(Some(problem)),
        Err(error) => Err(error.into()),
    }
}

fn readiness(problem: Option<ProblemBody>) -> Condition {
    Condition {
        asked: "ready".to_owned(),
        holds: problem.is_none(),
        found: problem.map_or_else(|| "ready".to_owned(), |problem| problem.detail),
    }
}

fn look_at_key(wish: &KeyIs, client: &Client) -> Result<Condition, Failure> {
    let value = match client.of_node(&wish.owner, |owner| client.get(&key_path(owner, &wish.key))) {
        Ok((_, body)) => Some(output::understand::<EntryBody>(&body)?.value),
        Err(CallError::Refused(problem)) if problem.status == 404 => None,
        Err(error) => return Err(error.into()),
    };
    let name = format!("{}/{}", visible(&wish.owner), visible(&wish.key));
    Ok(Condition {
        asked: match &wish.value {
            Some(value) => format!("{name} = {}", visible(value)),
            None => format!("{name} exists"),
        },
        holds: match &wish.value {
            Some(wanted) => value == Some(ValueBody::Text(wanted.clone())),
            None => value.is_some(),
        },
        found: match value {
            Some(ValueBody::Text(text)) => format!("{name} = {}", visible(&text)),
            Some(ValueBody::Base64(_)) => format!("{name} is not text"),
            None => format!("{name} does not exist"),
        },
    })
}

/// What was found where a condition does not hold, and what was asked for.
fn missing(conditions: &[Condition]) -> String {
    let open = conditions.iter().filter(|condition| !condition.holds);
    open.map(|open| format!("{} (asked: {})", open.found, open.asked)).collect::<Vec<_>>().join(" · ")
}

fn tell(outcome: &Outcome, args: &WaitArgs) -> Result<(), Failure> {
    let Outcome { met, after_ms, conditions } = outcome;
    if !args.to.print.output.is_for_people() {
        output::line(&serde_json::to_string(outcome).expect("text and numbers are JSON"))?;
    }
    if *met {
        if !args.to.print.output.is_for_people() {
            return Ok(());
        }
        let found: Vec<_> = conditions.iter().map(|condition| condition.found.as_str()).collect();
        return output::line(&format!("{}, after {after_ms} ms", found.join(" · ")));
    }
    let mut open = conditions.iter().filter(|condition| !condition.holds);
    let lacks_service = !args.services.is_empty() && open.any(|open| open.asked.contains(" live instance"));
    let why = if lacks_service { "see why with `tidings services`, " } else { "" };
    Err(Failure::new(
        Exit::Late,
        format!("timed out after {}: {}", humantime::format_duration(args.timeout), missing(conditions)),
        format!(
            "{why}see the cause with `tidings status --api {}`, or allow more with --timeout",
            args.to.api()
        ),
    ))
}

/// After how long people at a terminal read what is waited for.
const NOTABLE: Duration = Duration::from_secs(1);

/// How long to wait before the agent is asked again. This is short compared with an interval of gossip, and long
/// compared with the time that an answer takes.
const PAUSE: Duration = Duration::from_millis(50);

/// The least time that an answer may take. So the agent can still be asked when the time is up, and the error says what
/// was found.
const LEAST_PATIENCE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<(String, String, Option<String>)> {
        text.parse::<KeyIs>().ok().map(|wish| (wish.owner, wish.key, wish.value))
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
