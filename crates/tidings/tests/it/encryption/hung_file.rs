//! A key file on a mount that hangs. A FIFO stands in for it.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidings::{Error, Node, fingerprints};
use tokio::task::JoinHandle;

use super::{ONE, OTHER, builder, key_file};

fn replace_with_fifo(path: &Path) {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// Returns the write end of the FIFO at `path` once a reader has opened it. The reader hangs until that is dropped.
async fn wait_for_reader(path: &Path) -> File {
    let path = path.to_owned();
    tokio::task::spawn_blocking(|| File::options().write(true).open(path).unwrap()).await.unwrap()
}

/// Starts a node with the key `ONE`, and a reload that hangs.
async fn start_with_hung_reload(dir: &Path) -> (Node, JoinHandle<Result<bool, Error>>, File) {
    let path = key_file(dir, "ann", &[ONE]);
    let node = builder("ann", &[]).key_file(&path).start().await.unwrap();
    replace_with_fifo(&path);
    let reloading = node.clone();
    let reload = tokio::spawn(async move { reloading.reload_keys().await });
    (node, reload, wait_for_reader(&path).await)
}

#[tokio::test]
async fn a_node_gossips_and_leaves_while_its_key_file_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload, _writer) = start_with_hung_reload(dir.path()).await;
    let bob = builder("bob", &[ann.address()]).key_file(key_file(dir.path(), "bob", &[ONE]));
    let bob = bob.start().await.unwrap();
    bob.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    ann.leave().await.unwrap();
    assert!(reload.await.unwrap().is_err());
}

#[tokio::test]
async fn a_reload_that_hangs_fails_and_the_next_one_works() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload, _writer) = start_with_hung_reload(dir.path()).await;
    let error = reload.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Keys { .. }) && error.to_string().contains("timed out"), "{error}");
    fs::remove_file(dir.path().join("ann")).unwrap();
    key_file(dir.path(), "ann", &[ONE, OTHER]);
    assert!(ann.reload_keys().await.unwrap());
}

#[tokio::test]
async fn a_slow_reload_does_not_undo_a_key_change_made_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let (ann, reload, mut writer) = start_with_hung_reload(dir.path()).await;
    ann.install_keys(OTHER).await.unwrap();
    writer.write_all(ONE.as_bytes()).unwrap();
    drop(writer);
    assert!(!reload.await.unwrap().unwrap());
    ann.wait_for_key_sync(Duration::from_secs(60)).await.unwrap();
    assert_eq!(
        ann.descriptions().await.unwrap()[ann.name()].keys,
        fingerprints(&format!("{ONE}\n{OTHER}")).unwrap()
    );
}

#[test]
fn a_start_that_hangs_on_the_key_file_can_be_cancelled_and_lets_the_runtime_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = key_file(dir.path(), "ann", &[ONE]);
    replace_with_fifo(&path);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let start = runtime.spawn(builder("ann", &[]).key_file(&path).start());
    let _writer = runtime.block_on(wait_for_reader(&path));
    start.abort();
    assert!(runtime.block_on(start).unwrap_err().is_cancelled());
    drop(runtime);
}
