//! What a node reports when it starts from a damaged data directory.

use std::fs;
use std::path::Path;

use tempfile::TempDir;
use tidings::{DiskHealth, Node};

use super::{builder, says};

const BLOCK: usize = 4_096;
const KEYS: usize = 20;
const LOST: &str = "acknowledged writes";

async fn start(dir: &Path) -> Node {
    builder("ann", &[]).data_dir(dir).start().await.unwrap()
}

/// Starts a node and writes `KEYS` keys, each in a journal record of its own.
async fn start_and_write(dir: &Path) -> Node {
    let node = start(dir).await;
    for key in 0..KEYS {
        node.set(format!("key-{key}"), "value").await.unwrap();
    }
    node
}

/// The data directory that `kill -9` leaves behind: a copy taken while the node runs.
async fn after_crash() -> TempDir {
    let original = TempDir::new().unwrap();
    let copy = TempDir::new().unwrap();
    let node = start_and_write(original.path()).await;
    for entry in fs::read_dir(original.path()).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    node.stop().await;
    copy
}

fn edit_journal(dir: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(dir.join("journal")).unwrap();
    edit(&mut bytes);
    fs::write(dir.join("journal"), bytes).unwrap();
}

fn last_record(journal: &mut [u8]) -> &mut [u8] {
    journal.chunks_mut(BLOCK).rfind(|block| block[0] != 0).unwrap()
}

/// Makes reads of `file` fail, also for root.
fn make_unreadable(file: &Path) {
    let _ = fs::remove_file(file);
    fs::create_dir(file).unwrap();
}

async fn count_keys(node: &Node) -> usize {
    let mut count = 0;
    for key in 0..KEYS {
        count += usize::from(node.get("ann", &format!("key-{key}")).await.unwrap().is_some());
    }
    count
}

/// Checks that a node that starts in `dir` has `keys` keys, reports the loss of the others once, and works.
async fn assert_reports_loss(dir: &Path, keys: usize) {
    let node = start(dir).await;
    assert_eq!((count_keys(&node).await, node.status().await.unwrap().disk), (keys, DiskHealth::Recovered));
    assert!(says(&node, LOST).await);
    node.set("color", "green").await.unwrap();
    node.stop().await;

    let node = start(dir).await;
    assert_eq!(node.status().await.unwrap().disk, DiskHealth::Well);
    assert!(!says(&node, LOST).await && node.get("ann", "color").await.unwrap().is_some());
}

#[tokio::test]
async fn a_crash_alone_is_not_damage() {
    let dir = after_crash().await;
    let node = start(dir.path()).await;
    let status = node.status().await.unwrap();
    assert_eq!((count_keys(&node).await, status.disk, status.warnings), (KEYS, DiskHealth::Well, vec![]));
}

#[tokio::test]
async fn a_truncated_journal_is_reported() {
    for records in [10, 0] {
        let dir = after_crash().await;
        edit_journal(dir.path(), |journal| journal.truncate(records * BLOCK));
        assert_reports_loss(dir.path(), records).await;
    }
}

#[tokio::test]
async fn a_deleted_journal_is_reported() {
    let dir = after_crash().await;
    fs::remove_file(dir.path().join("journal")).unwrap();
    assert_reports_loss(dir.path(), 0).await;
}

#[tokio::test]
async fn a_damaged_last_record_is_reported() {
    let edits: [fn(&mut [u8]); 3] =
        [|record| record[40] ^= 1, |record| record[3] ^= 1, |record| record.fill(0)];
    for edit in edits {
        let dir = after_crash().await;
        edit_journal(dir.path(), |journal| edit(last_record(journal)));
        assert_reports_loss(dir.path(), KEYS - 1).await;
    }
}

/// A node that stops merges the journal into the slots, which must not hide the loss.
#[tokio::test]
async fn a_journal_that_is_damaged_while_the_node_runs_is_reported_at_the_next_start() {
    let dir = TempDir::new().unwrap();
    let node = start_and_write(dir.path()).await;
    edit_journal(dir.path(), |journal| journal.truncate(10 * BLOCK));
    node.stop().await;
    assert_reports_loss(dir.path(), 10).await;
}

#[tokio::test]
async fn an_unreadable_journal_is_reported_and_kept() {
    let dir = after_crash().await;
    make_unreadable(&dir.path().join("journal"));
    assert_reports_loss(dir.path(), 0).await;
    let mut names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(names.any(|name| name.to_string_lossy().starts_with("journal.damaged-")));
}

#[tokio::test]
async fn unreadable_lists_of_other_nodes_cost_no_keys() {
    for file in ["peers", "members"] {
        let dir = after_crash().await;
        make_unreadable(&dir.path().join(file));
        let node = start(dir.path()).await;
        let status = node.status().await.unwrap();
        assert_eq!((count_keys(&node).await, status.disk), (KEYS, DiskHealth::Recovered), "{file}");
        assert!(!says(&node, LOST).await, "{file}");
    }
}

#[tokio::test]
async fn a_read_error_that_stops_the_start_names_the_file() {
    let dir = after_crash().await;
    for slot in ["state-0", "state-1"] {
        make_unreadable(&dir.path().join(slot));
    }
    let error = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap_err();
    let message = format!("{error}: {}", std::error::Error::source(&error).unwrap_or(&error));
    assert!(message.contains("state-"), "{message}");
}
