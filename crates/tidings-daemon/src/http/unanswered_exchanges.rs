//! Nodes that run, and whose answers do not arrive here. The status warns of them once there is no doubt about their links, which
//! takes long. This says before that what is known.

use std::time::Duration;

use tidings::{Member, MemberState, WallClock};
use tidings_api::body::OneWayNodeBody;
use tidings_api::time::{format_timestamp, unix_time_ms};

use crate::http::state::AppState;

/// How many answers in a row have to be missing.
const MIN_MISSED_REPLIES: usize = 3;
/// After how many intervals without contact it is not known that a node runs.
const MAX_QUIET_INTERVALS: u32 = 3;
/// How old exchanges count. Older ones may be from a time in which somebody else looked.
const MAX_EXCHANGE_AGE: Duration = Duration::from_secs(30);

/// The live nodes that others reach, and whose last answers to this one did not arrive. The node notes its exchanges only while
/// somebody asks for them, as this does.
pub(super) async fn find_one_way_nodes(
    desk: &AppState,
    members: &[Member],
) -> Result<Vec<OneWayNodeBody>, tidings::Error> {
    let exchanges = desk.node.exchanges().await?;
    let interval = desk.gossip_timing.gossip_interval;
    let contacts = desk.node.contacts().await?;
    let timeline = desk.event_log.timeline().await;
    let is_heard = |member: &&Member| {
        let contact = contacts.get(&member.name);
        member.standing == MemberState::Live
            && contact.is_some_and(|contact| contact.quiet < MAX_QUIET_INTERVALS * interval)
    };
    let unanswered = |member: &Member| {
        let own = exchanges.iter().rev().filter(|one| one.address == member.address);
        let missed = recent_unanswered_times(
            own.map(|one| (one.at, one.is_answered)),
            WallClock(unix_time_ms()),
            interval,
        );
        let first = missed.last().filter(|_| missed.len() >= MIN_MISSED_REPLIES)?;
        // What a node missed while it was away says nothing of its links.
        let was_there = timeline.node_state_since(&member.name).is_none_or(|since| since < *first);
        let since = format_timestamp(*first);
        was_there.then(|| OneWayNodeBody { name: member.name.to_string(), answers: missed.len(), since })
    };
    Ok(members.iter().filter(is_heard).filter_map(unanswered).collect())
}

/// When the last exchanges with a node were begun that it did not answer, the newest first. `all` has the beginnings of all
/// exchanges with it, the newest first, and whether each was answered.
fn recent_unanswered_times(
    all: impl Iterator<Item = (WallClock, bool)>,
    now: WallClock,
    interval: Duration,
) -> Vec<WallClock> {
    let age = |at: WallClock| Duration::from_millis(now.0.saturating_sub(at.0));
    // The answer to the last one may be on its way.
    let all = all.skip_while(|(at, is_answered)| !is_answered && age(*at) < interval);
    all.take_while(|(at, is_answered)| !is_answered && age(*at) < MAX_EXCHANGE_AGE)
        .map(|(at, _)| at)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_missing_once_they_are_late_and_until_one_comes() {
        let second = |nth: u64| WallClock(100_000 + nth * 1_000);
        let missed = |all: &[(u64, bool)]| {
            let all = all.iter().map(|(at, is_answered)| (second(*at), *is_answered));
            recent_unanswered_times(all, second(40), Duration::from_secs(1)).len()
        };
        assert_eq!(missed(&[(39, false), (38, false), (36, false), (35, true), (34, false)]), 3);
        assert_eq!(missed(&[(40, false), (38, false), (36, false), (35, true)]), 2, "one is on its way");
        assert_eq!(missed(&[(39, true), (38, false)]), 0);
        assert_eq!(missed(&[(38, false), (11, false), (9, false)]), 2, "the others are too old");
    }
}
