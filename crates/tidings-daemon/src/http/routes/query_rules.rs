//! Decides, from the route table, whether each query parameter of a request is applied, refused or ignored.
//!
//! A handler sees only the parameters that its route lists, under their own names, and with `true` or `false` as
//! the value of each flag. The response names every ignored parameter in a header.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, Uri};
use axum::middleware::Next;
use axum::response::Response;
use percent_encoding::percent_decode_str;
use schemars::SchemaGenerator;
use url::form_urlencoded::{self, Serializer, byte_serialize};

use crate::http::problem_details::{Problem, ProblemKind, WARNING_HEADER};
use crate::http::routes::builder::{Route, Scope};
use crate::http::routes::table;
use crate::http::state::AppState;

/// The length after which the warning names no more parameters. Proxies refuse very long headers.
const MAX_WARNING_BYTES: usize = 512;

/// The names that mean the same, each with the one that the lists below use.
const SYNONYMS: [(&str, &str); 4] =
    [("owner", "node"), ("passing", "live"), ("health", "state"), ("status", "state")];
/// The parameters that select some of a list's items.
const FILTERS: [&str; 15] = [
    "filter", "id", "key", "live", "name", "node", "prefix", "service", "since", "state", "tag", "tags",
    "topic", "type", "zone",
];
/// The parameters that make a write conditional.
const CONDITIONS: [&str; 6] = ["cas", "dry_run", "dryrun", "if_absent", "if_match", "if_none_match"];
/// Common cache busters, and options of other systems that do not change which data a client gets.
const HARMLESS: [&str; 14] = [
    "_",
    "_t",
    "cache_bust",
    "cachebuster",
    "cached",
    "cb",
    "keys",
    "nocache",
    "pretty",
    "stale",
    "stats",
    "t",
    "timestamp",
    "ts",
];

static RULES: LazyLock<Vec<QueryRules>> =
    LazyLock::new(|| table::all_routes().into_iter().map(QueryRules::new).collect());

/// A route, and the parameters that its handler applies.
struct QueryRules {
    route: Route,
    params: BTreeMap<String, ParamKind>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ParamKind {
    Flag,
    Single,
    Repeatable,
}

/// The things that a request's path names, by the parameter that could name them too.
type Targets = BTreeMap<&'static str, String>;

/// The middleware that enforces the rules of the request's route.
pub(crate) async fn apply(
    State(state): State<Arc<AppState>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let ignored = rewrite_query(&state, &mut request)?;
    let mut response = next.run(request).await;
    if !ignored.is_empty() {
        // Values are left out, because they may be secret.
        let names: Vec<String> =
            ignored.iter().map(|name| byte_serialize(name.as_bytes()).collect()).collect();
        let mut warning = format!("ignored query parameters: {}", names.join(", "));
        warning.truncate(MAX_WARNING_BYTES);
        let warning = HeaderValue::try_from(warning).expect("the names are percent-encoded");
        response.headers_mut().append(WARNING_HEADER, warning);
    }
    Ok(response)
}

/// Reduces the query to the parameters that apply, and returns the names of the others.
fn rewrite_query(state: &AppState, request: &mut Request) -> Result<Vec<String>, Problem> {
    let uri = request.uri();
    let Some(query) = uri.query() else { return Ok(Vec::new()) };
    let matching =
        RULES.iter().find_map(|rules| Some((rules, rules.match_request(request.method(), uri.path())?)));
    let Some((rules, targets)) = matching else { return Ok(Vec::new()) };
    let mut applied = Serializer::new(String::new());
    let mut values = BTreeMap::new();
    let mut ignored = Vec::new();
    for pair in query.split('&') {
        let Some((spelling, value)) = form_urlencoded::parse(pair.as_bytes()).next() else { continue };
        let name = spelling.trim().to_ascii_lowercase().replace('-', "_");
        // Go's clients write a bare flag with `=`, whereas `live=` usually comes from an unset variable.
        let is_bare = value.is_empty() && (!pair.contains('=') || name == "passing");
        let Some((param, kind)) = rules.find_param(&name) else {
            // An empty value asks for nothing, unless it stands for a condition of a write.
            if !value.trim().is_empty() || is_bare || rules.is_strict_write() {
                rules.check_ignorable(state, &targets, &name, value.trim())?;
            }
            ignored.push(spelling.into_owned());
            continue;
        };
        let value = match kind {
            ParamKind::Flag if is_bare => "true".to_owned(),
            // An empty owner must not select the keys of all nodes.
            _ if value.is_empty() && rules.is_read() && !(name == param && param == "owner") => {
                // Every key has the empty prefix.
                ignored.extend((param != "prefix").then(|| spelling.into_owned()));
                continue;
            }
            ParamKind::Flag => parse_flag(&value).ok_or_else(|| invalid_flag(&name, &value))?.to_string(),
            ParamKind::Single | ParamKind::Repeatable => value.into_owned(),
        };
        match values.insert(param, value.clone()).filter(|_| kind != ParamKind::Repeatable) {
            None => _ = applied.append_pair(param, &value),
            Some(earlier) if earlier == value => {}
            Some(_) => {
                let detail = format!("the query parameter `{param}` has two different values");
                return Err(Problem::new(ProblemKind::BadRequest, detail, "send one request for each value"));
            }
        }
    }
    *request.uri_mut() = Uri::try_from(format!("{}?{}", uri.path(), applied.finish()))
        .map_err(|_| Problem::new(ProblemKind::BadRequest, "the query is too long", "shorten its values"))?;
    Ok(ignored)
}

impl QueryRules {
    fn new(route: Route) -> Self {
        let schema = route.query_schema.map(|schema| schema(&mut SchemaGenerator::default()).to_value());
        let mut params = BTreeMap::new();
        for (name, field) in route.query_fields(&schema.unwrap_or_default()) {
            // The type of an optional field is a list that ends with null.
            let kind = match field["type"].get(0).unwrap_or(&field["type"]).as_str() {
                Some("boolean") => ParamKind::Flag,
                Some("array") => ParamKind::Repeatable,
                _ => ParamKind::Single,
            };
            params.insert(name.clone(), kind);
        }
        Self { route, params }
    }

    fn is_read(&self) -> bool {
        self.route.method == "get"
    }

    fn is_strict_write(&self) -> bool {
        self.route.is_strict && !self.is_read()
    }

    /// Returns what `path` names, if this route serves the request.
    fn match_request(&self, method: &Method, path: &str) -> Option<Targets> {
        if !(method.as_str().eq_ignore_ascii_case(self.route.method)
            || method == Method::HEAD && self.is_read())
        {
            return None;
        }
        let template = self.route.path.split('/');
        // Only a key can contain slashes.
        let max_segments = template.clone().count() + usize::from(!self.route.path.ends_with("{key}"));
        let mut segments = path.splitn(max_segments, '/');
        let mut targets = Targets::new();
        for expected in template {
            let segment = percent_decode_str(segments.next()?).decode_utf8_lossy();
            if expected.starts_with('{') {
                targets.insert(self.meaning(expected.trim_matches(['{', '}'])), segment.into_owned());
            } else if segment != expected {
                return None;
            }
        }
        segments.next().is_none().then_some(targets)
    }

    fn meaning<'a>(&self, name: &'a str) -> &'a str {
        match (name, self.route.path.split('/').nth(2)) {
            ("name", Some("members" | "leave" | "maintenance" | "reload" | "restart" | "status")) => "node",
            ("host" | "nodes", _) if !self.is_read() => "node",
            // Scrape configurations name their jobs.
            ("name", Some("sd")) => "job",
            ("name", Some("services")) => "service",
            ("name", Some("topics")) => "topic",
            _ => SYNONYMS.iter().find(|(synonym, _)| *synonym == name).map_or(name, |(_, meaning)| meaning),
        }
    }

    fn find_param(&self, name: &str) -> Option<(&str, ParamKind)> {
        let (param, kind) =
            self.params.iter().find(|(param, _)| self.meaning(param) == self.meaning(name))?;
        Some((param, *kind))
    }

    /// Fails if ignoring the parameter `name` would change the answer or the target.
    fn check_ignorable(
        &self,
        state: &AppState,
        targets: &Targets,
        name: &str,
        value: &str,
    ) -> Result<(), Problem> {
        let refuse = |detail, fix: &str| Err(Problem::new(ProblemKind::BadRequest, detail, fix));
        let Route { scope, refused_params, is_strict, .. } = self.route;
        if scope == Scope::Probe || HARMLESS.contains(&name) && !refused_params.contains(&name) {
            return Ok(());
        }
        let meaning = self.meaning(name);
        if let Some(target) = targets.get(meaning) {
            let is_same_label = matches!(meaning, "service" | "id") && value.eq_ignore_ascii_case(target);
            if is_same_label || state.resolve_node(value) == state.resolve_node(target) {
                return Ok(());
            }
            let detail = format!("the query parameter `{name}` is {value:?}, but the path names {target:?}");
            return refuse(detail, &format!("remove `{name}`, and name the {meaning} in the path"));
        }
        if meaning == "node" && scope == Scope::Local {
            if state.resolve_node(value) == state.node.name().as_str() {
                return Ok(());
            }
            let detail =
                format!("`{name}` is {value:?}, but this route acts only on the node {}", state.node.name());
            return refuse(detail, &format!("send the request to the agent of that node, without `{name}`"));
        }
        if let Some(param) = self.params.keys().find(|param| is_misspelling(name, param)) {
            return refuse(format!("unknown query parameter {name:?}"), &format!("did you mean `{param}`?"));
        }
        let is_neutral = match meaning {
            "zone" => value.eq_ignore_ascii_case("any"),
            "checks" | "dry_run" | "ephemeral" | "keys" | "live" | "recurse" | "recursive" => {
                parse_flag(value) == Some(false)
            }
            _ => false,
        };
        // On other routes, the `index` and `after` of shared keys would look as if they had waited or resumed,
        // and the `limit` of counters as if it had shortened a list.
        let is_unknown = !RULES.iter().any(|rules| {
            rules.params.contains_key(name)
                && !matches!(rules.route.path.split('/').nth(2), Some("shared" | "counters"))
        });
        let matters = refused_params.contains(&meaning)
            || self.is_strict_write()
            || is_strict && is_unknown && !value.is_empty()
            || scope == Scope::Cluster && FILTERS.contains(&meaning)
            || !self.is_read() && CONDITIONS.contains(&meaning);
        if matters && !is_neutral {
            let supported: Vec<_> = self.params.keys().map(|param| format!("`{param}`")).collect();
            let supported = if supported.is_empty() { "none".to_owned() } else { supported.join(", ") };
            let detail = format!("this route cannot apply the query parameter `{name}`");
            let is_for_post = |Self { route, params }: &Self| {
                route.path == self.route.path && route.method == "post" && params.contains_key(name)
            };
            // Clients send GET unless they are told otherwise.
            if self.is_read() && RULES.iter().any(is_for_post) {
                return refuse(detail, &format!("use the method POST, or remove `{name}`"));
            }
            return refuse(detail, &format!("remove `{name}`; the route's parameters are: {supported}"));
        }
        Ok(())
    }
}

/// Short names are exempt, because cache busters such as `t` and `ts` resemble everything.
fn is_misspelling(name: &str, param: &str) -> bool {
    name.len().min(param.len()) >= 3
        && name.len().abs_diff(param.len()) <= 1
        && name.bytes().next() == param.bytes().next()
        && strsim::osa_distance(name, param) == 1
}

fn parse_flag(value: &str) -> Option<bool> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn invalid_flag(name: &str, value: &str) -> Problem {
    Problem::new(
        ProblemKind::BadRequest,
        format!("invalid value {value:?} for `{name}`"),
        "use true or false",
    )
}
