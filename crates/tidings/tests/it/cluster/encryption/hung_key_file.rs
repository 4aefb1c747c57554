//! Tests of a key file on a mount that hangs, which a FIFO simulates.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidings::config::fingerprints;
use tidings::{Error, Node};
use tokio::task::JoinHandle;

use super::{FIRST_KEY, SECOND_KEY, node_builder, write_key_file};

fn replace_with_fifo(path: &Path) {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// Returns the write end of the FIFO at `path` once a reader has opened it. The reader hangs until the write
/// end is dropped.
async fn wait_for_fifo_reader(path: &Path) -> File {
    let path = path.to_owned();
    tokio::task::spawn_blocking(|| File::options().write(true).open(path).unwrap()).await.unwrap()
}

/// Starts a node with `FIRST_KEY`, replaces its key file with a FIFO, and starts a key reload that hangs
/// reading the FIFO. Returns the node, the reload's task and the FIFO's write end.
async fn start_node_with_hung_key_reload(dir: &Path) -> (Node, JoinHandle<Result<bool, Error>>, File) {
    let path = write_key_file(dir, "ann", &[FIRST_KEY]);
    let node = node_builder("ann", &[]).key_file(&path).start().await.unwrap();
    replace_with_fifo(&path);
    let reloading_node = node.clone();
    let reload_task = tokio::spawn(async move { reloading_node.reload_keys().await });
    (node, reload_task, wait_for_fifo_reader(&path).await)
}

#[tokio::test]
async fn a_hung_key_file_blocks_neither_gossip_nor_leaving() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload_task, _writer) = start_node_with_hung_key_reload(dir.path()).await;
    let bob = node_builder("bob", &[ann.address()]).key_file(write_key_file(dir.path(), "bob", &[FIRST_KEY]));
    let bob = bob.start().await.unwrap();
    bob.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    ann.leave().await.unwrap();
    assert!(reload_task.await.unwrap().is_err());
}

#[tokio::test]
async fn a_hung_reload_times_out_and_can_be_retried() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload_task, _writer) = start_node_with_hung_key_reload(dir.path()).await;
    let error = reload_task.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Keys { .. }) && error.to_string().contains("timed out"), "{error}");
    fs::remove_file(dir.path().join("ann")).unwrap();
    write_key_file(dir.path(), "ann", &[FIRST_KEY, SECOND_KEY]);
    assert!(ann.reload_keys().await.unwrap());
}

#[tokio::test]
async fn a_slow_reload_preserves_a_concurrent_key_change() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload_task, mut writer) = start_node_with_hung_key_reload(dir.path()).await;
    ann.install_keys(SECOND_KEY).await.unwrap();
    writer.write_all(FIRST_KEY.as_bytes()).unwrap();
    drop(writer);
    assert!(!reload_task.await.unwrap().unwrap());
    ann.wait_for_key_sync(Duration::from_secs(60)).await.unwrap();
    assert_eq!(
        ann.descriptions().await.unwrap()[ann.name()].keys,
        fingerprints(&format!("{FIRST_KEY}\n{SECOND_KEY}")).unwrap()
    );
}

#[test]
fn startup_can_be_cancelled_while_the_key_file_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_key_file(dir.path(), "ann", &[FIRST_KEY]);
    replace_with_fifo(&path);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let start_task = runtime.spawn(node_builder("ann", &[]).key_file(&path).start());
    let _writer = runtime.block_on(wait_for_fifo_reader(&path));
    start_task.abort();
    assert!(runtime.block_on(start_task).unwrap_err().is_cancelled());
    drop(runtime);
}
