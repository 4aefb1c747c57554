//! Implements `tidings why`, which prints the history of one node's membership state, with the reason for each
//! change.

use std::collections::BTreeMap;

use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use tidings_api::bodies::cluster_views::ClusterViewsBody;
use tidings_api::bodies::timeline::NodeChangeBody;
use tidings_api::bodies::{MemberBody, MemberStateBody};
use tidings_api::error::CliError;
use tidings_api::text_format::{escape_for_terminal, format_truncated_list};

use crate::client::{AgentClient, ClientArgs, percent_encode};
use crate::commands::members::SUSPECTED_LABEL;
use crate::commands::new_client;
use crate::commands::timeline::describe_node_change;
use crate::commands::views::{
    LIVE_OR_SUSPECTED, MAX_LISTED_NODES, VIEW_STATE_ANSWERED, fetch_members, member_state_in_view,
};
use crate::output::{self, OutputFormat};

/// Runs `tidings why`, which prints the history of `node` and how the other nodes see it now.
pub fn run_why(node: &str, client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let (node, body) = client.request_resolving_short_name(node, |node| {
        client.get(&format!("/v1/members/{}/history", percent_encode(node)))
    })?;
    let format = client_args.output_args.output;
    let body =
        if format.is_human_readable() { body } else { insert_implied_live_entries(&body, &node, &client)? };
    output::print_list(format, &body, |changes: Vec<NodeChangeBody>| {
        let format_change = |NodeChangeBody { at, state, was, evidence, .. }: &NodeChangeBody| {
            format!(
                "{at}  {}",
                describe_node_change(&node, state, was.as_deref(), evidence, format == OutputFormat::Wide)
            )
        };
        let mut lines: Vec<_> = changes.iter().map(format_change).collect();
        if lines.is_empty() {
            lines.push(format!(
                "this agent has recorded no state changes for {} in the last 24 hours",
                escape_for_terminal(&node)
            ));
        }
        let views: ClusterViewsBody = output::parse_response(&client.get("/v1/views")?)?;
        lines.extend(describe_current_state(&node, &views, &fetch_members(&client)?));
        Ok(lines.join("\n"))
    })
}

/// Adds a `live` entry to `history`, the JSON array of `node`'s state changes, wherever the node became live
/// without the agent recording one. Scripts that read `tidings why` look for these entries.
///
/// When a node joins, or returns by restarting, the agent records only `joined` or `restarted`, and no `live`
/// entry. It records nothing for a node that was already live when the agent started.
fn insert_implied_live_entries(history: &str, node: &str, client: &AgentClient) -> Result<String, CliError> {
    let to_raw_json = |entry| to_raw_value(&entry).expect("text and numbers are JSON");
    let changes: Vec<NodeChangeBody> = output::parse_response(history)?;
    // The agent's entries are passed on verbatim, since a later release may have more fields.
    let raw_entries: Vec<Box<RawValue>> = output::parse_response(history)?;
    let mut entries = Vec::new();
    for (index, (change, entry)) in changes.iter().zip(raw_entries).enumerate() {
        entries.push(entry);
        if needs_implied_live_entry(change, changes.get(index + 1)) {
            let mut live_entry = json!({"at": change.at, "state": "live", "was": change.state});
            if let Some(generation) = change.generation {
                live_entry["generation"] = generation.into();
            }
            entries.push(to_raw_json(live_entry));
        }
    }
    if changes.is_empty() {
        let member: MemberBody =
            output::parse_response(&client.get(&format!("/v1/members/{}", percent_encode(node)))?)?;
        if let Some(since) = member.since
            && member.state == MemberStateBody::Live
            && !member.is_self
        {
            entries.push(to_raw_json(json!({"at": since, "state": "live", "generation": member.generation})));
        }
    }
    Ok(serde_json::to_string(&entries).expect("text and numbers are JSON"))
}

/// Returns whether a `live` entry must be inserted after `change`: the change made the node live, and
/// `next_change` is not already a `live` entry.
fn needs_implied_live_entry(change: &NodeChangeBody, next_change: Option<&NodeChangeBody>) -> bool {
    let was_gone = matches!(change.was.as_deref(), Some("unreachable" | "departed"));
    let has_arrived = change.state == "joined" || change.state == "restarted" && was_gone;
    // A node that was already gone when the agent learned of it has both changes at the same time.
    has_arrived
        && next_change.is_none_or(|next_change| next_change.state != "live" && next_change.at != change.at)
}

/// Formats the last line of `tidings why`, which shows how the other nodes currently see `node`. Returns
/// `None` if the node is forgotten, or if there are no other nodes.
fn describe_current_state(node: &str, views: &ClusterViewsBody, members: &[MemberBody]) -> Option<String> {
    let node = if node == "@self" { &views.asker } else { node };
    let member = members.iter().find(|member| member.name == node)?;
    let mut observers_by_state = BTreeMap::<&str, Vec<&str>>::new();
    for view in views.nodes.iter().filter(|view| view.state == VIEW_STATE_ANSWERED && view.name != node) {
        observers_by_state
            .entry(member_state_in_view(view, node, Some(member), &views.asker))
            .or_default()
            .push(&view.name);
    }
    let mut parts = Vec::new();
    if member.is_suspected() {
        let last_contact =
            member.last_contact_ms.map(|elapsed_ms| format!(", last contact {} s ago", elapsed_ms / 1_000));
        parts.push(format!("{SUSPECTED_LABEL}{}", last_contact.unwrap_or_default()));
        // Only the nodes that have already reached a verdict add anything to that.
        observers_by_state.retain(|state, _| ![SUSPECTED_LABEL, LIVE_OR_SUSPECTED].contains(state));
    }
    parts.extend(observers_by_state.iter().map(|(state, names)| {
        format!("{state} according to {}", format_truncated_list(names, MAX_LISTED_NODES))
    }));
    let is_silent = views.nodes.iter().any(|view| view.name == node && view.state == "silent");
    if is_silent && member.state == MemberStateBody::Live && !member.is_suspected() {
        parts.push("but the node did not reply to a query just now".to_owned());
    }
    (!parts.is_empty()).then(|| format!("{:<24}  {}", "now", parts.join("; ")))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::commands::views::tests::{
        member_list_with_node_d, reported_cluster_view, view_of_unresponsive_node, views_collected_by_node_a,
    };

    #[test]
    fn why_command_does_not_report_a_suspected_node_as_live() {
        let describe_d = |cluster_views: &ClusterViewsBody, state, is_responsive| {
            let line =
                describe_current_state("d", cluster_views, &member_list_with_node_d(state, is_responsive))
                    .expect("d is known");
            line.strip_prefix("now").expect("a label").trim_start().to_owned()
        };
        let mut cluster_views = views_collected_by_node_a(vec![
            reported_cluster_view("a", &[], &[]),
            reported_cluster_view("b", &[], &[]),
            reported_cluster_view("c", &[], &[]),
            view_of_unresponsive_node("d"),
        ]);
        assert_eq!(describe_d(&cluster_views, "live", false), "suspected, last contact 8 s ago");
        assert_eq!(
            describe_d(&cluster_views, "live", true),
            "live according to a, b, c; but the node did not reply to a query just now"
        );
        cluster_views.nodes[2] = reported_cluster_view("c", &[("d", MemberStateBody::Unreachable)], &[]);
        assert_eq!(
            describe_d(&cluster_views, "live", false),
            "suspected, last contact 8 s ago; unreachable according to c"
        );
        assert_eq!(
            describe_d(&cluster_views, "unreachable", false),
            "live or suspected according to b; unreachable according to a, c"
        );
        assert_eq!(describe_current_state("d", &cluster_views, &[]), None, "a forgotten node has no state");
    }
}
