//! What clients ask for: the path, the query and the method of a request.

use std::time::Duration;

use serde_json::Value;

use crate::check::Status;
use crate::directory::{Subject, fold_case};
use crate::fields::{self, Fields};
use crate::filter::Filter;
use crate::filter::schema::{self, Type};
use crate::refusal::Refusal;

/// What a request asks for.
#[derive(Debug)]
pub enum Asked {
    /// An answer from the directory.
    Question(Question),
    /// A change at this agent.
    Change(Change),
}

/// A question to the directory.
#[derive(Debug)]
pub struct Question {
    pub(crate) read: Read,
    /// What it is about. `None` if it is only about this agent: then it has no index, and never waits.
    pub subject: Option<Subject>,
    /// The index that the client had last. It waits for a later one, unless this is 0.
    pub index: u64,
    /// How long it waits at most.
    pub wait: Duration,
    /// Whether the answer is for people.
    pub is_pretty: bool,
    pub(crate) is_passing: bool,
    pub(crate) tags: Vec<String>,
    pub(crate) has_node_meta: bool,
    pub(crate) near: Option<String>,
    filter: Option<Filter>,
}

/// What to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Read {
    Own,
    Host,
    OwnServices,
    OwnService(String),
    OwnChecks,
    Members,
    Leader,
    Peers,
    Datacenters,
    Nodes,
    Node(String),
    /// All names of services with their tags.
    Names,
    Flat(String),
    Health(String),
    Checks(Checks),
    /// A list that is always empty.
    None,
    /// A key, which is never there.
    NoKey,
}

impl Read {
    /// The type of the items that `?filter` selects. `None` if the route ignores that parameter.
    fn filtered_type(&self) -> Option<Type> {
        match self {
            Self::Nodes => Some(schema::NODE),
            Self::OwnServices | Self::Node(_) => Some(schema::SERVICE),
            Self::OwnChecks | Self::Checks(_) => Some(schema::CHECK),
            Self::Names | Self::Flat(_) => Some(schema::CATALOG_ENTRY),
            Self::Health(_) => Some(schema::HEALTH_ENTRY),
            Self::Own
            | Self::Host
            | Self::OwnService(_)
            | Self::Members
            | Self::Leader
            | Self::Peers
            | Self::Datacenters
            | Self::None
            | Self::NoKey => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Checks {
    OfService(String),
    OfNode(String),
    OfStatus(Status),
    All,
}

/// A change at this agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Register the instance in the body.
    Register {
        /// Whether checks that the body lacks are removed.
        replaces_checks: bool,
    },
    /// Deregister the instance with this ID.
    Deregister(String),
    /// Take an instance out of service, or put it back.
    Maintain {
        /// Its ID.
        id: String,
        /// Whether it is taken out.
        is_on: bool,
        /// Why.
        reason: String,
    },
    /// Add the check in the body to an instance.
    RegisterCheck,
    /// Remove the check with this ID.
    DeregisterCheck(String),
    /// Take a heartbeat.
    Hear {
        /// The ID of the check.
        check: String,
        /// How the instance is.
        status: Status,
        /// What it says of that.
        output: String,
    },
}

/// How long a question waits if it does not say so, and at most.
const WAIT: Duration = Duration::from_secs(300);
const LONGEST: Duration = Duration::from_secs(600);

/// The pairs of a query.
struct Query<'a>(&'a [(String, String)]);

impl Query<'_> {
    fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn given(&self, name: &str) -> Option<&str> {
        self.first(name).filter(|value| !value.is_empty())
    }

    /// Whether it is there: alone, or with a word that says yes.
    fn flag(&self, name: &str) -> Result<bool, Refusal> {
        match self.first(name) {
            None => Ok(false),
            Some("") => Ok(true),
            Some(text) => {
                fields::flag(text).ok_or_else(|| Refusal::bad(format!("Invalid value for ?{name}")))
            }
        }
    }
}

impl Asked {
    /// Reads a request: its method, the decoded parts of its path after `/v1/`, its query, and its body.
    ///
    /// # Errors
    /// It is not understood, or asks for what an agent of Tidings never does.
    pub fn read(
        method: &str,
        path: &[String],
        query: &[(String, String)],
        body: &[u8],
        datacenter: &str,
    ) -> Result<Self, Refusal> {
        let query = Query(query);
        // A name may have slashes that were not escaped.
        let rest = |from: usize| path.get(from..).unwrap_or_default().join("/");
        let parts: Vec<_> = path.iter().map(String::as_str).collect();
        let parts = parts.as_slice();
        refuse(method, parts)?;
        if method == "PUT" {
            let change = change(parts, &query, body, &rest)?;
            return change.map(Self::Change).ok_or_else(|| no_such_route(method, path));
        }
        let Some((read, subject)) = question(parts, &rest).filter(|_| method == "GET") else {
            return Err(no_such_route(method, path));
        };
        Question::read(read, subject, &query, datacenter).map(Self::Question)
    }
}

fn no_such_route(method: &str, path: &[String]) -> Refusal {
    let text = format!(
        "this agent of Tidings has no {method} /v1/{}: it serves Consul's API of services",
        path.join("/")
    );
    Refusal::new(404, text)
}

/// Refuses what needs one order of all writes, or a service mesh. Half of it would be worse than nothing.
fn refuse(method: &str, parts: &[&str]) -> Result<(), Refusal> {
    let is_read = method == "GET";
    Err(Refusal::denied(match *parts {
        ["kv", ..] if !is_read => {
            "Tidings has no store with one order of writes: keep configuration elsewhere".to_owned()
        }
        ["session", ..] if is_read => return Ok(()),
        ["session" | "txn", ..] => {
            "Tidings has no locks, sessions and transactions, since no node leads".to_owned()
        }
        ["catalog", "register" | "deregister"] => {
            "only the agent of a node changes its services: use /v1/agent/service/ there".to_owned()
        }
        [
            what @ ("acl" | "connect" | "config" | "discovery-chain" | "event" | "exported-services"
            | "operator" | "peering" | "peerings" | "query" | "snapshot"),
            ..,
        ]
        | [
            "agent",
            what @ ("connect" | "force-leave" | "join" | "leave" | "maintenance" | "monitor" | "reload"
            | "token"),
            ..,
        ] => {
            format!("Tidings serves no {what}")
        }
        _ => return Ok(()),
    }))
}

fn change(
    parts: &[&str],
    query: &Query<'_>,
    body: &[u8],
    rest: &impl Fn(usize) -> String,
) -> Result<Option<Change>, Refusal> {
    Ok(Some(match *parts {
        ["agent", "service", "register"] => {
            Change::Register { replaces_checks: query.flag("replace-existing-checks")? }
        }
        ["agent", "service", "deregister", _, ..] => Change::Deregister(rest(3)),
        ["agent", "service", "maintenance", _, ..] => {
            let Some(is_on) = query.given("enable") else {
                return Err(Refusal::bad("Missing value for enable"));
            };
            let is_on = fields::flag(is_on)
                .ok_or_else(|| Refusal::bad(format!("Invalid value for enable: {is_on:?}")))?;
            Change::Maintain {
                id: rest(3),
                is_on,
                reason: query.first("reason").unwrap_or_default().to_owned(),
            }
        }
        ["agent", "check", "register"] => Change::RegisterCheck,
        ["agent", "check", "deregister", _, ..] => Change::DeregisterCheck(rest(3)),
        ["agent", "check", how @ ("pass" | "warn" | "fail"), _, ..] => {
            let status = match how {
                "pass" => Status::Passing,
                "warn" => Status::Warning,
                _ => Status::Critical,
            };
            Change::Hear {
                check: rest(3),
                status,
                output: query.first("note").unwrap_or_default().to_owned(),
            }
        }
        ["agent", "check", "update", _, ..] => {
            let mut fields = Fields::of_body(body)?;
            let given = fields.text("status")?;
            let status = Status::named(&given)
                .ok_or_else(|| Refusal::bad(format!("Invalid check status: '{given}'")))?;
            Change::Hear { check: rest(3), status, output: fields.text("output")? }
        }
        _ => return Ok(None),
    }))
}

fn question(parts: &[&str], rest: &impl Fn(usize) -> String) -> Option<(Read, Option<Subject>)> {
    let all = |read| (read, Some(Subject::All));
    let of_service = |read: fn(String) -> Read| (read(rest(2)), Some(Subject::Service(fold_case(&rest(2)))));
    Some(match *parts {
        ["agent", "self"] => (Read::Own, None),
        ["agent", "host"] => (Read::Host, None),
        ["agent", "services"] => (Read::OwnServices, None),
        ["agent", "service", _, ..] => (Read::OwnService(rest(2)), None),
        ["agent", "checks"] => (Read::OwnChecks, None),
        ["agent", "members"] => (Read::Members, None),
        ["status", "leader"] => (Read::Leader, None),
        ["status", "peers"] => (Read::Peers, None),
        ["catalog", "datacenters"] => (Read::Datacenters, None),
        ["catalog", "nodes"] => all(Read::Nodes),
        ["catalog", "node", _, ..] => all(Read::Node(rest(2))),
        ["catalog", "services"] => all(Read::Names),
        ["catalog", "service", _, ..] => of_service(Read::Flat),
        ["health", "service", _, ..] => of_service(Read::Health),
        ["health", "checks", _, ..] => of_service(|name| Read::Checks(Checks::OfService(name))),
        ["health", "node", _, ..] => all(Read::Checks(Checks::OfNode(rest(2)))),
        ["health", "state", "any"] => all(Read::Checks(Checks::All)),
        ["health", "state", status] => all(Read::Checks(Checks::OfStatus(Status::named(status)?))),
        ["health", "connect" | "ingress", _, ..] | ["catalog", "connect", _, ..] | ["session", ..] => {
            (Read::None, Some(Subject::Nothing))
        }
        ["kv", ..] => (Read::NoKey, Some(Subject::Nothing)),
        _ => return None,
    })
}

impl Question {
    fn read(
        read: Read,
        subject: Option<Subject>,
        query: &Query<'_>,
        datacenter: &str,
    ) -> Result<Self, Refusal> {
        if query.flag("stale")? && query.flag("consistent")? {
            return Err(Refusal::bad("Cannot specify ?stale with ?consistent, conflicting semantics."));
        }
        if query.given("dc").is_some_and(|dc| !dc.eq_ignore_ascii_case(datacenter)) {
            return Err(Refusal::new(500, "No path to datacenter"));
        }
        let index =
            query.given("index").map_or(Ok(0), str::parse).map_err(|_| Refusal::bad("Invalid index"))?;
        let wait = query
            .given("wait")
            .map_or(Some(WAIT), fields::span)
            .ok_or_else(|| Refusal::bad("Invalid wait time"))?;
        let all = |name: &str| {
            query
                .0
                .iter()
                .filter(|(key, value)| key == name && !value.is_empty())
                .map(|(_, value)| value.clone())
                .collect()
        };
        // Consul ignores `node-meta` where the route already names a node.
        let names_node = matches!(read, Read::Node(_) | Read::Checks(Checks::OfNode(_)));
        let has_node_meta = query.given("node-meta").is_some() && !names_node;
        let filter = query.given("filter").zip(read.filtered_type());
        let filter = filter.map(|(text, item_type)| Filter::parse(text, item_type)).transpose()?;
        Ok(Self {
            read,
            subject,
            index,
            wait: if wait.is_zero() { WAIT } else { wait.min(LONGEST) },
            is_pretty: query.first("pretty").is_some(),
            is_passing: query.flag("passing")?,
            tags: all("tag"),
            has_node_meta,
            near: query.given("near").map(str::to_owned),
            filter,
        })
    }

    pub(crate) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Whether the client's filter, if it has one, selects this item.
    pub(crate) fn takes(&self, one: &Value) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(one))
    }

    /// Whether it asks who leads. Clients take an empty answer as: nobody yet.
    #[must_use]
    pub fn is_for_leader(&self) -> bool {
        self.read == Read::Leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(method: &str, path: &str, query: &[(&str, &str)], body: &str) -> Result<Asked, Refusal> {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        let query: Vec<_> =
            query.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Asked::read(method, &path, &query, body.as_bytes(), "dc1")
    }

    fn status(method: &str, path: &str) -> u16 {
        read(method, path, &[], "").map_or_else(|refusal| refusal.status, |_| 200)
    }

    #[test]
    fn what_needs_one_order_of_writes_is_refused() {
        for (method, path, expected) in [
            ("GET", "kv/config/web", 200),
            ("GET", "session/list", 200),
            ("PUT", "kv/config/web", 403),
            ("DELETE", "kv/config/web", 403),
            ("PUT", "session/create", 403),
            ("PUT", "txn", 403),
            ("PUT", "catalog/register", 403),
            ("GET", "acl/tokens", 403),
            ("GET", "connect/ca/roots", 403),
            ("GET", "agent/connect/ca/leaf/web", 403),
            ("GET", "agent/services", 200),
            ("POST", "agent/service/register", 404),
            ("PUT", "agent/service/deregister", 404),
            ("GET", "nothing", 404),
            ("GET", "", 404),
        ] {
            assert_eq!(status(method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn a_query_is_taken_as_clients_write_it() {
        let ask = |query: &[(&str, &str)]| match read("GET", "health/service/a.b/c", query, "") {
            Ok(Asked::Question(question)) => Ok(question),
            Ok(Asked::Change(change)) => panic!("{change:?}"),
            Err(refusal) => Err(refusal.status),
        };
        let usual = ask(&[]).expect("a question");
        assert_eq!((usual.index, usual.wait, usual.is_passing), (0, WAIT, false));
        assert_eq!(usual.subject, Some(Subject::Service("a.b/c".to_owned())));
        let full = [
            ("index", "7"),
            ("wait", "20m"),
            ("passing", ""),
            ("tag", "a"),
            ("tag", "b"),
            ("tag", ""),
            ("dc", "DC1"),
            ("cached", ""),
        ];
        let full = ask(&full).expect("a question");
        assert_eq!((full.index, full.wait, full.is_passing, full.tags.len()), (7, LONGEST, true, 2));
        for (wrong, expected) in [
            (&[("index", "-1")][..], 400),
            (&[("wait", "soon")], 400),
            (&[("passing", "perhaps")], 400),
            (&[("stale", ""), ("consistent", "")], 400),
            (&[("filter", "a ==")], 400),
            (&[("dc", "dc2")], 500),
        ] {
            assert_eq!(ask(wrong).err(), Some(expected), "{wrong:?}");
        }
    }

    #[test]
    fn heartbeats_say_their_status() {
        let hear = |status, output: &str| Change::Hear {
            check: "service:a/b".to_owned(),
            status,
            output: output.to_owned(),
        };
        for (path, query, body, expected) in [
            ("agent/check/pass/service:a/b", &[("note", "fine")][..], "", hear(Status::Passing, "fine")),
            ("agent/check/warn/service:a/b", &[], "", hear(Status::Warning, "")),
            (
                "agent/check/update/service:a/b",
                &[],
                r#"{"status": "critical", "Output": "x"}"#,
                hear(Status::Critical, "x"),
            ),
        ] {
            assert!(
                matches!(read("PUT", path, query, body), Ok(Asked::Change(change)) if change == expected),
                "{path}"
            );
        }
    }
}
