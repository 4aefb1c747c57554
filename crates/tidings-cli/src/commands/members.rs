//! Implements the commands `members` and `remove`.
//!
//! The API counts a suspected node as live. The member table shows it as `suspected` instead.

pub mod filter;

use std::fmt;
use std::time::Duration;

use serde_json::value::RawValue;
use tidings_api::bodies::{KnownOrForgottenMember, MemberBody, MemberStateBody, RemovedNodeBody};
use tidings_api::error::CliError;
use tidings_api::likely_mistakes::print_warning;
use tidings_api::text_format::{escape_for_terminal, format_count, format_duration};
use tidings_api::timestamps::elapsed_since;

use crate::client::{ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column, OutputFormat, colourise_member_state};
use filter::MemberFilter;

/// Runs `tidings members`, which lists the nodes of the cluster.
pub fn run_members(filter: &MemberFilter, client_args: &ClientArgs) -> Result<(), CliError> {
    let format = client_args.output_args.output;
    let path = if filter.includes_forgotten() { "/v1/members?all=true" } else { "/v1/members" };
    let mut body = new_client(client_args)?.get(path)?;
    if filter.is_restrictive() {
        let members: Vec<KnownOrForgottenMember> = output::parse_response(&body)?;
        if let Some(warning) = filter.unknown_zone_warning(&members) {
            print_warning(&warning);
        }
        // The table filters its own rows, because its summary line counts all nodes.
        if !format.is_human_readable() {
            let elements: Vec<&RawValue> = output::parse_response(&body)?;
            let matching = elements.iter().zip(&members).filter(|(_, member)| filter.matches(member));
            let matching: Vec<_> = matching.map(|(element, _)| element.get()).collect();
            body = format!("[{}]", matching.join(","));
        }
    }
    output::print_list(format, &body, |members| {
        Ok(format_member_table(&members, filter, format == OutputFormat::Wide, output::should_use_colour()))
    })
}

/// Runs `tidings remove`, which makes the cluster forget a node that is unreachable or departed.
pub fn run_remove(node: &str, client_args: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(client_args)?.delete(&format!("/v1/members/{}", percent_encode(node)), None)?;
    output::print_object(client_args.output_args.output, &body, |removed| Ok(describe_removal(&removed)))
}

/// Formats the member table and a summary line. A `wide` table adds protocol details, such as the heartbeat
/// and phi.
fn format_member_table(
    members: &[KnownOrForgottenMember],
    filter: &MemberFilter,
    wide: bool,
    use_colour: bool,
) -> String {
    let include_forgotten = filter.includes_forgotten();
    let mut columns =
        ["NAME", "STATE", "SINCE", "ADDRESS", "ZONE", "RELEASE"].map(Column::LeftAligned).to_vec();
    if wide {
        columns.extend(["LAST CONTACT", "API"].map(Column::LeftAligned));
        columns.extend(["KEYS", "VERSION", "HEARTBEAT", "GENERATION", "PHI"].map(Column::RightAligned));
    }
    if include_forgotten {
        columns.push(Column::LeftAligned("FORGOTTEN"));
    }
    // The last column has no title, and marks the agent's own node.
    columns.push(Column::LeftAligned(""));
    let listed: Vec<_> = members.iter().filter(|member| filter.matches(member)).collect();
    let rows = listed.iter().map(|member| member_row(member, include_forgotten, wide));
    let table = output::format_table(&columns, rows);
    let known_members: Vec<_> = members.iter().filter_map(KnownOrForgottenMember::as_known).collect();
    let count_in_state = |state| known_members.iter().filter(|member| member.state == state).count();
    let local_name = known_members
        .iter()
        .find(|member| member.is_self)
        .map_or("an agent that is not a member", |member| &member.name);
    let lines: Vec<_> =
        table.lines().map(|line| colourise_member_state(line.trim_end(), use_colour)).collect();
    let forgotten_count = if include_forgotten {
        format!(" · {} forgotten", members.len() - known_members.len())
    } else {
        String::new()
    };
    let member_counts = MemberCounts {
        live: count_in_state(MemberStateBody::Live),
        suspected: known_members.iter().filter(|member| member.is_suspected()).count(),
        unreachable: count_in_state(MemberStateBody::Unreachable),
        departed: count_in_state(MemberStateBody::Departed),
    };
    let listed_count = if filter.is_restrictive() {
        format!("{} listed, out of ", format_count(listed.len(), "node"))
    } else {
        String::new()
    };
    format!("{}\n{listed_count}{member_counts}{forgotten_count}, as seen by {local_name}", lines.join("\n"))
}

/// The number of nodes in each state. The `Display` output counts each node once, so it subtracts suspected
/// nodes from the live ones.
pub(crate) struct MemberCounts {
    /// The number of live nodes. As in the API, this includes suspected nodes.
    pub(crate) live: usize,
    pub(crate) suspected: usize,
    pub(crate) unreachable: usize,
    pub(crate) departed: usize,
}

impl fmt::Display for MemberCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { live, suspected, unreachable, departed } = *self;
        write!(f, "{} live", live.saturating_sub(suspected))?;
        if suspected > 0 {
            write!(f, " · {suspected} suspected")?;
        }
        write!(f, " · {unreachable} unreachable · {departed} departed")
    }
}

fn member_row(member: &KnownOrForgottenMember, include_forgotten: bool, wide: bool) -> Vec<String> {
    let text_cell = |text: Option<&str>| {
        text.filter(|text| !text.is_empty()).map_or_else(|| "-".to_owned(), escape_for_terminal)
    };
    let (mut row, wide_cells, expiry, is_self) = match member {
        KnownOrForgottenMember::Known(member) => (
            vec![
                member.name.clone(),
                if member.is_suspected() { SUSPECTED_LABEL } else { member.state.as_str() }.to_owned(),
                format_time_in_current_state(member),
                member.address.to_string(),
                text_cell(member.zone.as_deref()),
                text_cell(member.release.as_deref()),
            ],
            [
                member.last_contact_ms.map_or_else(|| text_cell(None), format_last_contact),
                text_cell(member.api.as_deref()),
                member.keys.to_string(),
                member.max_version.to_string(),
                member.heartbeat.to_string(),
                member.generation.to_string(),
                format!("{:.1}", member.phi),
            ],
            member.forgotten_in_ms.map(|remaining_ms| format!("in {}", format_duration_ms(remaining_ms))),
            member.is_self,
        ),
        KnownOrForgottenMember::Forgotten(forgotten) => (
            vec![
                forgotten.name.clone(),
                forgotten.state.as_str().to_owned(),
                format!("{} ago", format_duration_ms(forgotten.forgotten_for_ms)),
                text_cell(None),
                text_cell(None),
                text_cell(None),
            ],
            [
                text_cell(None),
                text_cell(None),
                text_cell(None),
                text_cell(None),
                forgotten.heartbeat.map_or_else(|| text_cell(None), |heartbeat| heartbeat.to_string()),
                forgotten.generation.to_string(),
                text_cell(None),
            ],
            Some(format!("listed for {} more", format_duration_ms(forgotten.remembered_for_ms))),
            false,
        ),
    };
    if wide {
        row.extend(wide_cells);
    }
    if include_forgotten {
        row.push(text_cell(expiry.as_deref()));
    }
    row.push(if is_self { "this node" } else { "" }.to_owned());
    row
}

/// Formats how long ago `member` entered the state that the table shows, or `-` if that is unknown.
fn format_time_in_current_state(member: &MemberBody) -> String {
    // For a suspected node, `since` is when it last became live.
    let since = if member.is_suspected() { &member.suspected_since } else { &member.since };
    match since.as_deref().and_then(elapsed_since) {
        Some(elapsed) => format!("{} ago", format_duration(elapsed)),
        None => "-".to_owned(),
    }
}

fn describe_removal(removed: &RemovedNodeBody) -> String {
    let RemovedNodeBody { name, was, quiet_ms, keys, remembered_for_ms } = removed;
    let elapsed = format_duration_ms(*quiet_ms);
    if *was == MemberStateBody::Forgotten && *remembered_for_ms == 0 {
        return format!("{name} was already forgotten; this agent will no longer report it as missing");
    }
    if *was == MemberStateBody::Forgotten {
        return format!("{name} was already removed {elapsed} ago");
    }
    format!(
        "removed {name} and its {}; the last contact with the node was {elapsed} ago\n\
         the removal now spreads to the other nodes; if {name} is still running, it will rejoin",
        format_count(*keys, "key")
    )
}

/// Formats the time since the last contact with a node. Times under ten seconds include tenths of a second,
/// because a live node's times are that short.
fn format_last_contact(millis: u64) -> String {
    let elapsed = Duration::from_millis(millis);
    if elapsed.as_secs() < 10 {
        format!("{:.1}s ago", elapsed.as_secs_f64())
    } else {
        format!("{} ago", format_duration(elapsed))
    }
}

fn format_duration_ms(millis: u64) -> String {
    format_duration(Duration::from_millis(millis))
}

/// The label that tables show for a live node that does not respond.
pub(crate) const SUSPECTED_LABEL: &str = "suspected";

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use tidings_api::bodies::ForgottenMemberBody;

    use super::*;
    use crate::commands::members::filter::DisplayedState;

    fn known_member(name: &str, state: MemberStateBody, phi: f64, is_self: bool) -> KnownOrForgottenMember {
        KnownOrForgottenMember::Known(MemberBody {
            name: name.to_owned(),
            address: ([127, 0, 0, 1], 8434).into(),
            generation: 1_763_950_000_000,
            heartbeat: 42,
            state,
            phi,
            keys: 3,
            max_version: 12,
            is_self,
            answers: state == MemberStateBody::Live && phi < 7.0,
            forgotten_in_ms: (state != MemberStateBody::Live).then_some(86_300_000),
            release: Some("0.1.0".to_owned()),
            zone: is_self.then(|| "eu-1".to_owned()),
            since: None,
            last_contact_ms: (!is_self).then_some(1_250),
            suspected_since: None,
            api: is_self.then(|| "10.0.0.7:8435".to_owned()),
            place: None,
        })
    }

    #[test]
    fn member_table_shows_state_address_zone_and_release() {
        let members = [
            known_member("api-1", MemberStateBody::Live, 0.3, true),
            known_member("api-2", MemberStateBody::Live, 7.5, false),
            known_member("db", MemberStateBody::Unreachable, 8.25, false),
        ];
        expect![[r#"
            NAME   STATE        SINCE  ADDRESS         ZONE  RELEASE
            api-1  live         -      127.0.0.1:8434  eu-1  0.1.0    this node
            api-2  suspected    -      127.0.0.1:8434  -     0.1.0
            db     unreachable  -      127.0.0.1:8434  -     0.1.0
            1 live · 1 suspected · 1 unreachable · 0 departed, as seen by api-1"#]]
        .assert_eq(&format_member_table(&members, &MemberFilter::default(), false, false));
    }

    #[test]
    fn state_filter_distinguishes_suspected_from_live_nodes() {
        let suspected = known_member("api-2", MemberStateBody::Live, 7.5, false);
        let filter_for = |state| MemberFilter { state: vec![state], ..MemberFilter::default() };
        assert!(filter_for(DisplayedState::Suspected).matches(&suspected));
        assert!(!filter_for(DisplayedState::Live).matches(&suspected));
    }

    #[test]
    fn since_column_shows_when_a_node_became_suspected() {
        let KnownOrForgottenMember::Known(live_member) =
            known_member("api-2", MemberStateBody::Live, 7.5, false)
        else {
            unreachable!()
        };
        let days_ago =
            |days: u64| Some(tidings_api::timestamps::timestamp_ago(Duration::from_secs(days * 86_400 + 60)));
        let suspected = MemberBody { since: days_ago(3), suspected_since: days_ago(1), ..live_member };
        assert_eq!(
            member_row(&KnownOrForgottenMember::Known(suspected), false, false)[1..3],
            ["suspected", "1d ago"]
        );
    }

    #[test]
    fn wide_table_has_all_columns() {
        let forgotten = ForgottenMemberBody {
            name: "old".to_owned(),
            generation: 1_763_950_000_000,
            heartbeat: Some(7),
            state: MemberStateBody::Forgotten,
            forgotten_for_ms: 61_000,
            remembered_for_ms: 172_739_000,
        };
        let members = [
            known_member("api-1", MemberStateBody::Live, 0.3, true),
            known_member("db", MemberStateBody::Unreachable, 8.25, false),
            KnownOrForgottenMember::Forgotten(forgotten),
        ];
        let filter = MemberFilter { all: true, ..MemberFilter::default() };
        expect![[r#"
            NAME   STATE        SINCE      ADDRESS         ZONE  RELEASE  LAST CONTACT  API            KEYS  VERSION  HEARTBEAT     GENERATION  PHI  FORGOTTEN
            api-1  live         -          127.0.0.1:8434  eu-1  0.1.0    -             10.0.0.7:8435     3       12         42  1763950000000  0.3  -                       this node
            db     unreachable  -          127.0.0.1:8434  -     0.1.0    1.2s ago      -                 3       12         42  1763950000000  8.2  in 23h 58m
            old    forgotten    1m 1s ago  -               -     -        -             -                 -        -          7  1763950000000    -  listed for 1d 23h more
            1 live · 1 unreachable · 0 departed · 1 forgotten, as seen by api-1"#]].assert_eq(&format_member_table(&members, &filter, true, false));
    }

    #[test]
    fn describes_the_result_of_a_removal() {
        let removal_from = |was| RemovedNodeBody {
            name: "db".to_owned(),
            was,
            quiet_ms: 95_200,
            keys: 3,
            remembered_for_ms: 172_800_000,
        };
        expect![[r#"
            removed db and its 3 keys; the last contact with the node was 1m 35s ago
            the removal now spreads to the other nodes; if db is still running, it will rejoin"#]]
        .assert_eq(&describe_removal(&removal_from(MemberStateBody::Unreachable)));
        let with_one_key = RemovedNodeBody { keys: 1, ..removal_from(MemberStateBody::Departed) };
        assert!(describe_removal(&with_one_key).starts_with("removed db and its 1 key; "));
        expect!["db was already removed 1m 35s ago"]
            .assert_eq(&describe_removal(&removal_from(MemberStateBody::Forgotten)));
    }
}
