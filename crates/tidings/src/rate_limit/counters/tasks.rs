//! The background tasks that exchange pages with other nodes, and save this node's pages.

use std::time::Duration;

use tidings_core::{Event, EventKind, Lifetime, MemberState, NodeName};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::outbox::{MAX_PARTS_FOR_TAKEOVER, Queue, SAVE_DELAY};
use super::page::{MAX_ROWS, Page};
use super::parts::KEPT_PARTS;
use super::{ExpiringCounters, PREFIX, RECENT_PREFIX, SAVED_PREFIX, Shared};
use crate::driver::own_description::publish_own_description;
use crate::error::Error;
use crate::node::{Node, WeakNode};
use crate::readers::events::Notice;
use crate::readers::state_watch::Watch;

/// The number of keys for recent pages. As many pages may be written in a burst.
const RECENT_PAGES: u32 = 16;
const RECENT_PAGE_SPACING: Duration = Duration::from_millis(20);
const SAVED_PAGE_SPACING: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops. The loops are independent, so that a slow disk delays only the saves.
pub(super) async fn run(ExpiringCounters(shared): ExpiringCounters, node: WeakNode, watch: Watch) {
    // The only error is that the node has stopped.
    let _ = tokio::try_join!(
        receive_pages(&shared, &node, watch),
        announce_changes(&shared, &node),
        save_changes(&shared, &node),
        take_over_parts(&shared, &node),
        sweep(&shared, &node),
    );
}

async fn receive_pages(shared: &Shared, node: &WeakNode, mut watch: Watch) -> Result<(), Error> {
    while let Some(notice) = watch.next().await {
        let node = upgrade(node)?;
        match notice {
            Notice::Event(Event { node: owner, .. }) if owner == *node.name() => {}
            Notice::Event(Event { node: owner, kind: EventKind::Set { key, .. }, .. }) => {
                // An event lacks the time to live.
                let read = node.inspect_state(move |view| {
                    let is_live = view.core.member_state(owner.id()) == Some(MemberState::Live);
                    Some((view.core.value(&owner, key.as_str())?.1, is_live.then(|| owner.id())))
                });
                if let Some((entry, publisher)) = read.await? {
                    shared.merge(&entry.value, entry.lifetime.ttl, publisher);
                }
            }
            Notice::Event(Event {
                kind: EventKind::Deleted { .. } | EventKind::StreamFailed { .. }, ..
            }) => {}
            Notice::Event(Event { node: owner, .. }) => {
                count_live_nodes(shared, &node).await?;
                review_publisher(shared, &node, owner).await?;
            }
            // The watch repeats all keys, but not the nodes that were forgotten.
            Notice::Gap { .. } => {
                count_live_nodes(shared, &node).await?;
                shared.lose_publishers(|_| true).await;
            }
        }
    }
    Err(Error::Stopped)
}

async fn count_live_nodes(shared: &Shared, node: &Node) -> Result<(), Error> {
    let [(_, live_nodes), ..] = node.inspect_state(|view| view.core.member_counts()).await?;
    shared.update(|state| state.on_members_changed(live_nodes));
    Ok(())
}

/// Finds out which parts `owner` still publishes after a change of its membership.
async fn review_publisher(shared: &Shared, node: &Node, owner: NodeName) -> Result<(), Error> {
    let id = owner.id();
    let state =
        node.inspect_state(move |view| view.core.state_with_prefix(&owner, PREFIX, view.now.moment)).await?;
    shared.lose_publishers(|publisher| publisher == id).await;
    if let Some(state) = state.filter(|state| state.member.standing == MemberState::Live) {
        shared.merge_pages_of(&state);
    }
    Ok(())
}

async fn announce_changes(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    let mut spent_until = Instant::now();
    let mut number = 0;
    loop {
        let next_due_in = shared.lock().announce_overdue_hits();
        let ids = shared.lock().outbox.take_recent();
        if ids.is_empty() {
            match next_due_in {
                Some(delay) => drop(timeout(delay, shared.has_recent_changes.notified()).await),
                None => shared.has_recent_changes.notified().await,
            }
            continue;
        }
        let page = shared.lock().publish(&ids);
        if let Some((page, ttl)) = page {
            let lifetime = Lifetime { ttl: Some(ttl), is_ephemeral: true };
            // The saved pages make up for a failed write.
            let _ = write_page(&upgrade(node)?, format!("{RECENT_PREFIX}{number:02}"), &page, lifetime).await;
            number = (number + 1) % RECENT_PAGES;
            spent_until = spent_until.max(Instant::now()) + RECENT_PAGE_SPACING;
            if let Some(next_write_at) = spent_until.checked_sub(RECENT_PAGE_SPACING * (RECENT_PAGES - 1)) {
                sleep_until(next_write_at).await;
            }
        }
    }
}

async fn save_changes(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    let save_delay = || shared.lock().outbox.save_delay();
    loop {
        while save_delay().is_none() {
            shared.has_unsaved_changes.notified().await;
        }
        let changed_at = Instant::now();
        sleep(SAVED_PAGE_SPACING).await;
        while let Some(delay) = save_delay() {
            if timeout_at(changed_at + delay, shared.has_unsaved_changes.notified()).await.is_ok() {
                continue;
            }
            if save_page(shared, &upgrade(node)?, Queue::Changed).await.is_ok_and(|is_last| is_last) {
                break;
            }
            sleep(SAVED_PAGE_SPACING).await;
        }
    }
}

async fn take_over_parts(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    loop {
        shared.has_orphaned_parts.notified().await;
        // A publisher's pages may still be arriving. The random share lets one node go first.
        let share = u32::from(upgrade(node)?.next_rng_seed().to_le_bytes()[0]);
        let begins_at = Instant::now() + SAVE_DELAY + SAVE_DELAY * share / u32::from(u8::MAX);
        loop {
            if shared.lock().outbox.len(Queue::Orphaned) > MAX_ROWS {
                announce_takeover(&upgrade(node)?, true).await?;
            }
            if Instant::now() >= begins_at
                && save_page(shared, &upgrade(node)?, Queue::Orphaned).await.unwrap_or(true)
            {
                break;
            }
            sleep(SAVED_PAGE_SPACING).await;
        }
        announce_takeover(&upgrade(node)?, false).await?;
    }
}

/// Tells the cluster whether this node is taking over counts. The end follows its pages, because versions arrive in order.
async fn announce_takeover(node: &Node, is_running: bool) -> Result<(), Error> {
    node.run_in_driver(move |driver, now| {
        if std::mem::replace(&mut driver.own_description.takeover, is_running) != is_running {
            publish_own_description(&mut driver.core, now, &driver.own_description);
        }
    })
    .await
}

/// Saves one page, and returns whether it had room for all parts in `queue`.
pub(super) async fn save_page(shared: &Shared, node: &Node, queue: Queue) -> Result<bool, Error> {
    let _turn = shared.save_turn.lock().await;
    let mut is_last = true;
    let mut next_page = || {
        let mut state = shared.lock();
        if state.outbox.len(queue) == 0 {
            return None;
        }
        let (number, ids) = state.outbox.take_saved(queue);
        is_last = state.outbox.len(queue) == 0;
        Some((number, state.publish(&ids)?, ids))
    };
    if let Some((number, (page, ttl), ids)) = next_page() {
        let result = write_page(node, format!("{SAVED_PREFIX}{number:04}"), &page, Lifetime::ttl(ttl)).await;
        result.inspect_err(|_| shared.update(|state| state.outbox.save_again(&ids)))?;
        shared.lock().on_page_saved(&page);
    }
    Ok(is_last)
}

async fn sweep(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    loop {
        sleep(SWEEP_INTERVAL).await;
        shared.scan(|state, slice| state.parts.remove_expired(slice, state.clock.now().moment)).await;
        let (has_dropped, lacks_room) = shared.update(|state| {
            state.prune_outbox();
            (state.parts.review_drops(), state.outbox.lacks_room_for_takeover())
        });
        let mut warnings = Vec::new();
        if has_dropped {
            warnings.push(format!(
                "a node has more than {KEPT_PARTS} expiring counters, so the smallest counts are being dropped: count \
                 fewer keys, or let them expire sooner"
            ));
        }
        if lacks_room {
            warnings.push(format!(
                "this node saves {MAX_PARTS_FOR_TAKEOVER} counts, and has no room for more from nodes that are gone, so \
                 a restart can lose those: run more counting nodes, or let the counters expire sooner"
            ));
        }
        upgrade(node)?.set_warnings("expiring counters", warnings).await?;
    }
}

async fn write_page(node: &Node, key: String, page: &Page, lifetime: Lifetime) -> Result<(), Error> {
    let result = node.set_with_lifetime([(&key, page.encode())], lifetime).await;
    // The node's status reports the causes, such as a full disk.
    result.map(drop).inspect_err(|error| tracing::debug!(%key, %error, "cannot write a page of counters"))
}

fn upgrade(node: &WeakNode) -> Result<Node, Error> {
    node.upgrade().ok_or(Error::Stopped)
}
