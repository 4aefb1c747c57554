//! Status warnings and log messages for when the state of other nodes does not arrive.
//!
//! The causes are updates that exceed a node's limits, a join that does not finish, slow links, and blocked
//! streams.

use std::collections::{BTreeMap, BTreeSet};

use tidings_core::{Config, Gossiper, NodeName, RejectionCause, StreamEnd};

use super::{DriverStateView, MAX_LISTED_NAMES, format_count_of_others};
use crate::diagnostics::status::BlockedStream;

/// The number of gossip rounds after which the status warns that the node has not joined. Most nodes join in
/// their first round.
const ROUNDS_BEFORE_JOIN_WARNING: u64 = 3;
/// The number of gossip intervals for which a known update may be missing before the status warns.
const INTERVALS_BEFORE_LAG_WARNING: u32 = 30;

/// The nodes whose updates this node currently rejects. The set is kept so that the start and the end of each
/// rejection are logged only once.
#[derive(Debug, Default)]
pub(crate) struct RejectedUpdateLog(BTreeSet<NodeName>);

impl RejectedUpdateLog {
    pub(super) fn log_rejection_changes(&mut self, core: &Gossiper) {
        let mut previously_rejected = std::mem::take(&mut self.0);
        for owner in core.rejected_owners() {
            if !previously_rejected.remove(&owner.name) {
                let warning = rejected_update_warning(owner.name.as_str(), owner.cause, core.config());
                tracing::warn!(node = %owner.name, "{warning}");
            }
            self.0.insert(owner.name);
        }
        for name in previously_rejected {
            tracing::info!(
                node = %name,
                "accepting updates from a node whose updates were previously rejected"
            );
        }
    }
}

/// Returns one warning for each reason why this node rejects updates. Each warning lists the nodes whose
/// updates are affected.
pub(super) fn rejected_update_warnings(core: &Gossiper) -> Vec<String> {
    let mut by_cause: BTreeMap<RejectionCause, Vec<String>> = BTreeMap::new();
    for owner in core.rejected_owners() {
        by_cause.entry(owner.cause).or_default().push(owner.name.to_string());
    }
    by_cause
        .into_iter()
        .map(|(cause, names)| rejected_update_warning(&format_name_list(&names), cause, core.config()))
        .collect()
}

fn rejected_update_warning(names: &str, cause: RejectionCause, config: &Config) -> String {
    let limit_warning = |setting: &str, limit: usize| {
        format!(
            "updates from {names} are rejected, because the data published by {names} is more than twice \
             this node's `{setting}` limit ({limit}). This node's copy of that data, including service \
             health, may be out of date: set the same `{setting}` on all nodes, or delete keys on {names}"
        )
    };
    match cause {
        RejectionCause::Bytes => limit_warning("max_bytes", config.max_bytes),
        RejectionCause::Keys => limit_warning("max_keys", config.max_keys),
        RejectionCause::Nodes => format!(
            "updates from {names} are rejected, because this node has reached its limit of {} known nodes: \
             remove nodes that were shut down permanently",
            config.max_nodes
        ),
        RejectionCause::Peers | _ => format!(
            "updates from {names} do not arrive, because the nodes that would relay them reject them as too \
             large. The keys and service health of {names} may be out of date on this node: set the same \
             `max_bytes` and `max_keys` on all nodes"
        ),
    }
}

/// Formats the first few `names`, followed by a count of the rest, as in "a, b and 3 others".
fn format_name_list(names: &[String]) -> String {
    let (listed, unlisted) = names.split_at(names.len().min(MAX_LISTED_NAMES));
    if unlisted.is_empty() {
        listed.join(", ")
    } else {
        format!("{} and {}", listed.join(", "), format_count_of_others(unlisted.len()))
    }
}

impl DriverStateView<'_> {
    /// Returns a warning if this node has not joined after several rounds, although other nodes respond.
    pub(super) fn slow_join_warning(&self) -> Option<String> {
        let [(_, live_count), ..] = self.core.member_counts();
        if self.has_joined() || self.core.heartbeat().0 <= ROUNDS_BEFORE_JOIN_WARNING {
            None
        } else if self.core.is_joining() {
            Some(
                "this node is still downloading the cluster's state: if this persists, check the network \
                  connection to the seeds"
                    .into(),
            )
        } else {
            (live_count > 1).then(|| {
                "this node has reached only nodes that have not joined the cluster either: if this \
                 persists, check the seed addresses"
                    .into()
            })
        }
    }

    /// Returns a warning that names the nodes whose updates have been missing for long, if there are any.
    pub(super) fn lag_warning(&self) -> Option<String> {
        let mut lags = self.core.lag_by_owner(self.now.moment);
        lags.retain(|_, lag| *lag >= INTERVALS_BEFORE_LAG_WARNING * self.core.config().interval);
        let seconds = lags.values().max()?.as_secs();
        let names: Vec<_> = lags.keys().map(ToString::to_string).collect();
        Some(format!(
            "this node is lagging behind {}: updates from there take {seconds} s or more to arrive, so \
             their keys and messages are out of date here. Check the bandwidth and packet loss of this \
             node's links, or write less",
            format_name_list(&names)
        ))
    }

    /// Returns a warning about the addresses to which streams fail, if there are any.
    pub(super) fn blocked_streams_warning(&self, blocked_streams: &[BlockedStream]) -> Option<String> {
        let [BlockedStream { address, end }, other_streams @ ..] = blocked_streams else { return None };
        let members = self.core.members(self.now.moment);
        let member = members.iter().find(|member| member.address == *address);
        let mut peers =
            member.map_or_else(|| address.to_string(), |member| format!("{address} ({})", member.name));
        if !other_streams.is_empty() {
            peers = format!("{peers} and {}", format_count_of_others(other_streams.len()));
        }
        let (problem, advice) = match end {
            StreamEnd::Refused => (
                format!("cannot open a TCP connection to {peers} ({end})"),
                "if this persists, open the gossip port for TCP as well as UDP",
            ),
            StreamEnd::Stalled => (
                format!("a TCP transfer to {peers} stalled"),
                "if this persists, check the MTU of the network path, and that no firewall drops full-sized \
                 TCP packets",
            ),
            StreamEnd::Broken => (
                format!("TCP transfers to {peers} were interrupted"),
                "if this persists, check whether the receiving node is overloaded, or whether a firewall or \
                 proxy closes the connections",
            ),
        };
        let advice = if self.stats.has_custom_transport {
            "check that the custom transport can open streams in both directions"
        } else {
            advice
        };
        Some(format!("{problem}: {advice}"))
    }
}
