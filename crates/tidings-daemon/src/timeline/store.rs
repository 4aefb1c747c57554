//! The changes of nodes in the data directory, so that they outlast a restart of the agent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tidings::Node;
use tidings_api::timeline::NodeChangeBody;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::disk::replace_atomically;
use crate::timeline::Timeline;

/// The changes of each node, the oldest first: the content of the file.
pub(crate) type SavedHistory = BTreeMap<String, Vec<NodeChangeBody>>;

/// How long after a change it is saved, with all others until then.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// How long after a failure the disk is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// What an earlier run saved in `file`. If that is not understood, it is no loss worth a word: it is replaced.
pub(crate) fn load(file: &Path) -> SavedHistory {
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Saves what `timeline` keeps of nodes whenever that has changed, until `node` stops. Whoever notes changes does not wait for
/// the disk. `done` is dropped at the end.
pub(crate) async fn save_on_change(
    file: PathBuf,
    node: Node,
    timeline: Arc<Timeline>,
    mut changed: watch::Receiver<()>,
    done: watch::Sender<()>,
) {
    let mut is_failing = false;
    while tokio::select! {
        biased;
        changed = changed.changed() => changed.is_ok(),
        () = node.stopped() => false,
    } {
        let wait = if is_failing { RETRY_DELAY } else { SAVE_DELAY };
        let is_over = timeout(wait, node.stopped()).await.is_ok();
        changed.mark_unchanged();
        let saved = save(timeline.history_to_save(), file.clone()).await;
        let was_failing = std::mem::replace(&mut is_failing, saved.is_err());
        let Err(error) = saved else { continue };
        if !was_failing {
            tracing::warn!(%error, "the history of nodes can't be saved");
        }
        if is_over {
            break;
        }
        changed.mark_changed();
    }
    drop(done);
}

async fn save(history: SavedHistory, file: PathBuf) -> io::Result<()> {
    let saving = spawn_blocking(move || replace_atomically(&file, &serde_json::to_vec(&history)?));
    saving.await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
