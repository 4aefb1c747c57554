//! The background tasks that exchange pages with other nodes, and save this node's pages.

use std::time::Duration;

use tidings_core::{Event, EventKind, Lifetime, Value};
use tokio::time::{Instant, sleep, sleep_until};

use super::page::MAX_ROWS;
use super::parts::KEPT_PARTS;
use super::{ExpiringCounters, RECENT_PREFIX, SAVED_PREFIX, Shared};
use crate::error::Error;
use crate::node::{Node, WeakNode};
use crate::readers::events::Notice;
use crate::readers::state_watch::Watch;

/// The number of keys for recent pages. As many pages may be written in a burst.
const RECENT_PAGES: u32 = 16;
const RECENT_PAGE_SPACING: Duration = Duration::from_millis(20);
/// How long a change waits for others with which to share a saved page.
const SAVE_DELAY: Duration = Duration::from_secs(1);
const SAVED_PAGE_SPACING: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops. The loops are independent, so that a slow disk delays only the saves.
pub(super) async fn run(ExpiringCounters(shared): ExpiringCounters, node: WeakNode, watch: Watch) {
    // The only error is that the node has stopped.
    let _ = tokio::try_join!(
        receive_pages(&shared, &node, watch),
        announce_changes(&shared, &node),
        save_changes(&shared, &node),
        sweep(&shared, &node),
    );
}

async fn receive_pages(shared: &Shared, node: &WeakNode, mut watch: Watch) -> Result<(), Error> {
    while let Some(notice) = watch.next().await {
        // After a gap, the watch repeats all keys.
        let Notice::Event(Event { node: owner, kind: EventKind::Set { key, .. }, .. }) = notice else {
            continue;
        };
        let node = upgrade(node)?;
        // An event lacks the time to live.
        if owner != *node.name()
            && let Some((_, entry)) =
                node.inspect_state(move |view| view.core.value(&owner, key.as_str())).await?
        {
            shared.merge(&entry.value, entry.lifetime.ttl);
        }
    }
    Err(Error::Stopped)
}

async fn announce_changes(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    let mut spent_until = Instant::now();
    let mut number = 0;
    loop {
        let hashes = shared.lock().outbox.take_recent();
        if hashes.is_empty() {
            shared.has_recent_changes.notified().await;
        } else if let Some((page, ttl)) = shared.build_page(&hashes) {
            let lifetime = Lifetime { ttl: Some(ttl), is_ephemeral: true };
            // The saved pages make up for a failed write.
            let _ = write_page(
                &upgrade(node)?,
                format!("{RECENT_PREFIX}{number:02}"),
                page.encode().into(),
                lifetime,
            )
            .await;
            number = (number + 1) % RECENT_PAGES;
            spent_until = spent_until.max(Instant::now()) + RECENT_PAGE_SPACING;
            if let Some(next_write_at) = spent_until.checked_sub(RECENT_PAGE_SPACING * (RECENT_PAGES - 1)) {
                sleep_until(next_write_at).await;
            }
        }
    }
}

async fn save_changes(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    loop {
        shared.has_unsaved_changes.notified().await;
        let due_at = Instant::now() + SAVE_DELAY;
        let mut is_done = shared.lock().outbox.unsaved_len() == 0;
        while !is_done {
            sleep(SAVED_PAGE_SPACING).await;
            if Instant::now() >= due_at || shared.lock().outbox.unsaved_len() >= MAX_ROWS {
                is_done = save_page(shared, &upgrade(node)?).await.is_ok_and(|is_last| is_last);
            }
        }
    }
}

/// Saves one page, and returns whether it had room for all changes that were waiting.
pub(super) async fn save_page(shared: &Shared, node: &Node) -> Result<bool, Error> {
    let _turn = shared.save_turn.lock().await;
    let ((number, hashes), is_last) = {
        let outbox = &mut shared.lock().outbox;
        if outbox.unsaved_len() == 0 {
            return Ok(true);
        }
        (outbox.take_saved(), outbox.unsaved_len() == 0)
    };
    if let Some((page, ttl)) = shared.build_page(&hashes) {
        let result =
            write_page(node, format!("{SAVED_PREFIX}{number:04}"), page.encode().into(), Lifetime::ttl(ttl))
                .await;
        result.inspect_err(|_| shared.lock().outbox.save_again(&hashes))?;
    }
    Ok(is_last)
}

/// Publishes other origins' pages, each with its key and its time to live.
pub(super) async fn relay_pages(node: WeakNode, pages: Vec<(String, Value, Option<Duration>)>) {
    for (key, page, ttl) in pages {
        let Some(node) = node.upgrade() else { return };
        let _ = write_page(&node, key, page, Lifetime { ttl, is_ephemeral: true }).await;
    }
}

async fn sweep(shared: &Shared, node: &WeakNode) -> Result<(), Error> {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let warning = shared.lock().sweep().then(|| {
            format!(
                "a node has more than {KEPT_PARTS} expiring counters, so the smallest counts are being dropped: count \
                 fewer keys, or let them expire sooner"
            )
        });
        upgrade(node)?.set_warnings("expiring counters", warning.into_iter().collect()).await?;
    }
}

async fn write_page(node: &Node, key: String, page: Value, lifetime: Lifetime) -> Result<(), Error> {
    let result = node.set_with_lifetime([(&key, page)], lifetime).await;
    // The node's status reports the causes, such as a full disk.
    result.map(drop).inspect_err(|error| tracing::debug!(%key, %error, "cannot write a page of counters"))
}

fn upgrade(node: &WeakNode) -> Result<Node, Error> {
    node.upgrade().ok_or(Error::Stopped)
}
