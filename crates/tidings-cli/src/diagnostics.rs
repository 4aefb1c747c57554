//! The commands `why` and `views`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use tidings_api::body::{MemberBody, MemberStateBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{closest_match, escape_for_terminal, format_count, format_truncated_list};
use tidings_api::timeline::NodeChangeBody;
use tidings_api::views::{ClusterViewsBody, NodeViewBody};

use crate::client::{Client, ClientArgs, expand_short_name, percent_encode};
use crate::commands::new_client;
use crate::members::SUSPECTED_LABEL;
use crate::output::{self, Column, OutputFormat};
use crate::timeline::describe_node_change;

/// How many nodes of one opinion are named.
const MAX_LISTED_NODES: usize = 8;

/// `tidings why`.
pub fn run_why(node: &str, to: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(to)?;
    let (node, body) = client.request_resolving_short_name(node, |node| {
        client.get(&format!("/v1/members/{}/history", percent_encode(node)))
    })?;
    let format = to.print.output;
    let body =
        if format.is_human_readable() { body } else { insert_implied_live_entries(&body, &node, &client)? };
    output::print_list(format, &body, |changes: Vec<NodeChangeBody>| {
        let line = |NodeChangeBody { at, state, was, evidence, .. }: &NodeChangeBody| {
            format!(
                "{at}  {}",
                describe_node_change(&node, state, was.as_deref(), evidence, format == OutputFormat::Wide)
            )
        };
        let mut lines: Vec<_> = changes.iter().map(line).collect();
        if lines.is_empty() {
            lines.push(format!(
                "this agent knows of no change of {} in the last day",
                escape_for_terminal(&node)
            ));
        }
        let views: ClusterViewsBody = output::parse_response(&client.get("/v1/views")?)?;
        lines.extend(describe_current_state(&node, &views, &fetch_members(&client)?));
        Ok(lines.join("\n"))
    })
}

/// Adds an entry `live` to the history of `node` wherever the node became live without one, for scripts that look for it.
///
/// The agent records a join, or a return by restart, as a single change, and none for a node that was there before it.
fn insert_implied_live_entries(history: &str, node: &str, client: &Client) -> Result<String, CliError> {
    let raw = |entry| to_raw_value(&entry).expect("text and numbers are JSON");
    let changes: Vec<NodeChangeBody> = output::parse_response(history)?;
    // The agent's entries are passed on verbatim, since a later release may have more fields.
    let verbatim: Vec<Box<RawValue>> = output::parse_response(history)?;
    let mut entries = Vec::new();
    for (index, (change, entry)) in changes.iter().zip(verbatim).enumerate() {
        entries.push(entry);
        if implies_live(change, changes.get(index + 1)) {
            let mut live = json!({"at": change.at, "state": "live", "was": change.state});
            if let Some(generation) = change.generation {
                live["generation"] = generation.into();
            }
            entries.push(raw(live));
        }
    }
    if changes.is_empty() {
        let member: MemberBody =
            output::parse_response(&client.get(&format!("/v1/members/{}", percent_encode(node)))?)?;
        if let Some(since) = member.since.filter(|_| member.state == MemberStateBody::Live && !member.is_self)
        {
            entries.push(raw(json!({"at": since, "state": "live", "generation": member.generation})));
        }
    }
    Ok(serde_json::to_string(&entries).expect("text and numbers are JSON"))
}

/// Whether the node became live with `change`, and the `next` change does not say so.
fn implies_live(change: &NodeChangeBody, next: Option<&NodeChangeBody>) -> bool {
    let was_gone = matches!(change.was.as_deref(), Some("unreachable" | "departed"));
    let has_arrived = change.state == "joined" || change.state == "restarted" && was_gone;
    // A node that was already gone when the agent learned of it has both changes at the same time.
    has_arrived && next.is_none_or(|next| next.state != "live" && next.at != change.at)
}

/// Fetches the agent's own member list. Views do not say which nodes are suspected, but this list does.
fn fetch_members(client: &Client) -> Result<Vec<MemberBody>, CliError> {
    output::parse_response(&client.get("/v1/members")?)
}

/// The last line of `why`: how the other nodes see `node` now. `None` if the node is forgotten, or if there is no other node.
fn describe_current_state(node: &str, views: &ClusterViewsBody, members: &[MemberBody]) -> Option<String> {
    let node = if node == "@self" { &views.asker } else { node };
    let member = members.iter().find(|member| member.name == node)?;
    let mut by_state = BTreeMap::<&str, Vec<&str>>::new();
    for view in views.nodes.iter().filter(|view| view.state == STATE_ANSWERED && view.name != node) {
        by_state.entry(state_in_view(view, node, Some(member), &views.asker)).or_default().push(&view.name);
    }
    let mut parts = Vec::new();
    if member.is_suspected() {
        let contact = member.last_contact_ms.map(|ms| format!(", last contact {} s ago", ms / 1_000));
        parts.push(format!("{SUSPECTED_LABEL}{}", contact.unwrap_or_default()));
        // Only the nodes that have already reached a verdict add anything to that.
        by_state.retain(|state, _| ![SUSPECTED_LABEL, LIVE_OR_SUSPECTED].contains(state));
    }
    parts.extend(by_state.iter().map(|(state, names)| {
        format!("{state} according to {}", format_truncated_list(names, MAX_LISTED_NODES))
    }));
    let is_silent = views.nodes.iter().any(|view| view.name == node && view.state == "silent");
    if is_silent && member.state == MemberStateBody::Live && !member.is_suspected() {
        parts.push("but it did not answer just now".to_owned());
    }
    (!parts.is_empty()).then(|| format!("{:<24}  {}", "now", parts.join("; ")))
}

/// The state of `node` in one view. `member` is what the `asker` itself knows about that node.
///
/// A view lists only unreachable and departed nodes, so its sender may suspect any of the rest. That is likely for a node
/// that the asker suspects or cannot reach, and such a node is therefore not reported as simply live.
fn state_in_view(view: &NodeViewBody, node: &str, member: Option<&MemberBody>, asker: &str) -> &'static str {
    match (member, view.not_live.get(node)) {
        // The member list was fetched after the views, so it is the more recent of the two.
        (Some(member), _) if view.name == asker => {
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

/// `tidings views`.
pub fn run_views(node: Option<&str>, to: &ClientArgs) -> Result<(), CliError> {
    let client = new_client(to)?;
    let body = client.get("/v1/views")?;
    let Some(typed) = node else {
        return output::print_object(to.print.output, &body, |all| {
            Ok(format_view_comparison(&all, &fetch_members(&client)?))
        });
    };
    let all: ClusterViewsBody = output::parse_response(&body)?;
    let names = || all.nodes.iter().map(|one| one.name.as_str());
    let node = match typed {
        "@self" => &all.asker,
        _ => {
            names().find(|name| *name == typed).or_else(|| expand_short_name(typed, names())).unwrap_or(typed)
        }
    };
    let Some(view) = all.nodes.iter().find(|one| one.name == node) else {
        let fix = match closest_match(typed, names()) {
            Some(meant) => format!("did you mean {meant}? `tidings members` lists all"),
            None => "see which there are with `tidings members`".to_owned(),
        };
        return Err(CliError::new(ExitKind::Failed, format!("no live node {typed:?} is known"), fix));
    };
    if to.print.output.is_human_readable() {
        return output::print_line(&format_node_view(view, &all, &fetch_members(&client)?));
    }
    let one = ClusterViewsBody { nodes: vec![view.clone()], ..all.clone() };
    output::print_line(&serde_json::to_string(&one).expect("text and numbers are JSON"))
}

/// How one node sees all others.
fn format_node_view(view: &NodeViewBody, all: &ClusterViewsBody, members: &[MemberBody]) -> String {
    if view.state != STATE_ANSWERED {
        return format!("{} {}", escape_for_terminal(&view.name), describe_missing_view(&view.state));
    }
    let mut names: BTreeSet<_> = all.nodes.iter().map(|one| &one.name).collect();
    names.extend(all.nodes.iter().flat_map(|one| one.not_live.keys().chain(one.behind.keys())));
    names.remove(&view.name);
    let columns = [Column::LeftAligned("NODE"), Column::LeftAligned("STATE"), Column::LeftAligned("UPDATES")];
    let members: BTreeMap<_, _> = members.iter().map(|member| (&member.name, member)).collect();
    let row = |name: &&String| {
        let state = state_in_view(view, name, members.get(*name).copied(), &all.asker);
        let behind = view.behind.get(*name).map_or_else(|| "all".to_owned(), |by| format!("{by} missing"));
        vec![escape_for_terminal(name), state.to_owned(), behind]
    };
    format!(
        "{}\nas seen by {}",
        output::format_table(&columns, names.iter().map(row)),
        escape_for_terminal(&view.name)
    )
}

/// In what the views of all nodes differ, or a line if they don't.
fn format_view_comparison(all: &ClusterViewsBody, members: &[MemberBody]) -> String {
    let answered: Vec<_> = all.nodes.iter().filter(|node| node.state == STATE_ANSWERED).collect();
    let mut subjects: BTreeSet<_> =
        answered.iter().flat_map(|node| node.behind.keys().chain(node.not_live.keys())).collect();
    let says =
        |node: &NodeViewBody, of: &String| (node.behind.get(of).copied(), node.not_live.get(of).copied());
    // What all say alike is no difference.
    subjects.retain(|of| answered.iter().any(|node| says(node, of) != says(answered[0], of)));
    // Nodes that say the same have one row.
    let mut rows = BTreeMap::<[String; 2], Vec<&str>>::new();
    for node in &answered {
        let not_live = node.not_live.iter().filter(|(of, _)| subjects.contains(of));
        let not_live: Vec<_> =
            not_live.map(|(of, state)| format!("{} ({})", escape_for_terminal(of), state.as_str())).collect();
        let behind = node.behind.iter().filter(|(of, _)| subjects.contains(of));
        let behind: Vec<_> = behind.map(|(of, by)| format!("{} ({by})", escape_for_terminal(of))).collect();
        let cell = |all: &[String]| {
            if all.is_empty() { "-".to_owned() } else { format_truncated_list(all, MAX_LISTED_NODES) }
        };
        rows.entry([cell(&not_live), cell(&behind)]).or_default().push(&node.name);
    }
    let mut lines = Vec::new();
    if !subjects.is_empty() {
        let columns = ["SEEN BY", "NOT LIVE", "UPDATES MISSING"].map(Column::LeftAligned);
        let rows = rows.into_iter().map(|([not_live, behind], names)| {
            vec![format_truncated_list(&names, MAX_LISTED_NODES), not_live, behind]
        });
        lines.push(output::format_table(&columns, rows));
    }
    let agreed = answered.first().into_iter().flat_map(|first| &first.not_live);
    let agreed: Vec<_> = agreed
        .filter(|(of, _)| !subjects.contains(of))
        .map(|(of, state)| format!("{} is {}", escape_for_terminal(of), state.as_str()))
        .collect();
    let caveats = list_caveats(all, members);
    let nodes = format_count(answered.len(), "node");
    let agreed = format_truncated_list(&agreed, MAX_LISTED_NODES);
    lines.push(match (subjects.is_empty(), agreed.is_empty()) {
        (true, true) if answered.len() == 1 => {
            format!("only {} answered", escape_for_terminal(&answered[0].name))
        }
        (true, false) if answered.len() == 1 => {
            format!("only {} answered: {agreed}", escape_for_terminal(&answered[0].name))
        }
        (true, true) if caveats.is_empty() => {
            format!("{nodes} agree: all are live, and no updates are missing")
        }
        (true, true) => format!("the {nodes} that answered agree on who is live, and have all updates"),
        (true, false) if caveats.is_empty() => format!("{nodes} agree: {agreed}"),
        (true, false) => format!("the {nodes} that answered agree: {agreed}"),
        (false, true) => format!("{nodes} answered"),
        (false, false) => format!("{nodes} answered, and agree only on this: {agreed}"),
    });
    lines.extend(caveats);
    lines.join("\n")
}

/// Lists what the answers leave open: the nodes whose views are missing, and the nodes that the asker suspects.
fn list_caveats(all: &ClusterViewsBody, members: &[MemberBody]) -> Vec<String> {
    let in_state = |state: &str| -> Vec<_> {
        all.nodes.iter().filter(|node| node.state == state).map(|node| &node.name).collect()
    };
    let own_view = all.nodes.iter().filter(|node| node.name == all.asker).flat_map(|node| &node.not_live);
    let unreachable =
        own_view.filter(|(_, state)| **state == MemberStateBody::Unreachable).map(|(name, _)| name);
    let suspected = members.iter().filter(|member| member.is_suspected()).map(|member| &member.name);
    let asker = escape_for_terminal(&all.asker);
    let groups = [
        (describe_missing_view("silent").to_owned(), in_state("silent")),
        (describe_missing_view("older").to_owned(), in_state("older")),
        (format!("not asked, because unreachable from {asker}"), unreachable.collect()),
        (format!("suspected by {asker}"), suspected.collect()),
    ];
    let groups = groups.iter().filter(|(_, names)| !names.is_empty());
    groups
        .map(|(label, names)| format!("{label}: {}", format_truncated_list(names, MAX_LISTED_NODES)))
        .collect()
}

/// The state of a node in the view of a node that may or may not suspect it.
const LIVE_OR_SUSPECTED: &str = "live or suspected";

/// The state of a node that said how it sees the others.
const STATE_ANSWERED: &str = "answered";

/// Why a node did not say how it sees the others.
fn describe_missing_view(state: &str) -> &'static str {
    if state == "silent" { "did not answer" } else { "can't be asked, since its release is too old" }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn view(name: &str, not_live: &[(&str, MemberStateBody)], behind: &[(&str, u64)]) -> NodeViewBody {
        NodeViewBody {
            name: name.to_owned(),
            state: STATE_ANSWERED.to_owned(),
            agrees: Some(behind.is_empty()),
            behind: behind.iter().map(|(of, by)| ((*of).to_owned(), *by)).collect(),
            not_live: not_live.iter().map(|(of, state)| ((*of).to_owned(), *state)).collect(),
        }
    }

    fn views(nodes: Vec<NodeViewBody>) -> ClusterViewsBody {
        ClusterViewsBody { at: String::new(), asker: "a".to_owned(), nodes }
    }

    fn silent(name: &str) -> NodeViewBody {
        NodeViewBody { name: name.to_owned(), state: "silent".to_owned(), ..NodeViewBody::default() }
    }

    /// A member list with the node `d`, whose last contact was 8.2 s ago.
    fn members_with_d(state: &str, answers: bool) -> Vec<MemberBody> {
        let member = json!({
            "name": "d", "address": "127.0.0.1:8434", "generation": 1, "heartbeat": 1, "state": state, "phi": 1.0,
            "keys": 0, "max_version": 0, "self": false, "answers": answers, "last_contact_ms": 8_200,
        });
        vec![serde_json::from_value(member).expect("a member")]
    }

    #[test]
    fn why_does_not_call_a_suspected_node_live() {
        let now = |all: &ClusterViewsBody, state, answers| {
            let line = describe_current_state("d", all, &members_with_d(state, answers)).expect("d is known");
            line.strip_prefix("now").expect("a label").trim_start().to_owned()
        };
        let mut all = views(vec![view("a", &[], &[]), view("b", &[], &[]), view("c", &[], &[]), silent("d")]);
        assert_eq!(now(&all, "live", false), "suspected, last contact 8 s ago");
        assert_eq!(now(&all, "live", true), "live according to a, b, c; but it did not answer just now");
        all.nodes[2] = view("c", &[("d", MemberStateBody::Unreachable)], &[]);
        assert_eq!(now(&all, "live", false), "suspected, last contact 8 s ago; unreachable according to c");
        assert_eq!(
            now(&all, "unreachable", false),
            "live or suspected according to b; unreachable according to a, c"
        );
        assert_eq!(describe_current_state("d", &all, &[]), None, "a forgotten node has no state");
    }

    #[test]
    fn views_do_not_call_a_suspected_node_live() {
        let all = views(vec![view("a", &[], &[]), view("b", &[], &[]), silent("d")]);
        let members = members_with_d("live", false);
        expect![[r#"
            the 2 nodes that answered agree on who is live, and have all updates
            did not answer: d
            suspected by a: d"#]]
        .assert_eq(&format_view_comparison(&all, &members));
        assert!(format_node_view(&all.nodes[0], &all, &members).contains("\nd     suspected  "));
        assert!(format_node_view(&all.nodes[1], &all, &members).contains("\nd     live or suspected  "));
    }

    #[test]
    fn views_from_one_side_of_a_partition_speak_only_for_that_side() {
        let far_side = [("c", MemberStateBody::Unreachable), ("d", MemberStateBody::Unreachable)];
        let mut all = views(["a", "b"].map(|name| view(name, &far_side, &[])).to_vec());
        expect![[r#"
            the 2 nodes that answered agree: c is unreachable, d is unreachable
            not asked, because unreachable from a: c, d"#]]
        .assert_eq(&format_view_comparison(&all, &[]));
        all.nodes[1] = silent("b");
        expect![[r#"
            only a answered: c is unreachable, d is unreachable
            did not answer: b
            not asked, because unreachable from a: c, d"#]]
        .assert_eq(&format_view_comparison(&all, &[]));
    }

    #[test]
    fn views_that_agree_take_a_line() {
        let calm = |names: &[&str]| views(names.iter().map(|name| view(name, &[], &[])).collect());
        expect!["3 nodes agree: all are live, and no updates are missing"]
            .assert_eq(&format_view_comparison(&calm(&["a", "b", "c"]), &[]));
        let gone = [("d", MemberStateBody::Departed)];
        let all = views(["a", "b"].map(|name| view(name, &gone, &[])).to_vec());
        expect!["2 nodes agree: d is departed"].assert_eq(&format_view_comparison(&all, &[]));
    }

    #[test]
    fn views_show_only_what_differs() {
        let e = ("e", MemberStateBody::Unreachable);
        let f = ("f", MemberStateBody::Departed);
        let all = views(vec![
            view("a", &[e, f], &[]),
            view("b", &[e, f], &[]),
            view("c", &[f], &[("a", 3)]),
            view("d", &[f], &[]),
            silent("g"),
        ]);
        expect![[r#"
            SEEN BY  NOT LIVE         UPDATES MISSING
            d        -                -
            c        -                a (3)
            a, b     e (unreachable)  -
            4 nodes answered, and agree only on this: f is departed
            did not answer: g
            not asked, because unreachable from a: e"#]]
        .assert_eq(&format_view_comparison(&all, &[]));
        expect![[r#"
            NODE  STATE     UPDATES
            a     live      3 missing
            b     live      all
            d     live      all
            e     live      all
            f     departed  all
            g     live      all
            as seen by c"#]]
        .assert_eq(&format_node_view(&all.nodes[2], &all, &[]));
        expect!["g did not answer"].assert_eq(&format_node_view(&all.nodes[4], &all, &[]));
    }
}
