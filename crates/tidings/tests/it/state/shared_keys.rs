//! Shared keys in the library: the handle, the handover and the data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tidings::internal::shared::read_saved_records;
use tidings::shared::{SharedError, SharedRecord};
use tidings::testing::Network;
use tidings::{Builder, Error, Node, Value};
use tokio::time::{Instant, sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

fn builder(name: &str, network: &Network) -> Builder {
    Node::builder(name).network(network).shared_keys(true)
}

async fn start_pair(network: &Network) -> Result<(Node, Node), Error> {
    let ann = builder("ann", network).start().await?;
    let bob = builder("bob", network).seeds(["ann"]).start().await?;
    ann.shared()?.set("color", "red").await?.confirmed().await?;
    Ok((ann, bob))
}

async fn start_on_disk(dir: &TempDir, cluster: &str) -> Result<Node, Error> {
    builder("ann", &Network::new())
        .cluster(cluster)
        .interval(Duration::from_millis(50))
        .data_dir(dir.path())
        .start()
        .await
}

fn map_dir(data_dir: &Path) -> PathBuf {
    fs::read_dir(data_dir).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_dir()).unwrap()
}

fn store_file(data_dir: &Path, name: &str) -> PathBuf {
    map_dir(data_dir).join("store").join(name)
}

fn accept_loss(data_dir: &TempDir) {
    fs::remove_file(map_dir(data_dir.path()).join("damaged")).unwrap();
}

#[tokio::test(start_paused = true)]
async fn watch_follows_only_its_prefix_and_survives_cancellation() -> Result<(), Error> {
    let (ann, bob) = start_pair(&Network::new()).await?;
    let mut watch = bob.shared()?.watch("col");
    assert_eq!(watch.next().await.unwrap().records[0].writer(), "ann");
    ann.shared()?.set("size", "9").await?;
    assert!(timeout(MINUTE, watch.next()).await.is_err());
    ann.shared()?.delete("color").await?;
    assert_eq!(watch.next().await.unwrap().records, []);
    bob.shared()?.delete_prefix("").await?[0].confirmed().await?;
    bob.stop().await;
    assert_eq!(watch.next().await, None);
    Ok(())
}

fn numbered_keys(count: usize) -> Vec<(String, Value, u64)> {
    (0..count).map(|index| (format!("app/{index}"), "on".into(), 0)).collect()
}

#[tokio::test(start_paused = true)]
async fn unchanged_value_gets_a_new_stamp_but_wakes_no_watch() -> Result<(), Error> {
    let (ann, bob) = start_pair(&Network::new()).await?;
    let mut watch = bob.shared()?.watch("");
    let first_stamp = watch.next().await.unwrap().records[0].stamp();
    let reader = bob.shared()?;
    let writer = ann.shared()?;
    tokio::try_join!(reader.wait_for_stamp("color", first_stamp + 1), writer.set("color", "red"))?;
    assert!(timeout(MINUTE, watch.next()).await.is_err());
    writer.set_with_flags("color", "red", 7).await?;
    assert_eq!(watch.next().await.unwrap().records[0].flags(), 7);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn batch_is_one_change_or_none() -> Result<(), Error> {
    let (ann, bob) = start_pair(&Network::new()).await?;
    let shared = ann.shared()?;
    let mut watch = bob.shared()?.watch("app/");
    assert!(!watch.next().await.unwrap().is_never_written);
    assert!(matches!(
        shared.set_all(numbered_keys(131_072)).await,
        Err(Error::Shared(SharedError::Full { .. }))
    ));
    let invalid = [numbered_keys(2), vec![("/".into(), "".into(), 0)]].concat();
    assert!(matches!(shared.set_all(invalid).await, Err(Error::Shared(SharedError::Name))));
    assert_eq!(shared.status().await?.size.keys, 1);

    let (writes, listing) = tokio::join!(shared.set_all(numbered_keys(300)), watch.next());
    assert_eq!([writes?.len(), listing.unwrap().records.len()], [300, 300]);
    // The deletion is cancelled as soon as anything has been deleted.
    let index = shared.list("app/").await?.index;
    tokio::select! {
        result = shared.changed("app/", index) => result?,
        result = shared.delete_prefix("app/") => drop(result?),
    }
    assert_eq!(watch.next().await.unwrap().records, []);
    Ok(())
}

#[tokio::test]
async fn batch_that_cannot_be_saved_changes_nothing() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let shared = start_on_disk(&dir, "shop").await?.shared()?;
    shared.set_all(numbered_keys(3)).await?;
    let before = shared.list("").await?;
    fs::remove_dir_all(&dir).unwrap();
    assert!(matches!(shared.delete_prefix("app/").await, Err(Error::Shared(SharedError::Disk))));
    assert_eq!(shared.list("").await?, before);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn store_is_independent_of_the_limits_on_a_nodes_own_keys() -> Result<(), Error> {
    let network = Network::new();
    let dir = TempDir::new().unwrap();
    let small = |name| builder(name, &network).state_limits(64, 1 << 20);
    let ann = small("ann").data_dir(dir.path()).start().await?;
    let large = ("large".to_owned(), vec![7; SharedRecord::MAX_VALUE_LEN].into(), 0);
    ann.shared()?.set_all([numbered_keys(10_000), vec![large]].concat()).await?;
    let records = ann.shared()?.list("").await?.records;
    ann.stop().await;
    let _ann = small("ann").data_dir(dir.path()).rng_seed(1).start().await?;
    let bob = small("bob").seeds(["ann"]).start().await?.shared()?;
    bob.ready().await?;
    assert!(records.len() == 10_001 && bob.list("").await?.records == records);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn watch_follows_deletions_that_are_compacted() -> Result<(), Error> {
    let (ann, bob) = start_pair(&Network::new()).await?;
    let mut watch = bob.shared()?.watch("app/");
    ann.shared()?.set_all(numbered_keys(10_000)).await?[0].confirmed().await?;
    assert_eq!(watch.next().await.unwrap().records.len(), 10_000);
    let deletion = ann.shared()?.delete_prefix("app/").await?.remove(0);
    assert_eq!(watch.next().await.unwrap().records, []);
    sleep(MINUTE).await;
    let deleted = deletion.record().unwrap();
    bob.shared()?.wait_for_stamp(deleted.name(), deleted.stamp()).await?;
    let status = bob.shared()?.status().await?;
    // The writer's watermark takes a name too.
    assert_eq!((status.size.keys, status.names), (1, 10_002));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn store_passes_through_a_neighbour_that_has_not_opted_in() -> Result<(), Error> {
    let network = Network::new();
    network.cut(["ann"], ["cid"]);
    let ann = builder("ann", &network).neighbours(["bob"]).start().await?;
    let _bob = Node::builder("bob").network(&network).neighbours(["ann", "cid"]).start().await?;
    let cid = builder("cid", &network).neighbours(["bob"]).start().await?;
    sleep(MINUTE).await;
    ann.shared()?.set_all(numbered_keys(3_000)).await?;
    sleep(MINUTE).await;
    assert_eq!(cid.shared()?.list("").await?.records.len(), 3_000);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn leaving_writer_hands_over_an_unconfirmed_write() -> Result<(), Error> {
    let network = Network::new();
    let (ann, bob) = start_pair(&network).await?;
    network.cut(["ann"], ["bob"]);
    ann.shared()?.set("color", "green").await?;
    let heal = async {
        sleep(Duration::from_millis(10)).await;
        network.heal();
    };
    tokio::join!(ann.leave(), heal).0?;
    assert_eq!(bob.shared()?.get("color").await?.unwrap().value(), b"green");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn first_writer_can_leave_at_once() -> Result<(), Error> {
    let network = Network::new();
    let ann = builder("ann", &network).start().await?;
    let bob = builder("bob", &network).seeds(["ann"]).start().await?;
    sleep(MINUTE).await;
    bob.shared()?.set("color", "red").await?;
    bob.leave().await?;
    assert_eq!(ann.shared()?.get("color").await?.unwrap().value(), b"red");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn loss_of_the_first_writer_does_not_block_its_peers() -> Result<(), Error> {
    for delay_ms in [0, 2, 5, 10, 20, 40, 80] {
        let network = Network::new();
        let ann = builder("ann", &network).start().await?;
        let bob = builder("bob", &network).seeds(["ann"]).start().await?;
        sleep(MINUTE).await;
        bob.shared()?.set("color", "red").await?;
        sleep(Duration::from_millis(delay_ms)).await;
        network.cut(["ann"], ["bob"]);
        sleep(MINUTE).await;
        ann.shared()?.set("size", "9").await?;
        network.heal();
        sleep(MINUTE).await;
        assert_eq!(ann.shared()?.get("color").await?.unwrap().value(), b"red", "after {delay_ms} ms");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cancelled_leave_does_not_strand_a_holder() -> Result<(), Error> {
    let network = Network::new();
    let (ann, _bob) = start_pair(&network).await?;
    network.cut(["ann"], ["bob"]);
    assert!(timeout(Duration::from_millis(100), ann.leave()).await.is_err());
    network.heal();
    assert!(timeout(MINUTE, ann.stopped()).await.is_ok());
    Ok(())
}

#[tokio::test]
async fn deletion_of_a_prefix_is_not_confirmed_by_a_restart() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let node = start_on_disk(&dir, "shop").await?;
    node.shared()?.set("app/color", "red").await?;
    node.shared()?.delete_prefix("app/").await?;
    node.stop().await;
    let node = start_on_disk(&dir, "shop").await?;
    let index = node.shared()?.list("").await?.index;
    let writes = node.shared()?.delete_prefix("app/").await?;
    assert_eq!(node.shared()?.list("").await?.index, index);
    assert!(timeout(Duration::from_millis(200), writes[0].confirmed()).await.is_err());
    node.stop().await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn settled_map_does_not_delay_leaving_beside_a_dead_peer() -> Result<(), Error> {
    let network = Network::new();
    let (ann, _bob) = start_pair(&network).await?;
    let cid = builder("cid", &network).seeds(["ann"]).start().await?;
    sleep(MINUTE).await;
    cid.stop().await;
    let started_at = Instant::now();
    ann.leave().await?;
    assert!(started_at.elapsed() < Duration::from_millis(500));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn node_that_has_not_opted_in_or_joined_says_so() -> Result<(), Error> {
    let network = Network::new();
    let relay = Node::builder("relay").network(&network).start().await?;
    assert!(matches!(relay.shared(), Err(Error::Shared(SharedError::Disabled))));
    let lost = builder("lost", &network).seeds(["nobody"]).start().await?.shared()?;
    assert!(matches!(lost.get("color").await, Err(Error::Shared(SharedError::NotJoined))));
    assert_eq!(lost.list_last_known("").await?, None);
    Ok(())
}

#[tokio::test]
async fn saved_map_opens_whole_but_only_in_its_own_cluster() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let node = start_on_disk(&dir, "shop").await?;
    // These writes fill the journal once.
    for index in 0..80 {
        node.shared()?.set_with_flags(&format!("key{}", index % 70), [index; 9], 7).await?;
    }
    node.shared()?.delete("key3").await?;
    let records = node.shared()?.list("").await?.records;
    node.stop().await;

    let node = start_on_disk(&dir, "bank").await?;
    assert_eq!(node.shared()?.list("").await?.records, []);
    assert!(node.shared()?.list("").await?.is_never_written);
    assert!(format!("{:?}", node.status().await?).contains("tidings shared import"));
    assert_eq!(read_saved_records(&map_dir(dir.path())).unwrap().len(), 70);
    node.stop().await;

    assert_eq!(start_on_disk(&dir, "shop").await?.shared()?.list("").await?.records, records);
    Ok(())
}

#[tokio::test]
async fn damaged_map_is_unknown_rather_than_empty() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let node = start_on_disk(&dir, "shop").await?;
    node.shared()?.set("color", "red").await?;
    node.stop().await;
    for slot in ["state-0", "state-1"] {
        fs::write(store_file(dir.path(), slot), "garbage").unwrap();
    }
    let node = start_on_disk(&dir, "shop").await?;
    node.set("own", "works").await?;
    assert!(matches!(node.shared()?.get("color").await, Err(Error::Shared(SharedError::NotReady { .. }))));
    node.stop().await;
    accept_loss(&dir);
    assert_eq!(start_on_disk(&dir, "shop").await?.shared()?.get("color").await?, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn empty_peer_of_a_damaged_map_does_not_take_the_cluster_for_new() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let network = Network::new();
    let on_disk = builder("ann", &network).data_dir(dir.path());
    let ann = on_disk.clone().start().await?;
    ann.shared()?.ready().await?;
    ann.shared()?.set("in-slot", "").await?;
    ann.shared()?.set("in-journal", "").await?;
    ann.stop().await;
    fs::remove_file(store_file(dir.path(), "journal")).unwrap();

    let ann = on_disk.clone().start().await?;
    let bob = builder("bob", &network).seeds(["ann"]).start().await?;
    for _ in 0..300 {
        let read = bob.shared()?.get("in-journal").await;
        assert!(matches!(read, Err(Error::Shared(_))), "{read:?}");
        sleep(Duration::from_millis(100)).await;
    }
    ann.stop().await;
    accept_loss(&dir);
    let _ann = on_disk.rng_seed(1).start().await?;
    sleep(MINUTE).await;
    assert!(bob.shared()?.get("in-slot").await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn remains_of_a_damaged_map_are_added_to_a_peers_older_copy() -> Result<(), Error> {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    for (dir, name, keys) in
        [(&dirs[0], "ann", &["only-ann", "in-journal"][..]), (&dirs[1], "bob", &["only-bob"])]
    {
        let node = builder(name, &Network::new()).data_dir(dir.path()).start().await?;
        node.shared()?.ready().await?;
        for key in keys {
            node.shared()?.set(key, "").await?;
        }
        node.stop().await;
    }
    fs::remove_file(store_file(dirs[0].path(), "journal")).unwrap();

    let network = Network::new();
    let bob = builder("bob", &network).data_dir(dirs[1].path()).start().await?;
    let ann = builder("ann", &network).data_dir(dirs[0].path()).seeds(["bob"]).start().await?;
    sleep(MINUTE).await;
    for node in [ann, bob] {
        let listing = node.shared()?.list("").await?;
        let names: Vec<_> = listing.records.iter().map(SharedRecord::name).collect();
        assert_eq!(names, ["only-ann", "only-bob"]);
        node.stop().await;
    }
    assert_eq!(read_saved_records(&map_dir(dirs[0].path())).unwrap().len(), 2);
    Ok(())
}

#[tokio::test]
async fn lost_journal_denies_no_key_until_the_loss_is_accepted() -> Result<(), Error> {
    let dir = TempDir::new().unwrap();
    let node = start_on_disk(&dir, "shop").await?;
    node.shared()?.set("in-slot", "").await?;
    node.shared()?.set("in-journal", "").await?;
    node.stop().await;
    let journal = store_file(dir.path(), "journal");
    fs::remove_file(&journal).unwrap();
    assert!(read_saved_records(&map_dir(dir.path())).is_err() && !journal.exists());
    for _ in 0..2 {
        let node = start_on_disk(&dir, "shop").await?;
        let read = node.shared()?.get("in-journal").await;
        assert!(matches!(read, Err(Error::Shared(SharedError::NotReady { .. }))), "{read:?}");
        assert!(format!("{:?}", node.status().await?).contains("were damaged"));
        assert!(node.shared()?.import(Vec::new()).await?.is_empty());
        node.stop().await;
        assert!(read_saved_records(&map_dir(dir.path())).is_err());
    }

    accept_loss(&dir);
    let node = start_on_disk(&dir, "shop").await?;
    assert_eq!(node.shared()?.list("").await?.records[0].name(), "in-slot");
    assert!(!format!("{:?}", node.status().await?).contains("were damaged"));
    Ok(())
}

/// Starts two nodes without keys whose third seed, `old`, is down.
async fn start_beside_silent_seed(network: &Network) -> Result<[Node; 2], Error> {
    let ann = builder("ann", network).seeds(["ann", "bob", "old"]).start().await?;
    let bob = builder("bob", network).seeds(["ann"]).start().await?;
    sleep(MINUTE).await;
    Ok([ann, bob])
}

#[tokio::test(start_paused = true)]
async fn default_cannot_replace_the_value_of_a_silent_seed() -> Result<(), Error> {
    // A seed with much state of its own is a member long before its role arrives.
    for own_key_count in [0, 2_000] {
        let dir = TempDir::new().unwrap();
        let network = Network::new();
        let old = builder("old", &network).data_dir(dir.path());
        let first_run = old.clone().start().await?;
        first_run.shared()?.set("db/url", "real").await?;
        for index in 0..own_key_count / 100 {
            first_run.set_many((0..100).map(|key| (format!("{index}/{key}"), "x".repeat(100)))).await?;
        }
        let address = first_run.address().to_string();
        first_run.stop().await;

        let nodes = start_beside_silent_seed(&network).await?;
        for node in &nodes {
            let shared = node.shared()?;
            for error in [
                shared.get("db/url").await.unwrap_err(),
                shared.reader()?.list("").unwrap_err(),
                shared.set("db/url", "default").await.unwrap_err(),
                shared.set_all(numbered_keys(1)).await.unwrap_err(),
                shared.delete("db/url").await.unwrap_err(),
            ] {
                assert!(matches!(error, Error::Shared(SharedError::SilentSeeds { .. })), "{error}");
                assert!(error.to_string().contains(&address), "{error}");
            }
            let warnings = node.status().await?.warnings;
            let is_explanation = |text: &String| text.contains("shared keys") && text.contains(&address);
            assert!(warnings.iter().any(is_explanation), "{warnings:?}");
        }
        let first_read = async |node: &Node| {
            let mut watch = node.shared().unwrap().watch("db/");
            watch.next().await.unwrap().records.pop().map(|record| record.value().to_vec())
        };
        let (ann, bob, old) =
            tokio::join!(first_read(&nodes[0]), first_read(&nodes[1]), old.seeds(["ann"]).start());
        old?;
        assert_eq!([ann, bob], [(); 2].map(|()| Some(b"real".to_vec())));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn import_or_shorter_seed_list_ends_the_wait_for_a_silent_seed() -> Result<(), Error> {
    let [ann, bob] = start_beside_silent_seed(&Network::new()).await?;
    assert!(bob.shared()?.import(Vec::new()).await?.is_empty() && bob.shared()?.get("app/0").await.is_err());
    bob.shared()?.import(numbered_keys(1)).await?[0].confirmed().await?;
    assert!(ann.shared()?.get("app/0").await?.is_some());

    let [ann, bob] = start_beside_silent_seed(&Network::new()).await?;
    ann.set_seeds(["bob"]).await?;
    assert_eq!(bob.shared()?.get("app/0").await?, None);
    // The conclusion is final, so a new seed does not interrupt reads.
    ann.add_seeds(["new"]).await?;
    sleep(MINUTE).await;
    for node in [ann, bob] {
        assert_eq!(node.shared()?.get("app/0").await?, None);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn new_cluster_is_ready_as_soon_as_its_last_seed_is_a_member() -> Result<(), Error> {
    let network = Network::new();
    let start = |name| builder(name, &network).seeds(["ann", "bob", "cid"]).start();
    let ann = start("ann").await?;
    let bob = start("bob").await?;
    sleep(MINUTE).await;
    let delay_at = async |node: &Node| {
        node.live_nodes().await?.wait_for(|nodes| nodes.len() == 3).await?;
        let complete_at = Instant::now();
        assert_eq!(node.shared()?.get("color").await?, None);
        Ok::<_, Error>(complete_at.elapsed())
    };
    let (ann, bob, _cid) = tokio::try_join!(delay_at(&ann), delay_at(&bob), start("cid"))?;
    assert_eq!([ann, bob], [Duration::ZERO; 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn prefix_without_its_slash_deletes_nothing() -> Result<(), Error> {
    let (ann, _bob) = start_pair(&Network::new()).await?;
    ann.shared()?.set("envs/pr-42/a", "1").await?;
    ann.set("envs/pr-42/a", "1").await?;
    let shared_error = ann.shared()?.delete_prefix("envs/pr-4").await.unwrap_err();
    let owned_error = ann.replace_prefix("envs/pr-4", [("envs/pr-4/a", "1")]).await.unwrap_err();
    for error in [shared_error, owned_error] {
        assert_eq!(error.kind(), tidings::ErrorKind::InvalidInput);
        assert!(error.suggested_fix().unwrap().contains("\"envs/pr-4/\""), "{error:?}");
    }
    assert!(ann.shared()?.get("envs/pr-42/a").await?.is_some());
    assert!(ann.get("ann", "envs/pr-42/a").await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn subscriber_reads_the_large_write_before_a_message_without_delay() -> Result<(), Error> {
    let (ann, bob) = start_pair(&Network::new()).await?;
    let mut reloads = bob.subscribe("reload").await?;
    let reader = bob.shared()?.reader()?;
    for turn in 0..10 {
        ann.shared()?.set("document", vec![turn; SharedRecord::MAX_VALUE_LEN]).await?;
        ann.publish("reload", "").await?;
        let delivery = timeout(Duration::from_millis(100), reloads.next()).await;
        assert!(matches!(delivery, Ok(Some(tidings::topics::Delivery::Message(_)))), "{delivery:?}");
        assert_eq!(reader.get("document")?.map(|record| record.value()[0]), Some(turn));
    }
    Ok(())
}
