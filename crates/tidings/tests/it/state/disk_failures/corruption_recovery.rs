//! Tests of what a node recovers and reports when it starts from a damaged data directory.

use std::fs;
use std::path::Path;

use tempfile::TempDir;
use tidings::Node;
use tidings::diagnostics::DiskHealth;

use super::{has_warning, node_builder};

const BLOCK_BYTES: usize = 4_096;
const KEY_COUNT: usize = 20;
const LOST_WRITES_WARNING: &str = "acknowledged writes";

async fn start_node(dir: &Path) -> Node {
    node_builder("ann", &[]).data_dir(dir).start().await.unwrap()
}

/// Starts a node and writes `KEY_COUNT` keys, each in its own journal record.
async fn start_node_with_keys(dir: &Path) -> Node {
    let node = start_node(dir).await;
    for index in 0..KEY_COUNT {
        node.set(format!("key-{index}"), "value").await.unwrap();
    }
    node
}

/// Returns a data directory as `kill -9` would leave it, by copying the directory of a running node.
async fn data_dir_after_crash() -> TempDir {
    let original = TempDir::new().unwrap();
    let copy = TempDir::new().unwrap();
    let node = start_node_with_keys(original.path()).await;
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

fn last_journal_record(journal: &mut [u8]) -> &mut [u8] {
    journal.chunks_mut(BLOCK_BYTES).rfind(|block| block[0] != 0).unwrap()
}

/// Makes reads of `file` fail, even for root, by replacing it with a directory.
fn make_unreadable(file: &Path) {
    let _ = fs::remove_file(file);
    fs::create_dir(file).unwrap();
}

async fn count_keys(node: &Node) -> usize {
    let mut count = 0;
    for index in 0..KEY_COUNT {
        count += usize::from(node.get("ann", &format!("key-{index}")).await.unwrap().is_some());
    }
    count
}

/// Asserts that a node started in `dir` has `expected_keys` keys and accepts writes. The node must warn about
/// the lost keys on this start, but not on the next one.
async fn assert_reports_lost_writes(dir: &Path, expected_keys: usize) {
    let node = start_node(dir).await;
    assert_eq!(
        (count_keys(&node).await, node.status().await.unwrap().disk),
        (expected_keys, DiskHealth::Recovered)
    );
    assert!(has_warning(&node, LOST_WRITES_WARNING).await);
    node.set("color", "green").await.unwrap();
    node.stop().await;

    let node = start_node(dir).await;
    assert_eq!(node.status().await.unwrap().disk, DiskHealth::Well);
    assert!(
        !has_warning(&node, LOST_WRITES_WARNING).await && node.get("ann", "color").await.unwrap().is_some()
    );
}

#[tokio::test]
async fn a_crash_is_not_reported_as_damage() {
    let dir = data_dir_after_crash().await;
    let node = start_node(dir.path()).await;
    let status = node.status().await.unwrap();
    assert_eq!(
        (count_keys(&node).await, status.disk, status.warnings),
        (KEY_COUNT, DiskHealth::Well, vec![])
    );
}

#[tokio::test]
async fn a_truncated_journal_is_reported() {
    for record_count in [10, 0] {
        let dir = data_dir_after_crash().await;
        edit_journal(dir.path(), |journal| journal.truncate(record_count * BLOCK_BYTES));
        assert_reports_lost_writes(dir.path(), record_count).await;
    }
}

#[tokio::test]
async fn a_deleted_journal_is_reported() {
    let dir = data_dir_after_crash().await;
    fs::remove_file(dir.path().join("journal")).unwrap();
    assert_reports_lost_writes(dir.path(), 0).await;
}

#[tokio::test]
async fn a_damaged_last_journal_record_is_reported() {
    let edits: [fn(&mut [u8]); 3] =
        [|record| record[40] ^= 1, |record| record[3] ^= 1, |record| record.fill(0)];
    for edit in edits {
        let dir = data_dir_after_crash().await;
        edit_journal(dir.path(), |journal| edit(last_journal_record(journal)));
        assert_reports_lost_writes(dir.path(), KEY_COUNT - 1).await;
    }
}

#[tokio::test]
async fn stopped_node_does_not_need_its_journal() {
    let dir = TempDir::new().unwrap();
    let builder = Node::builder("ann").network(&tidings::testing::Network::new()).data_dir(dir.path());
    let node = builder.clone().start().await.unwrap();
    node.set("color", "red").await.unwrap();
    node.stop().await;
    for file in ["journal", "journal.count"] {
        fs::remove_file(dir.path().join(file)).unwrap();
    }
    let node = builder.start().await.unwrap();
    assert!(node.get("ann", "color").await.unwrap().is_some());
}

/// A stopping node merges the journal into its state files. That merge must not hide that the journal lost
/// writes.
#[tokio::test]
async fn runtime_journal_damage_is_reported_after_restart() {
    let dir = TempDir::new().unwrap();
    let node = start_node_with_keys(dir.path()).await;
    edit_journal(dir.path(), |journal| journal.truncate(10 * BLOCK_BYTES));
    node.stop().await;
    assert_reports_lost_writes(dir.path(), 10).await;
}

#[tokio::test]
async fn an_unreadable_journal_is_reported_and_kept() {
    let dir = data_dir_after_crash().await;
    make_unreadable(&dir.path().join("journal"));
    assert_reports_lost_writes(dir.path(), 0).await;
    let mut file_names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(file_names.any(|name| name.to_string_lossy().starts_with("journal.damaged-")));
}

#[tokio::test]
async fn unreadable_peer_and_member_files_lose_no_keys() {
    for file in ["peers", "members"] {
        let dir = data_dir_after_crash().await;
        make_unreadable(&dir.path().join(file));
        let node = start_node(dir.path()).await;
        let status = node.status().await.unwrap();
        assert_eq!((count_keys(&node).await, status.disk), (KEY_COUNT, DiskHealth::Recovered), "{file}");
        assert!(!has_warning(&node, LOST_WRITES_WARNING).await, "{file}");
    }
}

/// Without either list, a node that has no seeds would take itself for a new cluster at its next start.
#[tokio::test(start_paused = true)]
async fn a_lost_list_of_nodes_is_saved_again_as_soon_as_the_node_has_joined() {
    for file in ["peers", "members"] {
        let dir = TempDir::new().unwrap();
        let network = tidings::testing::Network::new();
        let _ann = Node::builder("ann").network(&network).start().await.unwrap();
        let start_bob = || Node::builder("bob").network(&network).seeds(["ann"]).data_dir(dir.path()).start();
        let bob = start_bob().await.unwrap();
        bob.joined().await.unwrap();
        bob.stop().await;
        let path = dir.path().join(file);
        let saved = fs::read(&path).unwrap();
        fs::write(&path, "").unwrap();

        let bob = start_bob().await.unwrap();
        bob.joined().await.unwrap();
        // A dropped node finishes its running saves, but starts no others.
        let ended = bob.ended();
        drop(bob);
        ended.await;
        assert_eq!(fs::read(&path).ok(), Some(saved), "{file}");
    }
}

#[tokio::test]
async fn a_fatal_read_error_names_the_file() {
    let dir = data_dir_after_crash().await;
    for slot in ["state-0", "state-1"] {
        make_unreadable(&dir.path().join(slot));
    }
    let error = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap_err();
    let message = format!("{error}: {}", std::error::Error::source(&error).unwrap_or(&error));
    assert!(message.contains("state-"), "{message}");
}
