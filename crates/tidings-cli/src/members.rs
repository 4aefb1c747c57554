//! The commands `members` and `remove`.

use std::fmt;
use std::time::Duration;

use tidings_api::body::{AnyMember, RemovedBody, State};
use tidings_api::failure::Failure;
use tidings_api::text::{count, span, visible};
use tidings_api::time::ago;

use crate::client::{To, escape};
use crate::commands::client;
use crate::output::{self, Column, Format, paint};

/// `tidings members`.
pub fn list(all: bool, to: &To) -> Result<(), Failure> {
    let body = client(to)?.get(if all { "/v1/members?all=true" } else { "/v1/members" })?;
    output::list(to.print.output, &body, |members| {
        Ok(table(&members, all, to.print.output == Format::Wide, output::colours()))
    })
}

/// `tidings remove`.
pub fn remove(node: &str, to: &To) -> Result<(), Failure> {
    let body = client(to)?.delete(&format!("/v1/members/{}", escape(node)), None)?;
    output::one(to.print.output, &body, |removed| Ok(removed_lines(&removed)))
}

/// The nodes, and in a `wide` table also what the protocol counts of each.
fn table(members: &[AnyMember], all: bool, wide: bool, colours: bool) -> String {
    let mut columns = ["NAME", "STATE", "SINCE", "ADDRESS", "ZONE", "RELEASE"].map(Column::Left).to_vec();
    if wide {
        columns.extend(["LAST CONTACT", "API"].map(Column::Left));
        columns.extend(["KEYS", "VERSION", "HEARTBEAT", "GENERATION", "PHI"].map(Column::Right));
    }
    columns.extend(all.then_some(Column::Left("FORGOTTEN")));
    // A mark of this node, which needs no title.
    columns.push(Column::Left(""));
    let rows = members.iter().map(|member| row(member, all, wide));
    let table = output::table(&columns, rows);
    let known: Vec<_> = members.iter().filter_map(AnyMember::known).collect();
    let of = |state| known.iter().filter(|member| member.state == state).count();
    let me = known.iter().find(|member| member.is_self).map_or("an agent that is no member", |me| &me.name);
    let lines: Vec<_> = table.lines().map(|line| paint(line.trim_end(), colours)).collect();
    let forgotten =
        if all { format!(" · {} forgotten", members.len() - known.len()) } else { String::new() };
    let census = Census {
        live: of(State::Live),
        suspected: known.iter().filter(|member| member.is_suspected()).count(),
        unreachable: of(State::Unreachable),
        departed: of(State::Departed),
    };
    format!("{}\n{census}{forgotten}, as seen by {me}", lines.join("\n"))
}

/// The number of nodes in each state. It is displayed with each node counted once, so a suspected node is not called live.
pub(crate) struct Census {
    /// Includes the suspected nodes, as the API does.
    pub(crate) live: usize,
    pub(crate) suspected: usize,
    pub(crate) unreachable: usize,
    pub(crate) departed: usize,
}

impl fmt::Display for Census {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { live, suspected, unreachable, departed } = *self;
        write!(f, "{} live", live.saturating_sub(suspected))?;
        if suspected > 0 {
            write!(f, " · {suspected} suspected")?;
        }
        write!(f, " · {unreachable} unreachable · {departed} departed")
    }
}

fn row(member: &AnyMember, all: bool, wide: bool) -> Vec<String> {
    let text =
        |text: Option<&str>| text.filter(|text| !text.is_empty()).map_or_else(|| "-".to_owned(), visible);
    let (mut row, counted, forgotten, is_self) = match member {
        AnyMember::Known(known) => (
            vec![
                known.name.clone(),
                if known.is_suspected() { SUSPECTED } else { known.state.as_str() }.to_owned(),
                // For a suspected node, `since` is when it last became live.
                if known.is_suspected() { &known.suspected_since } else { &known.since }
                    .as_deref()
                    .and_then(ago)
                    .map_or_else(|| "-".to_owned(), |ago| format!("{} ago", span(ago))),
                known.address.to_string(),
                text(known.zone.as_deref()),
                text(known.release.as_deref()),
            ],
            [
                known.last_contact_ms.map_or_else(|| text(None), contact),
                text(known.api.as_deref()),
                known.keys.to_string(),
                known.max_version.to_string(),
                known.heartbeat.to_string(),
                known.generation.to_string(),
                format!("{:.1}", known.phi),
            ],
            known.forgotten_in_ms.map(|ms| format!("in {}", millis(ms))),
            known.is_self,
        ),
        AnyMember::Forgotten(gone) => (
            vec![
                gone.name.clone(),
                gone.state.as_str().to_owned(),
                format!("{} ago", millis(gone.forgotten_for_ms)),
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
            Some(format!("remembered for {}", millis(gone.remembered_for_ms))),
            false,
        ),
    };
    row.extend(counted.into_iter().filter(|_| wide));
    row.extend(all.then(|| text(forgotten.as_deref())));
    row.push(if is_self { "this node" } else { "" }.to_owned());
    row
}

fn removed_lines(removed: &RemovedBody) -> String {
    let RemovedBody { name, was, quiet_ms, keys, remembered_for_ms } = removed;
    let quiet = millis(*quiet_ms);
    if *was == State::Forgotten && *remembered_for_ms == 0 {
        return format!("{name} is not known any more: this agent no longer reports it as missing");
    }
    if *was == State::Forgotten {
        return format!("{name} was already removed {quiet} ago");
    }
    format!(
        "removed {name} and its {}; its last contact was {quiet} ago\n\
         all nodes forget it within some rounds; if it still runs, it joins again",
        count(*keys, "key")
    )
}

/// How long ago a contact was. Of a live node, tenths of a second matter.
fn contact(millis: u64) -> String {
    let ago = Duration::from_millis(millis);
    if ago.as_secs() < 10 { format!("{:.1}s ago", ago.as_secs_f64()) } else { format!("{} ago", span(ago)) }
}

fn millis(millis: u64) -> String {
    span(Duration::from_millis(millis))
}

/// The state of a live node that does not answer.
pub(crate) const SUSPECTED: &str = "suspected";

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use tidings_api::body::ForgottenBody;

    use tidings_api::body::MemberBody;

    use super::*;

    fn member(name: &str, state: State, phi: f64, is_self: bool) -> AnyMember {
        AnyMember::Known(MemberBody {
            name: name.to_owned(),
            address: ([127, 0, 0, 1], 8434).into(),
            generation: 1_763_950_000_000,
            heartbeat: 42,
            state,
            phi,
            keys: 3,
            max_version: 12,
            is_self,
            answers: Some(state == State::Live && phi < 7.0),
            forgotten_in_ms: (state != State::Live).then_some(86_300_000),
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
            member("api-1", State::Live, 0.3, true),
            member("api-2", State::Live, 7.5, false),
            member("db", State::Unreachable, 8.25, false),
        ];
        expect![[r#"
            NAME   STATE        SINCE  ADDRESS         ZONE  RELEASE
            api-1  live         -      127.0.0.1:8434  eu-1  0.1.0    this node
            api-2  suspected    -      127.0.0.1:8434  -     0.1.0
            db     unreachable  -      127.0.0.1:8434  -     0.1.0
            1 live · 1 suspected · 1 unreachable · 0 departed, as seen by api-1"#]]
        .assert_eq(&table(&members, false, false, false));
    }

    #[test]
    fn a_suspected_node_shows_since_when_it_is_suspected() {
        let AnyMember::Known(known) = member("api-2", State::Live, 7.5, false) else { unreachable!() };
        let before = |days: u64| Some(tidings_api::time::before(Duration::from_secs(days * 86_400 + 60)));
        let suspected = MemberBody { since: before(3), suspected_since: before(1), ..known };
        assert_eq!(row(&AnyMember::Known(suspected), false, false)[1..3], ["suspected", "1d ago"]);
    }

    #[test]
    fn a_wide_table_has_all_columns() {
        let forgotten = ForgottenBody {
            name: "old".to_owned(),
            generation: 1_763_950_000_000,
            heartbeat: Some(7),
            state: State::Forgotten,
            forgotten_for_ms: 61_000,
            remembered_for_ms: 172_739_000,
        };
        let members = [
            member("api-1", State::Live, 0.3, true),
            member("db", State::Unreachable, 8.25, false),
            AnyMember::Forgotten(forgotten),
        ];
        expect![[r#"
            NAME   STATE        SINCE      ADDRESS         ZONE  RELEASE  LAST CONTACT  API            KEYS  VERSION  HEARTBEAT     GENERATION  PHI  FORGOTTEN
            api-1  live         -          127.0.0.1:8434  eu-1  0.1.0    -             10.0.0.7:8435     3       12         42  1763950000000  0.3  -                      this node
            db     unreachable  -          127.0.0.1:8434  -     0.1.0    1.2s ago      -                 3       12         42  1763950000000  8.2  in 23h 58m
            old    forgotten    1m 1s ago  -               -     -        -             -                 -        -          7  1763950000000    -  remembered for 1d 23h
            1 live · 1 unreachable · 0 departed · 1 forgotten, as seen by api-1"#]].assert_eq(&table(&members, true, true, false));
    }

    #[test]
    fn a_removal_says_what_it_did() {
        let removed = |was| RemovedBody {
            name: "db".to_owned(),
            was,
            quiet_ms: 95_200,
            keys: 3,
            remembered_for_ms: 172_800_000,
        };
        expect![[r#"
            removed db and its 3 keys; its last contact was 1m 35s ago
            all nodes forget it within some rounds; if it still runs, it joins again"#]]
        .assert_eq(&removed_lines(&removed(State::Unreachable)));
        let one = RemovedBody { keys: 1, ..removed(State::Departed) };
        assert!(removed_lines(&one).starts_with("removed db and its 1 key; "));
        expect!["db was already removed 1m 35s ago"].assert_eq(&removed_lines(&removed(State::Forgotten)));
    }
}
