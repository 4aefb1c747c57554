//! What a program that manages its own peers needs: declared founders, merged data directories and synchronous reads.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tempfile::tempdir;
use tidings::shared::SharedError;
use tidings::testing::Network;
use tidings::{Builder, Error, ErrorKind, Node};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

fn builder(name: &str, network: &Network) -> Builder {
    Node::builder(name).network(network).shared_keys(true)
}

fn read(node: &Node, name: &str) -> Result<Option<String>, Error> {
    let record = node.shared()?.reader()?.get(name)?;
    Ok(record.map(|record| String::from_utf8_lossy(record.value()).into_owned()))
}

async fn start_founder(name: &str, dir: &Path) -> Result<Node, Error> {
    let node = builder(name, &Network::new()).data_dir(dir).start().await?;
    node.found().await?;
    Ok(node)
}

fn damage_map(data_dir: &Path) {
    let map = fs::read_dir(data_dir).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir());
    for file in ["state-0", "state-1"] {
        fs::write(map.as_ref().unwrap().join("store").join(file), "garbage").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn declared_founder_is_ready_at_once_and_stays_so_with_silent_seeds() -> Result<(), Error> {
    let network = Network::new();
    let ann = builder("ann", &network).seeds(["bob"]).start().await?;
    assert_eq!(read(&ann, "color").unwrap_err().kind(), ErrorKind::NotReady);
    ann.found().await?;
    assert_eq!(read(&ann, "color")?, None);
    ann.add_seeds(["cid"]).await?;
    sleep(MINUTE).await;
    assert!(ann.status().await?.joined);
    ann.shared()?.set("color", "red").await?;

    let bob = builder("bob", &network).start().await?;
    timeout(MINUTE, bob.shared()?.wait_for_stamp("color", 1)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn declared_founder_waits_for_a_holder_that_it_knows_of() -> Result<(), Error> {
    let network = Network::new();
    let ann = builder("ann", &network).start().await?;
    let _relay = Node::builder("relay").network(&network).seeds(["ann"]).start().await?;
    ann.shared()?.set("color", "red").await?;
    sleep(MINUTE).await;
    ann.stop().await;

    let bob = builder("bob", &network).seeds(["relay"]).start().await?;
    bob.joined().await?;
    bob.found().await?;
    sleep(MINUTE).await;
    assert!(matches!(read(&bob, "color"), Err(Error::Shared(SharedError::NotReady { .. }))));
    Ok(())
}

#[tokio::test]
async fn damaged_map_is_not_taken_for_an_empty_one() -> Result<(), Error> {
    let [ann_dir, bob_dir] = [(); 2].map(|()| tempdir().unwrap());
    let ann = start_founder("ann", ann_dir.path()).await?;
    ann.shared()?.set("color", "red").await?;
    ann.stop().await;
    damage_map(ann_dir.path());

    let bob = start_founder("bob", bob_dir.path()).await?;
    assert!(matches!(bob.shared()?.merge_saved(ann_dir.path()).await, Err(Error::DataDir { .. })));
    let ann = start_founder("ann", ann_dir.path()).await?;
    assert_eq!(read(&ann, "color").unwrap_err().kind(), ErrorKind::NotReady);
    // That start has replaced the damaged map with an empty one and a marker.
    assert!(matches!(bob.shared()?.merge_saved(ann_dir.path()).await, Err(Error::DataDir { .. })));
    Ok(())
}

#[tokio::test]
async fn merged_keys_keep_their_stamps_and_are_saved() -> Result<(), Error> {
    let dirs = [(); 3].map(|()| tempdir().unwrap());
    let ann = start_founder("ann", dirs[0].path()).await?;
    ann.shared()?.set("color", "red").await?;
    ann.shared()?.set("size", "9").await?;
    let bob = start_founder("bob", dirs[1].path()).await?;
    assert_eq!(bob.shared()?.merge_saved(dirs[2].path()).await?, 0);
    assert_eq!(bob.shared()?.merge_saved(dirs[0].path()).await?, 2);
    bob.shared()?.set("color", "blue").await?;
    bob.stop().await;

    let cid = builder("cid", &Network::new()).seeds(["nobody"]).start().await?;
    for dir in [&dirs[1], &dirs[0]] {
        assert_eq!(cid.shared()?.merge_saved(dir.path()).await?, 2);
    }
    assert!(matches!(read(&cid, "color"), Err(Error::Shared(SharedError::NotJoined))));
    cid.found().await?;
    assert_eq!([read(&cid, "color")?.unwrap(), read(&cid, "size")?.unwrap()], ["blue", "9"]);
    Ok(())
}

#[tokio::test]
async fn node_can_ignore_the_peers_of_its_previous_run() -> Result<(), Error> {
    let dir = tempdir().unwrap();
    let network = Network::new();
    let bob = builder("bob", &network).start().await?;
    let ann = builder("ann", &network).data_dir(dir.path()).interval(Duration::from_millis(50));
    let first_run = ann.clone().start().await?;
    first_run.join(["bob"]).await?;
    first_run.stop().await;
    bob.stop().await;
    for remembers in [true, false] {
        let ann = ann.clone().remember_peers(remembers).start().await?;
        assert_eq!(ann.status().await?.joined, !remembers);
        ann.stop().await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reader_follows_writes_until_the_node_stops() -> Result<(), Error> {
    let ann = builder("ann", &Network::new()).start().await?;
    let reader = ann.shared()?.reader()?;
    ann.shared()?.ready().await?;
    assert_eq!(reader.list("")?, []);
    for name in ["a", "b/1", "b/2", "c"] {
        ann.shared()?.set(name, name).await?;
        assert_eq!(reader.get(name)?.unwrap().value(), name.as_bytes());
    }
    ann.shared()?.delete("b/1").await?;
    assert_eq!(reader.list("b")?, ann.shared()?.list("b").await?.records);
    assert_eq!(reader.list("b")?.len(), 1);
    assert_eq!(reader.get("").unwrap_err().kind(), ErrorKind::InvalidInput);
    ann.stop().await;
    assert_eq!(reader.get("a").unwrap_err().kind(), ErrorKind::Stopped);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_confirmation_only_while_a_peer_is_live() -> Result<(), Error> {
    let network = Network::new();
    let ann = builder("ann", &network).start().await?;
    let keys = ann.shared()?;
    assert!(!keys.set("color", "red").await?.confirmed_or_alone().await?);
    let bob = builder("bob", &network).seeds(["ann"]).start().await?;
    ann.live_nodes().await?.wait_for(|nodes| nodes.len() == 2).await?;
    bob.shared()?.ready().await?;
    assert!(keys.set("color", "green").await?.confirmed_or_alone().await?);
    bob.stop().await;
    let write = keys.set("color", "blue").await?;
    assert!(!timeout(MINUTE, write.confirmed_or_alone()).await.unwrap()?);
    Ok(())
}

/// Starts ann, who has a disk, and the other `names`, with all of them as seeds. Returns once ann has saved her peers.
async fn start_with_common_seeds(network: &Network, dir: &Path, names: &[&str]) -> Result<Vec<Node>, Error> {
    let mut nodes = vec![restart_ann(network, dir).await?];
    for name in names {
        nodes.push(builder(name, network).seeds(["ann", "bob"]).start().await?);
    }
    sleep(MINUTE).await;
    assert!(nodes[0].status().await?.joined);
    Ok(nodes)
}

async fn restart_ann(network: &Network, dir: &Path) -> Result<Node, Error> {
    builder("ann", network).seeds(["ann", "bob"]).data_dir(dir).start().await
}

#[tokio::test(start_paused = true)]
async fn survivor_joins_once_every_missing_member_is_removed() -> Result<(), Error> {
    let (network, dir) = (Network::new(), tempdir().unwrap());
    for node in start_with_common_seeds(&network, dir.path(), &["bob", "cid"]).await? {
        node.stop().await;
    }
    let ann = restart_ann(&network, dir.path()).await?;
    ann.remove("bob").await?;
    sleep(MINUTE).await;
    assert!(!ann.status().await?.joined, "cid may still run");
    ann.remove("cid").await?;
    assert!(ann.status().await?.joined);
    assert!(ann.membership().await?.has_joined());
    assert!(ann.shared()?.get("color").await?.is_none());

    ann.stop().await;
    let ann = restart_ann(&network, dir.path()).await?;
    sleep(MINUTE).await;
    assert!(ann.status().await?.joined);
    ann.shared()?.set("color", "red").await?;
    let bob = builder("bob", &network).seeds(["ann", "bob"]).start().await?;
    timeout(MINUTE, bob.shared()?.wait_for_stamp("color", 1)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn last_member_stays_joined_across_a_restart_but_prefers_a_running_seed() -> Result<(), Error> {
    let (network, dir) = (Network::new(), tempdir().unwrap());
    let nodes = start_with_common_seeds(&network, dir.path(), &["bob"]).await?;
    nodes[1].leave().await?;
    sleep(20 * MINUTE).await;
    nodes[0].stop().await;
    let ann = restart_ann(&network, dir.path()).await?;
    timeout(MINUTE, ann.joined()).await.unwrap()?;
    ann.stop().await;

    let bob = builder("bob", &network).start().await?;
    bob.set("color", "red").await?;
    let ann = restart_ann(&network, dir.path()).await?;
    timeout(MINUTE, ann.joined()).await.unwrap()?;
    assert!(ann.get("bob", "color").await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn node_that_has_met_only_a_visitor_waits_for_its_seed_after_a_restart() -> Result<(), Error> {
    let (network, dir) = (Network::new(), tempdir().unwrap());
    let nodes = start_with_common_seeds(&network, dir.path(), &["visitor"]).await?;
    nodes[1].leave().await?;
    sleep(20 * MINUTE).await;
    nodes[0].stop().await;
    let ann = restart_ann(&network, dir.path()).await?;
    sleep(MINUTE).await;
    assert!(!ann.status().await?.joined);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn node_that_has_long_missed_a_silent_seed_waits_for_it_after_a_restart() -> Result<(), Error> {
    let (network, dir) = (Network::new(), tempdir().unwrap());
    let start = |name| builder(name, &network).seeds(["ann", "bob"]).forget_after(MINUTE);
    let ann = start("ann").data_dir(dir.path()).start().await?;
    let bob = start("bob").start().await?;
    sleep(MINUTE).await;
    bob.stop().await;
    sleep(5 * MINUTE).await;
    assert_eq!(ann.members().await?.len(), 2, "a node that is cut off forgets nobody");
    ann.stop().await;
    let ann = restart_ann(&network, dir.path()).await?;
    sleep(MINUTE).await;
    assert!(!ann.status().await?.joined);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn advice_names_methods_instead_of_commands() -> Result<(), Error> {
    let network = Network::new();
    let builder = |name| Node::builder(name).network(&network).seeds(["ann", "bob", "cid"]).shared_keys(true);
    let ann = builder("ann").start().await?;
    let fix = ann.shared()?.get("color").await.unwrap_err().suggested_fix().unwrap();
    assert!(fix.ends_with("call `Node::found`"), "{fix}");
    let _bob = builder("bob").start().await?;
    sleep(Duration::from_secs(30)).await;
    let warnings = ann.status().await?.warnings.join("\n");
    assert!(warnings.contains("`Node::set_seeds`") && !warnings.contains("`tidings "), "{warnings}");
    Ok(())
}
