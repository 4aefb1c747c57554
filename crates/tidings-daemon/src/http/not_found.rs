//! What is not there: problems that name the nearest that is, and the command that lists all.

use std::collections::BTreeSet;

use tidings::{Directory, Label, ZonePreference};
use tidings_api::text::{closest_match, format_truncated_list};

use crate::http::problem::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::services::InstanceFilter;

/// How many zones a problem names.
const MAX_LISTED_ZONES: usize = 5;

impl AppState {
    /// No node of this name is known.
    pub(super) async fn node_not_found(&self, name: &str) -> Problem {
        // This is a hint, and no answer.
        let members = self.node.members().await.unwrap_or_default();
        let fix = format_suggestion(
            closest_match(name, members.iter().map(|member| member.name.as_str())),
            "tidings members",
        );
        Problem::new(ProblemKind::NoSuchNode, format!("no node {name:?} is known"), fix)
    }

    /// A known node has no such key.
    pub(super) async fn key_not_found(&self, owner: &str, key: &str) -> Problem {
        let entries =
            self.node.state(owner).await.ok().flatten().map(|state| state.entries).unwrap_or_default();
        let me = self.node.name().as_str();
        let knows = if owner == me { String::new() } else { format!(", as far as {me} knows") };
        let meant = closest_match(key, entries.keys().map(|key| key.as_str()));
        let fix = format_suggestion(meant, &format!("tidings state {owner}"));
        Problem::new(ProblemKind::NoSuchKey, format!("{owner} has no key {key:?}{knows}"), fix)
    }

    /// No node has registered this service.
    pub(super) async fn service_not_found(&self, name: &Label) -> Problem {
        let all = self.catalog.known_instances().await.unwrap_or_default();
        let fix = format_suggestion(
            closest_match(name.as_str(), all.iter().map(|one| one.service.as_str())),
            "tidings services",
        );
        Problem::new(ProblemKind::NoSuchService, format!("no service {name} is registered"), fix)
    }
}

/// No instance of a known service can be asked, of those to choose from.
pub(super) fn no_live_instance_problem(
    service: &Label,
    choice: &InstanceFilter,
    known: &Directory,
) -> Problem {
    let mut fix = format!("see why with `tidings services {service}`");
    let which = if let ZonePreference::Zone(asked) = &choice.zone_scope {
        let all = known.instances().iter().filter(|one| one.service == *service);
        let zones: BTreeSet<_> = all.filter_map(|one| known.instance_zone(one)).collect();
        if zones.is_empty() {
            "leave the zone out: its instances have none".clone_into(&mut fix);
        } else if !zones.contains(asked.as_str()) {
            fix = format!(
                "its instances are in {}",
                format_truncated_list(&Vec::from_iter(zones), MAX_LISTED_ZONES)
            );
        }
        format!(" in the zone {asked:?}")
    } else if *choice == InstanceFilter::default() {
        String::new()
    } else {
        " that was asked for".to_owned()
    };
    Problem::new(ProblemKind::NoneLive, format!("no instance of {service}{which} is live"), fix)
}

/// Names what was probably meant, and says which `command` lists all.
fn format_suggestion(meant: Option<&str>, command: &str) -> String {
    match meant {
        Some(meant) => format!("did you mean {meant}? `{command}` lists all"),
        None => format!("see what there is with `{command}`"),
    }
}
