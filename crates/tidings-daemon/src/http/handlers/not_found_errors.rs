//! Builds the error responses ([`Problem`]s) for a node, key, service or live instance that was not found.
//!
//! Where possible, a response suggests the closest existing name and the command that lists all names.

use std::collections::BTreeSet;

use tidings::Member;
use tidings::services::{Directory, Label, ServiceName, ZonePreference};
use tidings_api::text_format::{closest_match, format_truncated_list, shell_quote};

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::services::InstanceFilter;

/// The maximum number of availability zones that an error response lists.
const MAX_LISTED_ZONES: usize = 5;
/// The maximum number of services that a message about a shared label lists.
const MAX_LISTED_SERVICES: usize = 5;
/// The maximum number of missing members that an error response lists.
const MAX_LISTED_MEMBERS: usize = 5;

impl AppState {
    /// Returns an error response unless the node has joined its cluster. Until then, it cannot tell whether
    /// another node or its key does not exist, or has merely not arrived.
    pub(crate) async fn require_joined(&self) -> Result<(), Problem> {
        if !self.catalog.life_cycle().await?.has_joined {
            return Err(still_joining_problem());
        }
        Ok(())
    }

    /// Returns an error response if `name` was a member before this agent's restart, and its state has not arrived.
    pub(crate) async fn require_not_missing(&self, name: &str) -> Result<(), Problem> {
        let life_cycle = self.catalog.life_cycle().await?;
        // The command line accepts a short hostname for a node.
        let is_meant = |missing: &&String| *missing == name || missing.split('.').next() == Some(name);
        let Some(name) = life_cycle.missing.iter().find(is_meant) else { return Ok(()) };
        // Clients already retry after this kind of problem.
        Err(Problem::new(
            ProblemKind::AgentStarting,
            format!("the state of {name} is unknown: that member has been missing since this agent started"),
            format!("start {name}, or run `tidings remove {name}` on each agent if it is gone for good"),
        ))
    }

    /// Builds the error response for a read of, or a request to, an unknown node. That is a 404 only if this
    /// node has joined its cluster.
    pub(super) async fn node_not_found(&self, name: &str) -> Problem {
        if let Err(problem) = self.require_joined().await.and(self.require_not_missing(name).await) {
            return problem;
        }
        // An error is ignored, because the members are only needed for the suggestion.
        let members = self.node.members().await.unwrap_or_default();
        if members.iter().any(|member| member.name.as_str() == name) {
            // The node has arrived since the caller looked for it.
            return still_joining_problem();
        }
        unknown_node_problem(name, &members).with_warning(self.cut_off_warning().await)
    }

    /// Builds the error response for a key that the known node `owner` does not have. `command` is the
    /// subcommand of `tidings shared` to suggest if a shared key has that name.
    pub(super) async fn key_not_found(&self, owner: &str, key: &str, command: &str) -> Problem {
        let entries =
            self.node.state(owner).await.ok().flatten().map(|state| state.entries).unwrap_or_default();
        let local_name = self.node.name().as_str();
        let owner_qualifier =
            if owner == local_name { String::new() } else { format!(", as far as {local_name} knows") };
        let suggestion = closest_match(key, entries.keys().map(|key| key.as_str()));
        let hint = self.shared_namesake_hint(key, command);
        let fix = hint.unwrap_or_else(|| format_suggestion(suggestion, &format!("tidings state {owner}")));
        Problem::new(ProblemKind::NoSuchKey, format!("node {owner} has no key {key:?}{owner_qualifier}"), fix)
            .with_warning(self.cut_off_warning().await.filter(|_| owner != local_name))
    }

    /// Builds the error response for a service that no node has registered.
    pub(super) async fn service_not_found(&self, name: &ServiceName) -> Problem {
        let directory = self.catalog.current_directory().await.unwrap_or_default();
        let others = directory.service_names().filter(|other| *other != name.label()).map(Label::as_str);
        let suggestion =
            directory.names_with_label(name.label()).next().or_else(|| closest_match(name.as_str(), others));
        let fix = format_suggestion(suggestion, "tidings services");
        let missing = self.catalog.life_cycle().await.map(|status| status.missing).unwrap_or_default();
        let detail = if missing.is_empty() {
            format!("no service named {name} is registered")
        } else {
            let names = format_truncated_list(&missing, MAX_LISTED_MEMBERS);
            format!("no service named {name} was found, but the services of {names} are unknown")
        };
        Problem::new(ProblemKind::NoSuchService, detail, fix).with_warning(self.cut_off_warning().await)
    }

    /// Returns a note for each label that one of this node's Consul instances shares with another service.
    pub(super) async fn shared_label_notes(&self) -> Vec<String> {
        #[cfg(feature = "consul")]
        let labels = self.registry.labels_of_renamed_instances().await;
        #[cfg(not(feature = "consul"))]
        let labels = BTreeSet::<Label>::new();
        if labels.is_empty() {
            return Vec::new();
        }
        let directory = self.catalog.current_directory().await.unwrap_or_default();
        let shared = labels.iter().filter(|label| directory.names_with_label(label).nth(1).is_some());
        let to_note = |label| {
            let names = list_names_with_label(&directory, label);
            format!("the services {names} share the label {label} (normalised name): use their exact names")
        };
        shared.take(MAX_LISTED_SERVICES).map(to_note).collect()
    }
}

fn list_names_with_label(directory: &Directory, label: &Label) -> String {
    format_truncated_list(&Vec::from_iter(directory.names_with_label(label)), MAX_LISTED_SERVICES)
}

/// Builds the error response for a lookup by a label that several services have.
pub(super) fn ambiguous_service_problem(name: &ServiceName, directory: &Directory) -> Problem {
    Problem::new(
        ProblemKind::AmbiguousService,
        format!("the name {name} matches several services"),
        format!("use one of the exact names: {}", list_names_with_label(directory, name.label())),
    )
}

/// Builds the error response for the node `name`, which is not among `members`.
pub(super) fn unknown_node_problem(name: &str, members: &[Member]) -> Problem {
    let suggestion = closest_match(name, members.iter().map(|member| member.name.as_str()));
    let fix = format_suggestion(suggestion, "tidings members");
    Problem::new(ProblemKind::NoSuchNode, format!("unknown node {name:?}"), fix)
}

/// Builds the error response for a read that needs the keys or the names of all nodes.
pub(super) fn still_joining_problem() -> Problem {
    Problem::new(
        ProblemKind::AgentStarting,
        "this node has not joined its cluster yet, so it may not know all nodes and their keys",
        "try again shortly, or run `tidings status` to find out why it has not joined",
    )
}

/// Builds the error response for a known service that has no live instance matching `filter`.
pub(super) fn no_live_instance_problem(
    service: &ServiceName,
    filter: &InstanceFilter,
    directory: &Directory,
) -> Problem {
    let mut fix =
        format!("run `tidings services {}` to see the state of each instance", shell_quote(service.as_str()));
    let filter_description = if let ZonePreference::Zone(requested_zone) = &filter.zone_preference {
        let instances = directory.instances_named(service).unwrap_or_default().iter();
        let zones: BTreeSet<_> = instances.filter_map(|instance| directory.instance_zone(instance)).collect();
        if zones.is_empty() {
            "omit the zone, because no instance of this service has one".clone_into(&mut fix);
        } else if !zones.contains(requested_zone.as_str()) {
            fix = format!(
                "choose a zone in which the service has instances: {}",
                format_truncated_list(&Vec::from_iter(zones), MAX_LISTED_ZONES)
            );
        }
        format!(" in zone {requested_zone:?}")
    } else if filter.tags.is_empty() && filter.node.is_none() {
        String::new()
    } else {
        " that matches the tag and node filters".to_owned()
    };
    Problem::new(
        ProblemKind::NoLiveInstance,
        format!("no instance of {service}{filter_description} is live"),
        fix,
    )
}

/// Formats the suggested fix for an unknown name. The text offers `suggestion` (a similar name) if given, and
/// names the `command` that lists all valid names.
fn format_suggestion(suggestion: Option<&str>, command: &str) -> String {
    match suggestion {
        Some(suggestion) => format!("did you mean {suggestion}? Run `{command}` for the full list"),
        None => format!("run `{command}` to list the existing names"),
    }
}
