//! Finds a key on all nodes, for the fix that is suggested after a failed read.

use tidings::NodeName;
use tidings_api::bodies::{MemberBody, MemberStateBody, NodeStateBody, StatusBody};
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::{describe_shared_namesake, print_warning};
use tidings_api::text_format::{format_truncated_list, is_short_hostname_of, shell_quote};

use crate::client::{AgentClient, RequestError, expand_short_name, percent_encode};
use crate::output;

/// The number of nodes that a suggested fix names before it truncates the list.
const MAX_LISTED_OWNERS: usize = 5;

/// Warns if a search of all nodes misses keys or services, because the agent does not have them.
pub(crate) fn warn_if_incomplete(client: &AgentClient) {
    if let Some(warning) = fetch_gap_warning(client) {
        print_warning(&warning);
    }
}

/// Returns the warning of [`warn_if_incomplete`], if there is one.
pub(crate) fn fetch_gap_warning(client: &AgentClient) -> Option<String> {
    let status: StatusBody = serde_json::from_str(&client.get("/v1/status").ok()?).ok()?;
    describe_gaps(status.joined, &status.missing)
}

pub(crate) fn warn_of_gaps(has_joined: bool, missing: &[String]) {
    if let Some(warning) = describe_gaps(has_joined, missing) {
        print_warning(&warning);
    }
}

fn describe_gaps(has_joined: bool, missing: &[String]) -> Option<String> {
    if !has_joined {
        let warning =
            "the keys and services of other nodes may be missing: this node has not joined its cluster yet";
        return Some(warning.to_owned());
    }
    let names = format_truncated_list(missing, MAX_LISTED_OWNERS);
    (!missing.is_empty()).then(|| {
        format!("the keys and services of {names} are unknown since the agent started: see `tidings status`")
    })
}

/// Returns the full name of the node that `--owner` names, and warns if the agent knows no such node.
pub(crate) fn resolve_owner(client: &AgentClient, owner: &str) -> Result<String, CliError> {
    let status = client
        .get("/v1/status")
        .map_err(CliError::from)
        .and_then(|body| output::parse_response::<StatusBody>(&body));
    if owner == "@self" {
        return Ok(status?.name);
    }
    let missing = status.map(|status| status.missing).unwrap_or_default();
    Ok(find_member(client, owner, &missing).unwrap_or_else(|| {
        print_warning(&format!("no node named {owner} is known yet: `tidings members` lists the nodes"));
        owner.to_owned()
    }))
}

/// Warns if `key` has the form `NODE/KEY` with another node's name, which `command` takes as a plain key.
pub(crate) fn warn_if_key_names_node(client: &AgentClient, command: &str, key: &str) {
    if let Some(hint) = owner_flag_hint(client, key) {
        print_warning(&format!("`tidings {command}` treats {key:?} as a key name, not as NODE/KEY: {hint}"));
    }
}

/// Returns advice to use `--owner` if `key` has the form `NODE/KEY` with another node's name.
pub(crate) fn owner_flag_hint(client: &AgentClient, key: &str) -> Option<String> {
    let (name, rest) = key.split_once('/')?;
    let owner = find_member(client, name, &[])?;
    let is_own_node = resolve_owner(client, "@self").is_ok_and(|own_name| own_name == owner);
    let arguments = format!("{} --owner {}", shell_quote(rest), shell_quote(&owner));
    (!is_own_node).then(|| format!("if you mean the key {rest:?} of node {name}, write `{arguments}`"))
}

/// Returns the full name of the member with this full or short name. Errors are ignored, because the callers
/// report them with their next request.
fn find_member(client: &AgentClient, name: &str, missing: &[String]) -> Option<String> {
    NodeName::new(name).ok()?;
    let members: Vec<MemberBody> = serde_json::from_str(&client.get("/v1/members").ok()?).ok()?;
    let names = || members.iter().map(|member| &member.name).chain(missing).map(String::as_str);
    names().find(|member| *member == name).or_else(|| expand_short_name(name, names())).map(str::to_owned)
}

/// Improves the error of `tidings get` by naming the nodes that do have `key`.
pub(crate) fn explain_missing_key(client: &AgentClient, key: &str, mut error: RequestError) -> RequestError {
    if let RequestError::ErrorResponse(problem) = &mut error
        && problem.kind.ends_with(":no-such-key")
        && let Some(fix) = suggest_owners(client, key)
            .or_else(|| suggest_separate_owner(client, key))
            .or_else(|| suggest_listing(key))
    {
        let points_to_shared_key = problem.fix == describe_shared_namesake(key, "get");
        problem.fix = if points_to_shared_key { format!("{}; {fix}", problem.fix) } else { fix };
    }
    // This also covers `tidings get shared KEY`.
    if let RequestError::ErrorResponse(problem) = &mut error
        && problem.kind.ends_with(":no-such-node")
        && let Some(hint) = shared_key_hint(client, key, "get")
    {
        problem.fix = format!("{hint}; otherwise {}", problem.fix);
    }
    error
}

/// Points to the shared key `name` if it exists, and to the subcommand of `tidings shared` that fits.
pub(crate) fn shared_key_hint(client: &AgentClient, name: &str, command: &str) -> Option<String> {
    fetch_shared(client, &format!("/v1/shared/{}", percent_encode(name)))?;
    Some(describe_shared_namesake(name, command))
}

/// Reads shared keys for a hint, which must neither fail a command nor wait for keys that the agent lacks.
fn fetch_shared(client: &AgentClient, path: &str) -> Option<String> {
    let status: StatusBody = serde_json::from_str(&client.get("/v1/status").ok()?).ok()?;
    if !status.shared.ready || status.shared.keys == 0 {
        return None;
    }
    client.get(path).ok()
}

/// Improves the error of `tidings state NODE` if the unknown node `name` is really a key.
pub(crate) fn explain_unknown_node(
    client: &AgentClient,
    name: &str,
    mut error: RequestError,
) -> RequestError {
    if let RequestError::ErrorResponse(problem) = &mut error
        && problem.kind.ends_with(":no-such-node")
    {
        if !find_owners(client, name).is_empty() {
            problem.fix = format!("to read the key of that name on all nodes, run `{}`", state_command(name));
        } else if let Some(hint) = shared_key_hint(client, name, "get") {
            problem.fix = hint;
        }
    }
    error
}

fn suggest_owners(client: &AgentClient, key: &str) -> Option<String> {
    let owners = find_owners(client, key);
    let get_command = get_command(&owners.first()?.name, key);
    let labels: Vec<_> = owners.iter().map(owner_label).collect();
    let names = format_truncated_list(&labels, MAX_LISTED_OWNERS);
    Some(if owners.len() == 1 {
        format!("{names} has this key: run `{get_command}`")
    } else {
        format!("{names} have this key: run `{get_command}`, or `{}` for all values", state_command(key))
    })
}

/// Recognises kubectl's `get nodes` and `get services`.
fn suggest_listing(key: &str) -> Option<String> {
    let command = match key {
        "nodes" | "node" | "members" => "members",
        "services" | "service" | "svc" | "endpoints" | "pods" => "services",
        _ => return None,
    };
    Some(format!("`tidings get` reads a key: to list the cluster's {command}, run `tidings {command}`"))
}

/// Recognises `OWNER/KEY`, the form that `tidings wait --key` takes.
fn suggest_separate_owner(client: &AgentClient, text: &str) -> Option<String> {
    let (name, key) = text.split_once('/').filter(|(_, key)| !key.is_empty())?;
    let owners = find_owners(client, key);
    let owner = owners.iter().find(|node| node.name == name || is_short_hostname_of(&node.name, name))?;
    Some(format!("give the node and the key as separate arguments: `{}`", get_command(&owner.name, key)))
}

/// Returns the nodes that have `key`, live ones first. Errors are ignored, because this is only for a hint.
fn find_owners(client: &AgentClient, key: &str) -> Vec<NodeStateBody> {
    let body =
        client.get_without_hints(&format!("/v1/kv?prefix={}", percent_encode(key))).unwrap_or_default();
    let mut nodes: Vec<NodeStateBody> = serde_json::from_str(&body).unwrap_or_default();
    nodes.retain(|node| node.entries.iter().any(|entry| entry.key == key));
    nodes.sort_by_key(|node| node.state != MemberStateBody::Live);
    nodes
}

fn owner_label(node: &NodeStateBody) -> String {
    if node.state == MemberStateBody::Live {
        node.name.clone()
    } else {
        format!("{} ({})", node.name, node.state.as_str())
    }
}

fn get_command(owner: &str, key: &str) -> String {
    let end_of_flags = if owner.starts_with('-') || key.starts_with('-') { "-- " } else { "" };
    format!("tidings get {end_of_flags}{} {}", shell_quote(owner), shell_quote(key))
}

fn state_command(key: &str) -> String {
    let separator = if key.starts_with('-') { '=' } else { ' ' };
    format!("tidings state --key{separator}{}", shell_quote(key))
}
