//! The commands `members` and `remove`.

use std::fmt;
use std::time::Duration;

use tidings_api::body::{KnownOrForgottenMember, MemberStateBody, RemovedNodeBody};
use tidings_api::error::CliError;
use tidings_api::text::{escape_for_terminal, format_count, format_duration};
use tidings_api::time::elapsed_since;

use crate::client::{ClientArgs, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column, OutputFormat, colourise_state};

/// `tidings members`.
pub fn run_members(all: bool, to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(to)?.get(if all { "/v1/members?all=true" } else { "/v1/members" })?;
    output::print_list(to.print.output, &body, |members| {
        Ok(format_member_table(
            &members,
            all,
            to.print.output == OutputFormat::Wide,
            output::should_use_colour(),
        ))
    })
}

/// `tidings remove`.
pub fn run_remove(node: &str, to: &ClientArgs) -> Result<(), CliError> {
    let body = new_client(to)?.delete(&format!("/v1/members/{}", percent_encode(node)), None)?;
    output::print_object(to.print.output, &body, |removed| Ok(describe_removal(&removed)))
}

/// The nodes, and in a `wide` table also what the protocol counts of each.
fn format_member_table(members: &[KnownOrForgottenMember], all: bool, wide: bool, colours: bool) -> String {
    let mut columns =
        ["NAME", "STATE", "SINCE", "ADDRESS", "ZONE", "RELEASE"].map(Column::LeftAligned).to_vec();
    if wide {
        columns.extend(["LAST CONTACT", "API"].map(Column::LeftAligned));
        columns.extend(["KEYS", "VERSION", "HEARTBEAT", "GENERATION", "PHI"].map(Column::RightAligned));
    }
    columns.extend(all.then_some(Column::LeftAligned("FORGOTTEN")));
    // A mark of this node, which needs no title.
    columns.push(Column::LeftAligned(""));
    let rows = members.iter().map(|member| member_row(member, all, wide));
    let table = output::format_table(&columns, rows);
    let known: Vec<_> = members.iter().filter_map(KnownOrForgottenMember::as_known).collect();
    let of = |state| known.iter().filter(|member| member.state == state).count();
    let me = known.iter().find(|member| member.is_self).map_or("an agent that is no member", |me| &me.name);
    let lines: Vec<_> = table.lines().map(|line| colourise_state(line.trim_end(), colours)).collect();
    let forgotten =
        if all { format!(" · {} forgotten", members.len() - known.len()) } else { String::new() };
    let census = MemberCounts {
        live: of(MemberStateBody::Live),
        suspected: known.iter().filter(|member| member.is_suspected()).count(),
        unreachable: of(MemberStateBody::Unreachable),
        departed: of(MemberStateBody::Departed),
    };
    format!("{}\n{census}{forgotten}, as seen by {me}", lines.join("\n"))
}

/// The number of nodes in each state. It is displayed with each node counted once, so a suspected node is not called live.
pub(crate) struct MemberCounts {
    /// Includes the suspected nodes, as the API does.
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

fn member_row(member: &KnownOrForgottenMember, all: bool, wide: bool) -> Vec<String> {
    let text = |text: Option<&str>| {
        text.filter(|text| !text.is_empty()).map_or_else(|| "-".to_owned(), escape_for_terminal)
    };
    let (mut row, counted, forgotten, is_self) = match member {
        KnownOrForgottenMember::Known(known) => (
            vec![
                known.name.clone(),
                if known.is_suspected() { SUSPECTED_LABEL } else { known.state.as_str() }.to_owned(),
                // For a suspected node, `since` is when it last became live.
                if known.is_suspected() { &known.suspected_since } else { &known.since }
                    .as_deref()
                    .and_then(elapsed_since)
                    .map_or_else(|| "-".to_owned(), |ago| format!("{} ago", format_duration(ago))),
                known.address.to_string(),
                text(known.zone.as_deref()),
                text(known.release.as_deref()),
            ],
            [
                known.last_contact_ms.map_or_else(|| text(None), format_last_contact),
                text(known.api.as_deref()),
                known.keys.to_string(),
                known.max_version.to_string(),
                known.heartbeat.to_string(),
                known.generation.to_string(),
                format!("{:.1}", known.phi),
            ],
            known.forgotten_in_ms.map(|ms| format!("in {}", format_duration_ms(ms))),
            known.is_self,
        ),
        KnownOrForgottenMember::Forgotten(gone) => (
            vec![
                gone.name.clone(),
                gone.state.as_str().to_owned(),
                format!("{} ago", format_duration_ms(gone.forgotten_for_ms)),
                text(None),
                text(None),
                text(None),
            ],
            [
                text(None),
                text(None),
                text(None),
                text(None),
                gone.heartbeat.map_or_else(|| text(None), |heartbeat| heartbeat.to_string()),
                gone.generation.to_string(),
                text(None),
            ],
            Some(format!("remembered for {}", format_duration_ms(gone.remembered_for_ms))),
            false,
        ),
    };
    row.extend(counted.into_iter().filter(|_| wide));
    row.extend(all.then(|| text(forgotten.as_deref())));
    row.push(if is_self { "this node" } else { "" }.to_owned());
    row
}

fn describe_removal(removed: &RemovedNodeBody) -> String {
    let RemovedNodeBody { name, was, quiet_ms, keys, remembered_for_ms } = removed;
    let quiet = format_duration_ms(*quiet_ms);
    if *was == MemberStateBody::Forgotten && *remembered_for_ms == 0 {
        return format!("{name} is not known any more: this agent no longer reports it as missing");
    }
    if *was == MemberStateBody::Forgotten {
        return format!("{name} was already removed {quiet} ago");
    }
    format!(
        "removed {name} and its {}; its last contact was {quiet} ago\n\
         all nodes forget it within some rounds; if it still runs, it joins again",
        format_count(*keys, "key")
    )
}

/// How long ago a contact was. Of a live node, tenths of a second matter.
fn format_last_contact(millis: u64) -> String {
    let ago = Duration::from_millis(millis);
    if ago.as_secs() < 10 {
        format!("{:.1}s ago", ago.as_secs_f64())
    } else {
        format!("{} ago", format_duration(ago))
    }
}

fn format_duration_ms(millis: u64) -> String {
    format_duration(Duration::from_millis(millis))
}

/// The state of a live node that does not answer.
pub(crate) const SUSPECTED_LABEL: &str = "suspected";

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use tidings_api::body::ForgottenMemberBody;

    use tidings_api::body::MemberBody;

    use super::*;

    fn member(name: &str, state: MemberStateBody, phi: f64, is_self: bool) -> KnownOrForgottenMember {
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
            answers: Some(state == MemberStateBody::Live && phi < 7.0),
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
    fn members_show_what_an_operator_asks_for() {
        let members = [
            member("api-1", MemberStateBody::Live, 0.3, true),
            member("api-2", MemberStateBody::Live, 7.5, false),
            member("db", MemberStateBody::Unreachable, 8.25, false),
        ];
        expect![[r#"
            NAME   STATE        SINCE  ADDRESS         ZONE  RELEASE
            api-1  live         -      127.0.0.1:8434  eu-1  0.1.0    this node
            api-2  suspected    -      127.0.0.1:8434  -     0.1.0
            db     unreachable  -      127.0.0.1:8434  -     0.1.0
            1 live · 1 suspected · 1 unreachable · 0 departed, as seen by api-1"#]]
        .assert_eq(&format_member_table(&members, false, false, false));
    }

    #[test]
    fn a_suspected_node_shows_since_when_it_is_suspected() {
        let KnownOrForgottenMember::Known(known) = member("api-2", MemberStateBody::Live, 7.5, false) else {
            unreachable!()
        };
        let before =
            |days: u64| Some(tidings_api::time::timestamp_ago(Duration::from_secs(days * 86_400 + 60)));
        let suspected = MemberBody { since: before(3), suspected_since: before(1), ..known };
        assert_eq!(
            member_row(&KnownOrForgottenMember::Known(suspected), false, false)[1..3],
            ["suspected", "1d ago"]
        );
    }

    #[test]
    fn a_wide_table_has_all_columns() {
        let forgotten = ForgottenMemberBody {
            name: "old".to_owned(),
            generation: 1_763_950_000_000,
            heartbeat: Some(7),
            state: MemberStateBody::Forgotten,
            forgotten_for_ms: 61_000,
            remembered_for_ms: 172_739_000,
        };
        let members = [
            member("api-1", MemberStateBody::Live, 0.3, true),
            member("db", MemberStateBody::Unreachable, 8.25, false),
            KnownOrForgottenMember::Forgotten(forgotten),
        ];
        expect![[r#"
            NAME   STATE        SINCE      ADDRESS         ZONE  RELEASE  LAST CONTACT  API            KEYS  VERSION  HEARTBEAT     GENERATION  PHI  FORGOTTEN
            api-1  live         -          127.0.0.1:8434  eu-1  0.1.0    -             10.0.0.7:8435     3       12         42  1763950000000  0.3  -                      this node
            db     unreachable  -          127.0.0.1:8434  -     0.1.0    1.2s ago      -                 3       12         42  1763950000000  8.2  in 23h 58m
            old    forgotten    1m 1s ago  -               -     -        -             -                 -        -          7  1763950000000    -  remembered for 1d 23h
            1 live · 1 unreachable · 0 departed · 1 forgotten, as seen by api-1"#]].assert_eq(&format_member_table(&members, true, true, false));
    }

    #[test]
    fn a_removal_says_what_it_did() {
        let removed = |was| RemovedNodeBody {
            name: "db".to_owned(),
            was,
            quiet_ms: 95_200,
            keys: 3,
            remembered_for_ms: 172_800_000,
        };
        expect![[r#"
            removed db and its 3 keys; its last contact was 1m 35s ago
            all nodes forget it within some rounds; if it still runs, it joins again"#]]
        .assert_eq(&describe_removal(&removed(MemberStateBody::Unreachable)));
        let one = RemovedNodeBody { keys: 1, ..removed(MemberStateBody::Departed) };
        assert!(describe_removal(&one).starts_with("removed db and its 1 key; "));
        expect!["db was already removed 1m 35s ago"]
            .assert_eq(&describe_removal(&removed(MemberStateBody::Forgotten)));
    }
}
