//! Finds one-way nodes: live nodes whose replies do not reach this node.
//!
//! The node's own status warns of such a one-way link only once it is certain, which takes a long time.
//! `/v1/status` uses this module to show the unanswered gossip exchanges earlier.

use std::time::Duration;

use tidings::topics::WallClock;
use tidings::{Member, MemberState};
use tidings_api::bodies::OneWayNodeBody;
use tidings_api::timestamps::{format_timestamp, unix_time_ms};

use crate::http::state::AppState;

/// The number of consecutive unanswered gossip exchanges after which the status reports that a peer's replies
/// do not arrive.
const MIN_MISSED_REPLIES: usize = 3;
/// A peer that has been silent for this many gossip intervals may simply be down, so its missing replies are
/// not reported as a one-way link.
const MAX_INTERVALS_WITHOUT_CONTACT: u32 = 3;
/// Gossip exchanges older than this are ignored. The node records exchanges only while an API client asks for
/// them, so old ones may be left over from another client's earlier request.
const MAX_EXCHANGE_AGE: Duration = Duration::from_secs(30);

/// Returns the live nodes that other nodes can reach, but that did not reply to this node's latest gossip
/// exchanges.
///
/// The node records exchanges only while some caller keeps asking for them. Calling this function keeps that
/// recording active.
pub(crate) async fn find_one_way_links(
    state: &AppState,
    members: &[Member],
) -> Result<Vec<OneWayNodeBody>, tidings::Error> {
    let exchanges = state.node.exchanges().await?;
    let interval = state.gossip_timing.gossip_interval;
    let last_contacts = state.node.contacts().await?;
    let timeline = state.event_log.timeline().await;
    let has_recent_contact = |member: &&Member| {
        let last_contact = last_contacts.get(&member.name);
        member.standing == MemberState::Live
            && last_contact.is_some_and(|contact| contact.quiet < MAX_INTERVALS_WITHOUT_CONTACT * interval)
    };
    let to_one_way_node = |member: &Member| {
        let member_exchanges = exchanges.iter().rev().filter(|exchange| exchange.address == member.address);
        let unanswered_times = unanswered_exchange_times(
            member_exchanges.map(|exchange| (exchange.at, exchange.is_answered)),
            WallClock(unix_time_ms()),
            interval,
        );
        let first_unanswered_at =
            unanswered_times.last().filter(|_| unanswered_times.len() >= MIN_MISSED_REPLIES)?;
        // Exchanges that a node missed while it was down say nothing about its links.
        let was_live_throughout =
            timeline.node_state_since(&member.name).is_none_or(|since| since < *first_unanswered_at);
        let since = format_timestamp(*first_unanswered_at);
        was_live_throughout.then(|| OneWayNodeBody {
            name: member.name.to_string(),
            answers: unanswered_times.len(),
            since,
        })
    };
    Ok(members.iter().filter(has_recent_contact).filter_map(to_one_way_node).collect())
}

/// Returns the start times of the latest consecutive unanswered gossip exchanges with one peer, newest first.
///
/// `exchanges` yields the start time of each exchange with that peer, and whether the exchange was answered.
/// It is also ordered newest first.
fn unanswered_exchange_times(
    exchanges: impl Iterator<Item = (WallClock, bool)>,
    now: WallClock,
    interval: Duration,
) -> Vec<WallClock> {
    let age = |started_at: WallClock| Duration::from_millis(now.0.saturating_sub(started_at.0));
    // The reply to the newest exchange may still be in transit.
    let exchanges =
        exchanges.skip_while(|(started_at, is_answered)| !is_answered && age(*started_at) < interval);
    exchanges
        .take_while(|(started_at, is_answered)| !is_answered && age(*started_at) < MAX_EXCHANGE_AGE)
        .map(|(started_at, _)| started_at)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_overdue_exchanges_since_the_last_reply() {
        let at_second = |seconds: u64| WallClock(100_000 + seconds * 1_000);
        let count_unanswered = |exchanges: &[(u64, bool)]| {
            let exchanges =
                exchanges.iter().map(|(started_at, is_answered)| (at_second(*started_at), *is_answered));
            unanswered_exchange_times(exchanges, at_second(40), Duration::from_secs(1)).len()
        };
        assert_eq!(count_unanswered(&[(39, false), (38, false), (36, false), (35, true), (34, false)]), 3);
        assert_eq!(
            count_unanswered(&[(40, false), (38, false), (36, false), (35, true)]),
            2,
            "one is on its way"
        );
        assert_eq!(count_unanswered(&[(39, true), (38, false)]), 0);
        assert_eq!(count_unanswered(&[(38, false), (11, false), (9, false)]), 2, "the others are too old");
    }
}
