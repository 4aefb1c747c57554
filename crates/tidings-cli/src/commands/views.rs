//! Implements `tidings views`, which compares how the live nodes see the cluster. That reveals partitions and
//! missing updates.

use std::collections::{BTreeMap, BTreeSet};

use tidings_api::bodies::cluster_views::{ClusterViewsBody, NodeViewBody};
use tidings_api::bodies::{MemberBody, MemberStateBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{closest_match, escape_for_terminal, format_count, format_truncated_list};

use crate::client::{AgentClient, ClientArgs, expand_short_name};
use crate::commands::members::SUSPECTED_LABEL;
use crate::commands::new_client;
use crate::output::{self, Column};

/// The number of nodes that a list shows by name before it is truncated.
pub(super) const MAX_LISTED_NODES: usize = 8;

/// Fetches the agent's member list. The list shows which nodes are suspected, which the response of
/// `/v1/views` does not.
pub(super) fn fetch_members(client: &AgentClient) -> Result<Vec<MemberBody>, CliError> {
    output::parse_response(&client.get("/v1/members")?)
}

/// Returns the membership state of `node` according to `view`, which is one node's report of how it sees the
/// cluster. `requester` is the node that collected the reports, and `member` is the requester's own entry for
/// `node`.
///
/// A report lists only unreachable and departed nodes, so its sender may suspect a node without saying so.
/// This is likely if the requester suspects `node` or cannot reach it. The result is then "live or
/// suspected".
pub(super) fn member_state_in_view(
    view: &NodeViewBody,
    node: &str,
    member: Option<&MemberBody>,
    requester: &str,
) -> &'static str {
    match (member, view.not_live.get(node)) {
        // The member list was fetched after the views, so it is the more recent of the two.
        (Some(member), _) if view.name == requester => {
            if member.is_suspected() {
                SUSPECTED_LABEL
            } else {
                member.state.as_str()
            }
        }
        (_, Some(state)) => state.as_str(),
        (Some(member), None) if member.is_suspected() || member.state == MemberStateBody::Unreachable => {
            LIVE_OR_SUSPECTED
        }
        (_, None) => "live",
    }
}

/// Runs `tidings views`, which compares how all nodes see the cluster. If `node` is given, prints only how
/// that node sees the cluster.
pub fn run_views(node: Option<&str>, client_args: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(client_args)?;
    let body = client.get("/v1/views")?;
    let Some(requested_name) = node else {
        return output::print_object(client_args.output_args.output, &body, |views| {
            Ok(format_view_comparison(&views, &fetch_members(&client)?))
        });
    };
    let views: ClusterViewsBody = output::parse_response(&body)?;
    let node_names = || views.nodes.iter().map(|view| view.name.as_str());
    let node = match requested_name {
        "@self" => &views.asker,
        _ => node_names()
            .find(|name| *name == requested_name)
            .or_else(|| expand_short_name(requested_name, node_names()))
            .unwrap_or(requested_name),
    };
    let Some(view) = views.nodes.iter().find(|view| view.name == node) else {
        let fix = match closest_match(requested_name, node_names()) {
            Some(suggestion) => format!("did you mean {suggestion}? `tidings members` lists all nodes"),
            None => "list the nodes with `tidings members`".to_owned(),
        };
        return Err(CliError::new(
            ExitKind::Failed,
            format!("there is no live node named {requested_name:?}"),
            fix,
        ));
    };
    if client_args.output_args.output.is_human_readable() {
        return output::print_line(&format_node_view(view, &views, &fetch_members(&client)?));
    }
    let single_view = ClusterViewsBody { nodes: vec![view.clone()], ..views.clone() };
    output::print_line(&serde_json::to_string(&single_view).expect("text and numbers are JSON"))
}

/// Formats how one node sees the cluster. The table has a row for every other node, with that node's
/// membership state and the number of its updates that the reporting node lacks.
fn format_node_view(view: &NodeViewBody, views: &ClusterViewsBody, members: &[MemberBody]) -> String {
    if view.state != VIEW_STATE_ANSWERED {
        return format!("{} did not reply", escape_for_terminal(&view.name));
    }
    let mut names: BTreeSet<_> = views.nodes.iter().map(|view| &view.name).collect();
    names.extend(views.nodes.iter().flat_map(|view| view.not_live.keys().chain(view.behind.keys())));
    names.remove(&view.name);
    let columns = [Column::LeftAligned("NODE"), Column::LeftAligned("STATE"), Column::LeftAligned("UPDATES")];
    let members: BTreeMap<_, _> = members.iter().map(|member| (&member.name, member)).collect();
    let to_row = |name: &&String| {
        let state = member_state_in_view(view, name, members.get(*name).copied(), &views.asker);
        let behind = view
            .behind
            .get(*name)
            .map_or_else(|| "up to date".to_owned(), |version_count| format!("{version_count} missing"));
        vec![escape_for_terminal(name), state.to_owned(), behind]
    };
    format!(
        "{}\nas seen by {}",
        output::format_table(&columns, names.iter().map(to_row)),
        escape_for_terminal(&view.name)
    )
}

/// Formats a table of the differences in how the nodes see the cluster, followed by a summary. If all nodes
/// agree, the table is omitted.
fn format_view_comparison(views: &ClusterViewsBody, members: &[MemberBody]) -> String {
    let reported_views: Vec<_> =
        views.nodes.iter().filter(|view| view.state == VIEW_STATE_ANSWERED).collect();
    let mut disputed_nodes: BTreeSet<_> =
        reported_views.iter().flat_map(|view| view.behind.keys().chain(view.not_live.keys())).collect();
    let opinion_of = |view: &NodeViewBody, subject: &String| {
        (view.behind.get(subject).copied(), view.not_live.get(subject).copied())
    };
    // Keep only the nodes about which the views disagree.
    disputed_nodes.retain(|subject| {
        reported_views.iter().any(|view| opinion_of(view, subject) != opinion_of(reported_views[0], subject))
    });
    // Nodes with identical views share a row.
    let mut rows = BTreeMap::<[String; 2], Vec<&str>>::new();
    for view in &reported_views {
        let not_live = view.not_live.iter().filter(|(subject, _)| disputed_nodes.contains(subject));
        let not_live: Vec<_> = not_live
            .map(|(subject, state)| format!("{} ({})", escape_for_terminal(subject), state.as_str()))
            .collect();
        let behind = view.behind.iter().filter(|(subject, _)| disputed_nodes.contains(subject));
        let behind: Vec<_> = behind
            .map(|(subject, version_count)| format!("{} ({version_count})", escape_for_terminal(subject)))
            .collect();
        let format_cell = |items: &[String]| {
            if items.is_empty() { "-".to_owned() } else { format_truncated_list(items, MAX_LISTED_NODES) }
        };
        rows.entry([format_cell(&not_live), format_cell(&behind)]).or_default().push(&view.name);
    }
    let mut lines = Vec::new();
    if !disputed_nodes.is_empty() {
        let columns = ["SEEN BY", "NOT LIVE", "UPDATES MISSING"].map(Column::LeftAligned);
        let rows = rows.into_iter().map(|([not_live, behind], names)| {
            vec![format_truncated_list(&names, MAX_LISTED_NODES), not_live, behind]
        });
        lines.push(output::format_table(&columns, rows));
    }
    let agreed_not_live = reported_views.first().into_iter().flat_map(|first_view| &first_view.not_live);
    let agreed_not_live: Vec<_> = agreed_not_live
        .filter(|(subject, _)| !disputed_nodes.contains(subject))
        .map(|(subject, state)| format!("{} {}", escape_for_terminal(subject), describe_state(*state)))
        .collect();
    let caveats = list_view_comparison_caveats(views, members);
    let node_count = format_count(reported_views.len(), "node");
    let agreed_not_live = format_truncated_list(&agreed_not_live, MAX_LISTED_NODES);
    lines.push(match (disputed_nodes.is_empty(), agreed_not_live.is_empty()) {
        (true, true) if reported_views.len() == 1 => {
            format!("only {} replied", escape_for_terminal(&reported_views[0].name))
        }
        (true, false) if reported_views.len() == 1 => {
            format!("only {} replied: {agreed_not_live}", escape_for_terminal(&reported_views[0].name))
        }
        (true, true) if caveats.is_empty() => {
            format!("{node_count} agree: all nodes are live, and no updates are missing")
        }
        (true, true) => {
            format!("the {node_count} that replied agree on which nodes are live, and are missing no updates")
        }
        (true, false) if caveats.is_empty() => format!("{node_count} agree: {agreed_not_live}"),
        (true, false) => format!("the {node_count} that replied agree: {agreed_not_live}"),
        (false, true) => format!("{node_count} replied; the table shows where they disagree"),
        (false, false) => format!(
            "{node_count} replied; the table shows where they disagree, but all agree that {agreed_not_live}"
        ),
    });
    lines.extend(caveats);
    lines.join("\n")
}

/// Returns the English phrase that says that a node is in `state`, for example "is unreachable".
fn describe_state(state: MemberStateBody) -> String {
    let verb = if state == MemberStateBody::Departed { "has" } else { "is" };
    format!("{verb} {}", state.as_str())
}

/// Lists the caveats that `tidings views` prints below its comparison: the nodes that did not report how they
/// see the cluster, and the nodes that the requesting node suspects.
fn list_view_comparison_caveats(views: &ClusterViewsBody, members: &[MemberBody]) -> Vec<String> {
    let silent = views.nodes.iter().filter(|view| view.state == "silent").map(|view| &view.name);
    let not_live_locally =
        views.nodes.iter().filter(|view| view.name == views.asker).flat_map(|view| &view.not_live);
    let unreachable =
        not_live_locally.filter(|(_, state)| **state == MemberStateBody::Unreachable).map(|(name, _)| name);
    let suspected = members.iter().filter(|member| member.is_suspected()).map(|member| &member.name);
    let requester = escape_for_terminal(&views.asker);
    let nodes_by_caveat = [
        ("did not reply".to_owned(), silent.collect::<Vec<_>>()),
        (format!("not queried, because unreachable from {requester}"), unreachable.collect()),
        (format!("suspected by {requester}"), suspected.collect()),
    ];
    let nodes_by_caveat = nodes_by_caveat.iter().filter(|(_, names)| !names.is_empty());
    nodes_by_caveat
        .map(|(label, names)| format!("{label}: {}", format_truncated_list(names, MAX_LISTED_NODES)))
        .collect()
}

/// The state shown for a node that a peer reports as live but probably suspects. The label is vague because
/// the responses to `/v1/views` do not distinguish live from suspected nodes.
pub(super) const LIVE_OR_SUSPECTED: &str = "live or suspected";

/// The value of [`NodeViewBody::state`] for a node that reported how it sees the cluster.
pub(super) const VIEW_STATE_ANSWERED: &str = "answered";

#[cfg(test)]
pub(super) mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    pub(crate) fn reported_cluster_view(
        name: &str,
        not_live: &[(&str, MemberStateBody)],
        behind: &[(&str, u64)],
    ) -> NodeViewBody {
        NodeViewBody {
            name: name.to_owned(),
            state: VIEW_STATE_ANSWERED.to_owned(),
            agrees: Some(behind.is_empty()),
            behind: behind
                .iter()
                .map(|(subject, version_count)| ((*subject).to_owned(), *version_count))
                .collect(),
            not_live: not_live.iter().map(|(subject, state)| ((*subject).to_owned(), *state)).collect(),
        }
    }

    pub(crate) fn views_collected_by_node_a(nodes: Vec<NodeViewBody>) -> ClusterViewsBody {
        ClusterViewsBody { at: String::new(), asker: "a".to_owned(), nodes }
    }

    pub(crate) fn view_of_unresponsive_node(name: &str) -> NodeViewBody {
        NodeViewBody { name: name.to_owned(), state: "silent".to_owned(), ..NodeViewBody::default() }
    }

    /// Returns a member list with only the node `d`, whose last contact was 8.2 s ago.
    pub(crate) fn member_list_with_node_d(state: &str, is_responsive: bool) -> Vec<MemberBody> {
        let member = json!({
            "name": "d", "address": "127.0.0.1:8434", "generation": 1, "heartbeat": 1, "state": state, "phi": 1.0,
            "keys": 0, "max_version": 0, "self": false, "answers": is_responsive, "last_contact_ms": 8_200,
        });
        vec![serde_json::from_value(member).expect("a member")]
    }

    #[test]
    fn views_command_does_not_report_a_suspected_node_as_live() {
        let cluster_views = views_collected_by_node_a(vec![
            reported_cluster_view("a", &[], &[]),
            reported_cluster_view("b", &[], &[]),
            view_of_unresponsive_node("d"),
        ]);
        let members = member_list_with_node_d("live", false);
        expect![[r#"
            the 2 nodes that replied agree on which nodes are live, and are missing no updates
            did not reply: d
            suspected by a: d"#]]
        .assert_eq(&format_view_comparison(&cluster_views, &members));
        assert!(
            format_node_view(&cluster_views.nodes[0], &cluster_views, &members)
                .contains("\nd     suspected  ")
        );
        assert!(
            format_node_view(&cluster_views.nodes[1], &cluster_views, &members)
                .contains("\nd     live or suspected  ")
        );
    }

    #[test]
    fn views_command_lists_unqueried_nodes_during_a_partition() {
        let far_side = [("c", MemberStateBody::Unreachable), ("d", MemberStateBody::Unreachable)];
        let mut cluster_views = views_collected_by_node_a(
            ["a", "b"].map(|name| reported_cluster_view(name, &far_side, &[])).to_vec(),
        );
        expect![[r#"
            the 2 nodes that replied agree: c is unreachable, d is unreachable
            not queried, because unreachable from a: c, d"#]]
        .assert_eq(&format_view_comparison(&cluster_views, &[]));
        cluster_views.nodes[1] = view_of_unresponsive_node("b");
        expect![[r#"
            only a replied: c is unreachable, d is unreachable
            did not reply: b
            not queried, because unreachable from a: c, d"#]]
        .assert_eq(&format_view_comparison(&cluster_views, &[]));
    }

    #[test]
    fn identical_cluster_views_are_summarised_in_one_line() {
        let converged_views = |names: &[&str]| {
            views_collected_by_node_a(
                names.iter().map(|name| reported_cluster_view(name, &[], &[])).collect(),
            )
        };
        expect!["3 nodes agree: all nodes are live, and no updates are missing"]
            .assert_eq(&format_view_comparison(&converged_views(&["a", "b", "c"]), &[]));
        let departed = [("d", MemberStateBody::Departed)];
        let cluster_views = views_collected_by_node_a(
            ["a", "b"].map(|name| reported_cluster_view(name, &departed, &[])).to_vec(),
        );
        expect!["2 nodes agree: d has departed"].assert_eq(&format_view_comparison(&cluster_views, &[]));
    }

    #[test]
    fn view_comparison_shows_only_the_differences() {
        let unreachable_e = ("e", MemberStateBody::Unreachable);
        let departed_f = ("f", MemberStateBody::Departed);
        let cluster_views = views_collected_by_node_a(vec![
            reported_cluster_view("a", &[unreachable_e, departed_f], &[]),
            reported_cluster_view("b", &[unreachable_e, departed_f], &[]),
            reported_cluster_view("c", &[departed_f], &[("a", 3)]),
            reported_cluster_view("d", &[departed_f], &[]),
            view_of_unresponsive_node("g"),
        ]);
        expect![[r#"
            SEEN BY  NOT LIVE         UPDATES MISSING
            d        -                -
            c        -                a (3)
            a, b     e (unreachable)  -
            4 nodes replied; the table shows where they disagree, but all agree that f has departed
            did not reply: g
            not queried, because unreachable from a: e"#]]
        .assert_eq(&format_view_comparison(&cluster_views, &[]));
        expect![[r#"
            NODE  STATE     UPDATES
            a     live      3 missing
            b     live      up to date
            d     live      up to date
            e     live      up to date
            f     departed  up to date
            g     live      up to date
            as seen by c"#]]
        .assert_eq(&format_node_view(&cluster_views.nodes[2], &cluster_views, &[]));
        expect!["g did not reply"].assert_eq(&format_node_view(&cluster_views.nodes[4], &cluster_views, &[]));
    }
}
