//! Saves the history of node changes in the data directory, so that it survives a restart of the agent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tidings::Node;
use tidings_api::bodies::timeline::NodeChangeBody;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::durable_fs::replace_atomically;
use crate::timeline::Timeline;

/// The contents of the history file: the changes of each node by name, oldest first.
pub(crate) type SavedHistory = BTreeMap<String, Vec<NodeChangeBody>>;

/// How long to wait after a node's state change before saving the history file, so that one write covers a
/// burst of changes.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// The delay before saving is retried after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Loads the history that an earlier run saved in `file`. A missing or unreadable file silently yields an
/// empty history, because the loss is minor and the next save replaces the file.
pub(crate) fn load(file: &Path) -> SavedHistory {
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Saves the timeline's node history after each change, until `node` stops. This runs as its own task, so
/// that recording a change never waits for the disk. `done_sender` is dropped when the task ends.
pub(crate) async fn save_on_change(
    file: PathBuf,
    node: Node,
    timeline: Arc<Timeline>,
    mut change_receiver: watch::Receiver<()>,
    done_sender: watch::Sender<()>,
) {
    let mut is_failing = false;
    loop {
        let has_changed = tokio::select! {
            biased;
            result = change_receiver.changed() => result.is_ok(),
            () = node.stopped() => false,
        };
        if !has_changed {
            break;
        }
        let delay = if is_failing { RETRY_DELAY } else { SAVE_DELAY };
        let has_stopped = timeout(delay, node.stopped()).await.is_ok();
        change_receiver.mark_unchanged();
        let save_result = save(timeline.history_to_save(), file.clone()).await;
        let was_failing = std::mem::replace(&mut is_failing, save_result.is_err());
        let Err(error) = save_result else { continue };
        if !was_failing {
            tracing::warn!(%error, "cannot save the history of node state changes to disk");
        }
        if has_stopped {
            break;
        }
        change_receiver.mark_changed();
    }
    drop(done_sender);
}

async fn save(history: SavedHistory, file: PathBuf) -> io::Result<()> {
    let save_task = spawn_blocking(move || replace_atomically(&file, &serde_json::to_vec(&history)?));
    save_task.await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
