//! The flags that select which nodes `tidings members` lists.
//!
//! The client does the filtering, so it works with agents of every release.

use std::collections::BTreeSet;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use tidings_api::bodies::{KnownOrForgottenMember, MemberStateBody};
use tidings_api::text_format::format_truncated_list;

/// The number of zones that a warning names before it truncates the list.
const MAX_LISTED_ZONES: usize = 5;

/// The filter flags of `tidings members`.
#[derive(Debug, Default, Args)]
pub struct MemberFilter {
    /// Also list forgotten nodes, which were dropped from the member list by `tidings remove` or after a
    /// long absence
    #[arg(long)]
    pub(crate) all: bool,
    /// List only the nodes in this state. Separate several states with commas
    #[arg(long, alias = "status", value_enum, value_delimiter = ',', ignore_case = true)]
    pub(crate) state: Vec<DisplayedState>,
    /// List only the nodes in this zone. Can be repeated
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) zone: Vec<String>,
}

/// A node's state as the member table shows it. The aliases are the names that Serf and Consul use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DisplayedState {
    #[value(alias = "alive")]
    Live,
    Suspected,
    #[value(alias = "failed")]
    Unreachable,
    #[value(alias = "left")]
    Departed,
    Forgotten,
}

impl DisplayedState {
    fn of(member: &KnownOrForgottenMember) -> Self {
        let Some(member) = member.as_known() else { return Self::Forgotten };
        match member.state {
            MemberStateBody::Live if member.is_suspected() => Self::Suspected,
            MemberStateBody::Live => Self::Live,
            MemberStateBody::Unreachable => Self::Unreachable,
            MemberStateBody::Departed => Self::Departed,
            MemberStateBody::Forgotten => Self::Forgotten,
        }
    }
}

impl MemberFilter {
    pub(crate) fn includes_forgotten(&self) -> bool {
        self.all || self.state.contains(&DisplayedState::Forgotten)
    }

    /// Returns whether any state or zone was given.
    pub(crate) fn is_restrictive(&self) -> bool {
        !self.state.is_empty() || !self.zone.is_empty()
    }

    pub(crate) fn matches(&self, member: &KnownOrForgottenMember) -> bool {
        (self.state.is_empty() || self.state.contains(&DisplayedState::of(member)))
            && (self.zone.is_empty() || self.zone.iter().any(|zone| is_in_zone(member, zone)))
    }

    /// Returns a warning if a requested zone has no nodes at all, which suggests a typing mistake.
    pub(crate) fn unknown_zone_warning(&self, members: &[KnownOrForgottenMember]) -> Option<String> {
        let unknown = self.zone.iter().find(|zone| !members.iter().any(|member| is_in_zone(member, zone)))?;
        let zones: BTreeSet<_> = members.iter().filter_map(zone_of).collect();
        if zones.is_empty() {
            return Some("no node has a zone; set one with `tidings agent --zone`".to_owned());
        }
        let zones = format_truncated_list(&Vec::from_iter(zones), MAX_LISTED_ZONES);
        Some(format!("no node is in zone {unknown:?}; the known zones are {zones}"))
    }
}

fn zone_of(member: &KnownOrForgottenMember) -> Option<&str> {
    member.as_known()?.zone.as_deref()
}

/// As in `tidings pick`, the zone `any` matches every node.
fn is_in_zone(member: &KnownOrForgottenMember, zone: &str) -> bool {
    let is_requested = |name: &str| name.eq_ignore_ascii_case(zone.trim());
    is_requested("any") || zone_of(member).is_some_and(is_requested)
}
