//! Parses the method, path and query of a Consul API request into a read or a write.
//!
//! Features that need consensus, such as sessions and transactions, are rejected with 403,
//! as are the service mesh and cluster administration. Reads of sessions succeed, but find nothing. Unless the
//! agent passes `kv/` to [`KvRequest`], keys are treated like sessions.

mod agent_command;
mod kv;
mod query_params;

use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use crate::error::RequestError;
use crate::filter::Filter;
use crate::filter::schema::{self, FieldType};
use crate::health_check::Status;
use crate::json_fields::{self, JsonFields};
use crate::service_catalog::{WatchScope, lowercase_service_name};
pub use agent_command::AgentCommand;
pub use kv::KvRequest;
use query_params::QueryParams;

/// A parsed request to the Consul API.
#[derive(Debug)]
pub enum ApiRequest {
    /// A read, which the [`Directory`](crate::Directory) answers.
    Question(ReadRequest),
    /// A write to the instances or checks of this agent.
    Change(WriteRequest),
    /// A request that acts on the whole agent.
    Command(AgentCommand),
}

/// A parsed read request: its endpoint, its filters and its blocking-query parameters.
#[derive(Debug)]
pub struct ReadRequest {
    pub(crate) endpoint: ReadEndpoint,
    /// The data that the request watches as a blocking query. `None` for endpoints that have no index,
    /// such as those under `/v1/agent`.
    pub subject: Option<WatchScope>,
    /// The last blocking-query index that the client saw (`?index`). The request blocks until the data has a
    /// higher index. With 0, the request does not block.
    pub index: u64,
    /// The longest time for which the request blocks (`?wait`).
    pub wait: Duration,
    /// Whether the client asked for indented JSON (`?pretty`).
    pub is_pretty: bool,
    pub(crate) passing_only: bool,
    /// Whether the client prefers an outdated answer to an error (`?stale`).
    pub(crate) allows_stale: bool,
    pub(crate) required_tags: Vec<String>,
    /// Whether `?node-meta` asks for metadata that Tidings nodes do not have.
    pub(crate) excludes_all_nodes: bool,
    /// Whether the client is on another machine, so that lookups must leave out the instances at loopback addresses.
    pub is_from_other_machine: bool,
    /// The hash of the service definition that the client last saw (`?hash`).
    pub(crate) content_hash: Option<String>,
    pub(crate) wants_plain_text: bool,
    pub(crate) sort_near_node: Option<String>,
    filter: Option<Box<Filter>>,
}

/// The endpoint that a read request addresses. Most variants are named after their path under `/v1/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadEndpoint {
    AgentSelf,
    AgentHost,
    AgentVersion,
    AgentMetrics,
    AgentServices,
    AgentService(String),
    AgentChecks,
    AgentHealth(LocalServiceSelector),
    AgentMembers,
    StatusLeader,
    StatusPeers,
    CatalogDatacenters,
    CatalogNodes,
    CatalogNode(String),
    CatalogNodeServices(String),
    /// `catalog/services`: the names of all services, with their tags.
    CatalogServices,
    CatalogService(String),
    HealthService(String),
    HealthChecks(HealthCheckSelector),
    /// An endpoint that always returns an empty list, because Tidings lacks the feature. An example is
    /// Consul's sessions.
    AlwaysEmptyList,
    /// A read of `/v1/kv`. The agent has no Consul key-value store, so it reports every key as missing.
    MissingKvKey,
}

impl ReadEndpoint {
    /// Returns the type of the items that `?filter` selects, or `None` if the endpoint ignores that
    /// parameter.
    fn filter_item_type(&self) -> Option<FieldType> {
        match self {
            Self::CatalogNodes => Some(schema::NODE_SCHEMA),
            Self::AgentMembers => Some(schema::MEMBER_SCHEMA),
            Self::AgentServices | Self::CatalogNode(_) | Self::CatalogNodeServices(_) => {
                Some(schema::SERVICE_SCHEMA)
            }
            Self::AgentChecks | Self::HealthChecks(_) => Some(schema::HEALTH_CHECK_SCHEMA),
            Self::CatalogServices | Self::CatalogService(_) => Some(schema::CATALOG_ENTRY_SCHEMA),
            Self::HealthService(_) => Some(schema::HEALTH_ENTRY_SCHEMA),
            Self::AgentSelf
            | Self::AgentHost
            | Self::AgentVersion
            | Self::AgentMetrics
            | Self::AgentService(_)
            | Self::AgentHealth(_)
            | Self::StatusLeader
            | Self::StatusPeers
            | Self::CatalogDatacenters
            | Self::AlwaysEmptyList
            | Self::MissingKvKey => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HealthCheckSelector {
    ByService(String),
    ByNode(String),
    ByStatus(Status),
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LocalServiceSelector {
    Id(String),
    Name(String),
}

/// A parsed request to change the instances or checks of this agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteRequest {
    /// Registers the instance defined in the request body.
    Register {
        /// Whether existing checks that the body does not define are removed (`?replace-existing-checks`).
        replaces_checks: bool,
    },
    /// Deregisters the instance with the given service ID.
    Deregister(String),
    /// Turns an instance's maintenance mode on or off.
    Maintain {
        /// The service ID of the instance.
        id: String,
        /// Whether maintenance mode is turned on, which takes the instance out of service.
        is_on: bool,
        /// The reason for the maintenance, or an empty string if none was given.
        reason: String,
    },
    /// Adds the check defined in the request body to an instance.
    RegisterCheck,
    /// Removes the check with the given check ID.
    DeregisterCheck(String),
    /// Updates a TTL check with the status that its instance reports.
    UpdateTtl {
        /// The ID of the TTL check.
        check: String,
        /// The status that the instance reports.
        status: Status,
        /// The text that the instance sent with the status, which may be empty.
        output: String,
    },
}

/// How long a blocking query waits if it has no `?wait` parameter.
const DEFAULT_BLOCKING_WAIT: Duration = Duration::from_secs(300);
/// The upper limit on `?wait`. Longer values are reduced to it.
const MAX_BLOCKING_WAIT: Duration = Duration::from_secs(600);

impl ApiRequest {
    /// Parses a request to the Consul API. `path` holds the decoded segments after `/v1/`, and `datacenter`
    /// is the name of this agent's datacentre.
    ///
    /// # Errors
    /// Returns the error response to send if the request is malformed, has an unknown route, names another
    /// datacentre, or asks for a feature that Tidings does not support.
    pub fn parse(
        method: &str,
        path: &[String],
        query: &[(String, String)],
        body: &[u8],
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        if let Some(command) = AgentCommand::parse(method, path, query)? {
            return Ok(Self::Command(command));
        }
        let query = QueryParams(query);
        // A name or ID may contain unescaped slashes, so it extends to the end of the path.
        let join_path_from = |start: usize| path.get(start..).unwrap_or_default().join("/");
        let segments: Vec<_> = path.iter().map(String::as_str).collect();
        let segments = segments.as_slice();
        reject_unsupported_route(method, segments)?;
        query.reject_unsupported(method == "PUT")?;
        reject_missing_name(segments)?;
        if method == "PUT" {
            let write_request = parse_write_route(segments, &query, body, &join_path_from)?;
            return write_request.map(Self::Change).ok_or_else(|| unknown_route_error(method, path));
        }
        if method != "GET" {
            return Err(unknown_route_error(method, path));
        }
        let Some((endpoint, scope)) = parse_read_route(segments, &join_path_from) else {
            return Err(unknown_route_error(method, path));
        };
        ReadRequest::from_query_params(endpoint, scope, &query, datacenter).map(Self::Question)
    }
}

fn unknown_route_error(method: &str, path: &[String]) -> RequestError {
    let text = format!(
        "Tidings does not implement {method} /v1/{}: it supports only the service discovery part \
         of Consul's API",
        path.join("/")
    );
    RequestError::new(404, text)
}

/// Returns a 403 error for the Consul routes that need something Tidings lacks: a total order of writes, a
/// service mesh or Consul's cluster administration. Partial support for these would be worse than none.
fn reject_unsupported_route(method: &str, segments: &[&str]) -> Result<(), RequestError> {
    let is_read = method == "GET";
    let reason = match *segments {
        ["kv", ..] if !is_read => {
            "this Tidings agent does not serve Consul's KV store: turn on its `consul_kv` setting, unless the \
             data needs strong consistency"
                .to_owned()
        }
        ["session", ..] if is_read => return Ok(()),
        ["session" | "txn", ..] => {
            "Tidings does not support locks, sessions or transactions, because a Tidings cluster \
             has no leader"
                .to_owned()
        }
        ["catalog", "register" | "deregister"] => {
            "Tidings does not support writing to the catalog directly: use /v1/agent/service/ on \
             the agent of the node that runs the service"
                .to_owned()
        }
        [
            feature @ ("acl" | "connect" | "config" | "discovery-chain" | "event" | "exported-services"
            | "operator" | "peering" | "peerings" | "query" | "snapshot"),
            ..,
        ]
        | [
            "agent",
            feature @ ("connect" | "force-leave" | "join" | "leave" | "maintenance" | "monitor" | "reload"
            | "token"),
            ..,
        ] => {
            format!("Tidings does not support Consul's `{feature}` API")
        }
        _ => return Ok(()),
    };
    Err(RequestError::permission_denied(reason))
}

/// Rejects a request whose path ends where a name should follow. An empty result would hide the mistake.
fn reject_missing_name(segments: &[&str]) -> Result<(), RequestError> {
    let missing = match segments {
        ["catalog" | "health", "service", ""]
        | ["health", "checks", ""]
        | ["agent", "health", "service", "name", ""] => "service name",
        ["agent", "health", "service", "id", ""] | ["agent", "service", "maintenance", ""] => "service ID",
        ["catalog" | "health", "node", ""] | ["catalog", "node-services", ""] => "node name",
        ["health", "state", ""] => "check state",
        _ => return Ok(()),
    };
    Err(RequestError::bad_request(format!("Missing {missing}")))
}

fn parse_write_route(
    segments: &[&str],
    query: &QueryParams<'_>,
    body: &[u8],
    join_path_from: &impl Fn(usize) -> String,
) -> Result<Option<WriteRequest>, RequestError> {
    Ok(Some(match *segments {
        ["agent", "service", "register"] => {
            WriteRequest::Register { replaces_checks: query.parse_flag("replace-existing-checks")? }
        }
        ["agent", "service", "deregister", _, ..] => WriteRequest::Deregister(join_path_from(3)),
        ["agent", "service", "maintenance", _, ..] => WriteRequest::Maintain {
            id: join_path_from(3),
            is_on: query.parse_enable()?,
            reason: query.first_value("reason").unwrap_or_default().to_owned(),
        },
        ["agent", "check", "register"] => WriteRequest::RegisterCheck,
        ["agent", "check", "deregister", _, ..] => WriteRequest::DeregisterCheck(join_path_from(3)),
        ["agent", "check", verb @ ("pass" | "warn" | "fail"), _, ..] => {
            let status = match verb {
                "pass" => Status::Passing,
                "warn" => Status::Warning,
                _ => Status::Critical,
            };
            WriteRequest::UpdateTtl {
                check: join_path_from(3),
                status,
                output: query.first_value("note").unwrap_or_default().to_owned(),
            }
        }
        ["agent", "check", "update", _, ..] => {
            let mut fields = JsonFields::from_body(body)?;
            let status_name = fields.take_string("status")?;
            let status = Status::from_name(&status_name)
                .ok_or_else(|| RequestError::bad_request(format!("Invalid check status: '{status_name}'")))?;
            WriteRequest::UpdateTtl {
                check: join_path_from(3),
                status,
                output: fields.take_string("output")?,
            }
        }
        _ => return Ok(None),
    }))
}

fn parse_read_route(
    segments: &[&str],
    join_path_from: &impl Fn(usize) -> String,
) -> Option<(ReadEndpoint, Option<WatchScope>)> {
    let watch_all = |endpoint| (endpoint, Some(WatchScope::All));
    let watch_service = |endpoint: fn(String) -> ReadEndpoint| {
        (endpoint(join_path_from(2)), Some(WatchScope::Service(lowercase_service_name(&join_path_from(2)))))
    };
    Some(match *segments {
        ["agent", "self"] => (ReadEndpoint::AgentSelf, None),
        ["agent", "host"] => (ReadEndpoint::AgentHost, None),
        ["agent", "version"] => (ReadEndpoint::AgentVersion, None),
        ["agent", "metrics"] => (ReadEndpoint::AgentMetrics, None),
        ["agent", "services"] => (ReadEndpoint::AgentServices, None),
        ["agent", "service", _, ..] => (ReadEndpoint::AgentService(join_path_from(2)), None),
        ["agent", "checks"] => (ReadEndpoint::AgentChecks, None),
        ["agent", "health", "service", "id", _, ..] => {
            (ReadEndpoint::AgentHealth(LocalServiceSelector::Id(join_path_from(4))), None)
        }
        ["agent", "health", "service", "name", _, ..] => {
            (ReadEndpoint::AgentHealth(LocalServiceSelector::Name(join_path_from(4))), None)
        }
        ["agent", "members"] => (ReadEndpoint::AgentMembers, None),
        ["status", "leader"] => (ReadEndpoint::StatusLeader, None),
        ["status", "peers"] => (ReadEndpoint::StatusPeers, None),
        ["catalog", "datacenters"] => (ReadEndpoint::CatalogDatacenters, None),
        ["catalog", "nodes"] => watch_all(ReadEndpoint::CatalogNodes),
        ["catalog", "node", _, ..] => watch_all(ReadEndpoint::CatalogNode(join_path_from(2))),
        ["catalog", "node-services", _, ..] => {
            watch_all(ReadEndpoint::CatalogNodeServices(join_path_from(2)))
        }
        ["catalog", "services"] => watch_all(ReadEndpoint::CatalogServices),
        ["catalog", "service", _, ..] => watch_service(ReadEndpoint::CatalogService),
        ["health", "service", _, ..] => watch_service(ReadEndpoint::HealthService),
        ["health", "checks", _, ..] => {
            watch_service(|name| ReadEndpoint::HealthChecks(HealthCheckSelector::ByService(name)))
        }
        ["health", "node", _, ..] => {
            watch_all(ReadEndpoint::HealthChecks(HealthCheckSelector::ByNode(join_path_from(2))))
        }
        ["health", "state", "any"] => watch_all(ReadEndpoint::HealthChecks(HealthCheckSelector::All)),
        ["health", "state", status] => match Status::from_name(status) {
            Some(status) => watch_all(ReadEndpoint::HealthChecks(HealthCheckSelector::ByStatus(status))),
            None => (ReadEndpoint::AlwaysEmptyList, Some(WatchScope::Nothing)),
        },
        ["health", "connect" | "ingress", _, ..] | ["catalog", "connect", _, ..] | ["session", ..] => {
            (ReadEndpoint::AlwaysEmptyList, Some(WatchScope::Nothing))
        }
        // This is Consul's response for as long as it has measured no round-trip times.
        ["coordinate", "nodes" | "datacenters"] => (ReadEndpoint::AlwaysEmptyList, Some(WatchScope::Nothing)),
        ["kv", ..] => (ReadEndpoint::MissingKvKey, Some(WatchScope::Nothing)),
        _ => return None,
    })
}

impl ReadRequest {
    /// Returns the node that the request is about, if it is about a single one.
    #[must_use]
    pub fn node_name(&self) -> Option<&str> {
        let (ReadEndpoint::CatalogNode(name)
        | ReadEndpoint::CatalogNodeServices(name)
        | ReadEndpoint::HealthChecks(HealthCheckSelector::ByNode(name))) = &self.endpoint
        else {
            return None;
        };
        Some(name)
    }

    fn from_query_params(
        endpoint: ReadEndpoint,
        scope: Option<WatchScope>,
        query: &QueryParams<'_>,
        datacenter: &str,
    ) -> Result<Self, RequestError> {
        if query.parse_flag("stale").unwrap_or(true) && query.parse_flag("consistent").unwrap_or(true) {
            return Err(RequestError::bad_request(
                "Cannot specify ?stale with ?consistent, conflicting semantics.",
            ));
        }
        // Consul ignores the datacentre on the routes that an agent answers without asking a server.
        let is_cluster_query =
            scope.is_some() || matches!(endpoint, ReadEndpoint::StatusLeader | ReadEndpoint::StatusPeers);
        let requested_datacenter =
            query.non_empty_value("dc").or_else(|| query.non_empty_value("datacenter"));
        if is_cluster_query && requested_datacenter.is_some_and(|dc| !dc.eq_ignore_ascii_case(datacenter)) {
            return Err(RequestError::new(500, "No path to datacenter"));
        }
        let index = query
            .non_empty_value("index")
            .map_or(Ok(0), str::parse)
            .map_err(|_| RequestError::bad_request("Invalid index"))?;
        let wait = query
            .non_empty_value("wait")
            .map_or(Some(DEFAULT_BLOCKING_WAIT), json_fields::parse_go_duration)
            .ok_or_else(|| RequestError::bad_request("Invalid wait time"))?;
        let is_health_lookup = matches!(endpoint, ReadEndpoint::HealthService(_));
        let accepts_tags = is_health_lookup || matches!(endpoint, ReadEndpoint::CatalogService(_));
        let accepts_hash = matches!(endpoint, ReadEndpoint::AgentService(_));
        // Consul ignores `node-meta` where the route already names a node.
        let accepts_node_meta =
            !matches!(endpoint, ReadEndpoint::HealthChecks(HealthCheckSelector::ByNode(_)));
        let is_default_meta = |pair| matches!(pair, "consul-network-segment" | "consul-network-segment:");
        let filter = query.non_empty_value("filter").zip(endpoint.filter_item_type());
        let filter = filter.map(|(text, item_type)| Filter::parse(text, item_type)).transpose()?;
        Ok(Self {
            endpoint,
            subject: scope,
            index,
            wait: if wait.is_zero() { DEFAULT_BLOCKING_WAIT } else { wait.min(MAX_BLOCKING_WAIT) },
            is_pretty: query.first_value("pretty").is_some(),
            passing_only: is_health_lookup && query.parse_flag("passing")?,
            allows_stale: query.parse_flag("stale").unwrap_or(true),
            required_tags: query
                .non_empty_values("tag")
                .filter(|_| accepts_tags)
                .map(str::to_owned)
                .collect(),
            is_from_other_machine: false,
            excludes_all_nodes: accepts_node_meta
                && !query.non_empty_values("node-meta").all(is_default_meta),
            content_hash: query.non_empty_value("hash").filter(|_| accepts_hash).map(str::to_owned),
            wants_plain_text: query.non_empty_values("format").any(|format| format == "text"),
            sort_near_node: query.non_empty_value("near").map(str::to_owned),
            filter: filter.map(Box::new),
        })
    }

    pub(crate) fn has_filter(&self) -> bool {
        self.filter.is_some()
    }

    /// Returns whether `item` satisfies the request's `?filter`. Every item does if there is no filter.
    pub(crate) fn matches_filter(&self, item: &impl Serialize) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(&json!(item)))
    }

    /// Returns the scope whose changes may end this request's wait, or `None` if it is not a blocking query.
    #[must_use]
    pub fn blocking_scope(&self) -> Option<&WatchScope> {
        if self.content_hash.is_some() {
            return Some(&WatchScope::All);
        }
        self.subject.as_ref().filter(|_| self.index != 0)
    }

    /// Returns whether the response should show the latest outputs of this agent's own checks.
    #[must_use]
    pub fn shows_local_checks(&self) -> bool {
        matches!(self.endpoint, ReadEndpoint::AgentChecks | ReadEndpoint::AgentHealth(_))
    }

    /// Returns whether this is a request for `/v1/agent/host`. The catalog knows nothing about the machine,
    /// so it answers with an empty object.
    #[must_use]
    pub fn is_host_request(&self) -> bool {
        self.endpoint == ReadEndpoint::AgentHost
    }

    /// Returns whether this is a request for `/v1/status/leader`. Clients interpret an empty response to it
    /// as "no leader yet".
    #[must_use]
    pub fn is_leader_request(&self) -> bool {
        self.endpoint == ReadEndpoint::StatusLeader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_request(
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        body: &str,
    ) -> Result<ApiRequest, RequestError> {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        let query: Vec<_> =
            query.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        ApiRequest::parse(method, &path, &query, body.as_bytes(), "dc1")
    }

    fn response_status(method: &str, path: &str) -> u16 {
        parse_request(method, path, &[], "").map_or_else(|error| error.status, |_| 200)
    }

    #[test]
    fn rejects_unsupported_routes_with_403_and_unknown_routes_with_404() {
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
            assert_eq!(response_status(method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn parses_query_parameters_and_rejects_invalid_values() {
        let parse_query =
            |query: &[(&str, &str)]| match parse_request("GET", "health/service/a.b/c", query, "") {
                Ok(ApiRequest::Question(read_request)) => Ok(read_request),
                Ok(other) => panic!("{other:?}"),
                Err(error) => Err(error.status),
            };
        let defaults = parse_query(&[]).expect("a question");
        assert_eq!((defaults.index, defaults.wait, defaults.passing_only), (0, DEFAULT_BLOCKING_WAIT, false));
        assert_eq!(defaults.subject, Some(WatchScope::Service("a.b/c".to_owned())));
        let all_params = [
            ("index", "7"),
            ("wait", "20m"),
            ("passing", ""),
            ("tag", "a"),
            ("tag", "b"),
            ("tag", ""),
            ("dc", "DC1"),
            ("cached", ""),
        ];
        let parsed = parse_query(&all_params).expect("a question");
        assert_eq!(
            (parsed.index, parsed.wait, parsed.passing_only, parsed.required_tags.len()),
            (7, MAX_BLOCKING_WAIT, true, 2)
        );
        for (invalid_query, expected) in [
            (&[("index", "-1")][..], 400),
            (&[("wait", "soon")], 400),
            (&[("passing", "perhaps")], 400),
            (&[("stale", ""), ("consistent", "")], 400),
            (&[("filter", "a ==")], 400),
            (&[("dc", "dc2")], 500),
        ] {
            assert_eq!(parse_query(invalid_query).err(), Some(expected), "{invalid_query:?}");
        }
    }

    #[test]
    fn parses_the_status_and_output_of_ttl_updates() {
        let ttl_update = |status, output: &str| WriteRequest::UpdateTtl {
            check: "service:a/b".to_owned(),
            status,
            output: output.to_owned(),
        };
        for (path, query, body, expected) in [
            (
                "agent/check/pass/service:a/b",
                &[("note", "fine")][..],
                "",
                ttl_update(Status::Passing, "fine"),
            ),
            ("agent/check/warn/service:a/b", &[], "", ttl_update(Status::Warning, "")),
            (
                "agent/check/update/service:a/b",
                &[],
                r#"{"status": "critical", "Output": "x"}"#,
                ttl_update(Status::Critical, "x"),
            ),
        ] {
            assert!(
                matches!(parse_request("PUT", path, query, body), Ok(ApiRequest::Change(write_request)) if write_request == expected),
                "{path}"
            );
        }
    }
}
