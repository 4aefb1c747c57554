//! What a node does while its disk takes nothing.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use tidings::{
    ABSENT_REVISION, DiskHealth, Error, EventKind, Health, Lifetime, Node, Notice, Registration, Request,
};

mod damage;

fn builder(name: &str, seeds: &[SocketAddr]) -> tidings::Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name).listen((Ipv4Addr::LOCALHOST, 0)).seeds(seeds).interval(Duration::from_millis(20))
}

/// The files that have a node's state.
const FILES: [&str; 3] = ["state-0", "state-1", "journal"];

/// Lets nothing be saved in `dir`, or lets it again: a directory is where each file was.
fn block(dir: &Path, is_blocked: bool) {
    for file in FILES {
        let (file, kept) = (dir.join(file), dir.join(format!("{file}.kept")));
        if is_blocked {
            fs::rename(&file, &kept).and_then(|()| fs::create_dir(&file)).unwrap();
        } else {
            fs::remove_dir(&file).and_then(|()| fs::rename(&kept, &file)).unwrap();
        }
    }
}

async fn says(node: &Node, text: &str) -> bool {
    node.status().await.unwrap().warnings.iter().any(|warning| warning.contains(text))
}

/// R70: writes are refused and nothing else: the node gossips, says what is wrong, and takes writes again once it can.
#[tokio::test]
async fn r70_a_disk_that_takes_nothing_refuses_writes_until_it_does() {
    let dir = tempfile::tempdir().unwrap();
    let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let bob = builder("bob", &[ann.address()]).start().await.unwrap();
    ann.set("color", "green").await.unwrap();
    block(dir.path(), true);
    let refused = ann.set("color", "red").await.unwrap_err();
    assert!(matches!(refused, Error::Disk(_)), "{refused}");
    assert!(refused.to_string().starts_with("the write could not be saved: "));
    assert!(refused.suggested_fix().unwrap().starts_with("check the disk"));
    assert!(says(&ann, "the state cannot be saved (").await);
    assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Failing);
    let mut events = ann.events();
    bob.set("shape", "round").await.unwrap();
    while ann.get("bob", "shape").await.unwrap().is_none() {
        events.next().await;
    }
    let color = async |node: &Node| node.get("ann", "color").await.unwrap().map(|found| found.value);
    assert_eq!(color(&ann).await.unwrap().as_str(), Some("green"), "what was refused does not show");

    block(dir.path(), false);
    // The disk is tried again in each interval, whether anybody writes or not.
    while says(&ann, "the state cannot be saved").await {}
    assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Well);
    ann.set("color", "blue").await.unwrap();
    let mut events = bob.events();
    while color(&bob).await.is_none_or(|color| color.as_str() != Some("blue")) {
        match events.next().await {
            Some(Notice::Event(event)) => assert!(
                !matches!(&event.kind, EventKind::Set { value, .. } if value.as_str() == Some("red")),
                "a write that was refused is told"
            ),
            Some(Notice::Gap { .. }) => {}
            None => panic!("the node stopped"),
        }
    }
}

/// R70: a node that cannot save its generation does not start; once it can, it does, in a new one.
#[tokio::test]
async fn r70_a_node_does_not_start_on_a_disk_that_takes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let version = ann.set("color", "green").await.unwrap();
    let before = ann.status().await.unwrap().generation;
    ann.stop().await;
    block(dir.path(), true);
    let refused = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap_err();
    assert!(matches!(refused, Error::DataDir { .. }), "{refused}");
    block(dir.path(), false);
    let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let found = ann.get("ann", "color").await.unwrap().unwrap();
    assert_eq!((found.value.as_str(), found.version), (Some("green"), version));
    assert!(found.generation > before);
}

/// R69: of two damaged copies one is enough; without both, the node begins as on an empty disk, in a new life, and says so.
#[tokio::test]
async fn r69_a_node_goes_on_from_a_damaged_disk_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let slots = ["state-0", "state-1"];
    let damage = |slot: &str| fs::write(dir.path().join(slot), "damage").unwrap();
    let ann = start().await;
    ann.set("color", "green").await.unwrap();
    ann.set("shape", "round").await.unwrap();
    let mut before = ann.status().await.unwrap();
    assert_eq!(before.disk, DiskHealth::Well);
    ann.stop().await;
    for (damaged, health, left) in [
        (&slots[..1], DiskHealth::Recovered, true),
        (&slots[1..], DiskHealth::Recovered, true),
        (&slots[..], DiskHealth::Damaged, false),
    ] {
        damaged.iter().copied().for_each(damage);
        let ann = start().await;
        let status = ann.status().await.unwrap();
        assert!(status.generation > before.generation);
        assert_eq!(status.disk, health);
        assert_eq!(status.warnings.len(), if left { 0 } else { 2 }, "{:?}", status.warnings);
        assert!(
            status.warnings.iter().all(|warning| warning.starts_with("a damaged file was set aside as "))
        );
        assert_eq!(ann.get("ann", "color").await.unwrap().is_some(), left);
        ann.stop().await;
        before = status;
    }
}

/// Lets all that is to be saved in `dir` take no end: a pipe is where each file was, and nobody reads it.
fn hang(dir: &Path) {
    for file in FILES {
        let file = dir.join(file);
        let pipe = dir.join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        fs::hard_link(&file, file.with_extension("kept")).unwrap();
        // There is always something at that place, or the node would begin a new file there.
        fs::rename(&pipe, &file).unwrap();
    }
}

/// Lets it go on.
fn thaw(dir: &Path) {
    for file in FILES {
        let file = dir.join(file);
        // Whoever waits for a reader goes on, and finds that this is no file.
        let _reader = fs::OpenOptions::new().read(true).write(true).open(&file).unwrap();
        fs::rename(file.with_extension("kept"), &file).unwrap();
    }
}

async fn health(node: &Node) -> Option<Health> {
    let all = node.services().await.unwrap().current().await.unwrap();
    all.first().map(|instance| instance.health)
}

async fn until_health(node: &Node, wanted: Option<Health>) {
    let mut events = node.events();
    while health(node).await != wanted {
        events.next().await.expect("the node runs");
    }
}

/// The others learn how a service is, and that it is gone, whether the disk of its node fails or hangs. What has to last
/// waits, and is there in the end.
#[tokio::test]
async fn r70_a_disk_in_trouble_keeps_no_health_back() {
    for hangs in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
        let bob = builder("bob", &[ann.address()]).start().await.unwrap();
        let mut web = Registration::new(8080);
        ann.register("web", "1", &web).await.unwrap();
        until_health(&bob, Some(Health::Passing)).await;
        if hangs {
            hang(dir.path());
        } else {
            block(dir.path(), true);
        };
        let writer = ann.clone();
        let written = tokio::spawn(async move { writer.set("color", "red").await });
        for wanted in [Health::Failing, Health::Passing, Health::Maintenance] {
            web.health = wanted;
            ann.register("web", "1", &web).await.unwrap();
            until_health(&bob, Some(wanted)).await;
        }
        assert!(ann.deregister("web", "1").await.unwrap());
        until_health(&bob, None).await;
        ann.set_with_lifetime([("session", "a")], Lifetime::ephemeral()).await.unwrap();
        assert!(ann.get("ann", "color").await.unwrap().is_none(), "that has to last");
        if hangs {
            while !says(&ann, "the disk has not answered for ").await {
                tokio::task::yield_now().await;
            }
            assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Failing);
            thaw(dir.path());
        } else {
            assert!(matches!(written.await.unwrap(), Err(Error::Disk(_))));
            block(dir.path(), false);
        }
        while ann.status().await.unwrap().disk != DiskHealth::Well {
            tokio::task::yield_now().await;
        }
        ann.set("shape", "round").await.unwrap();
        ann.stop().await;
        let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
        assert!(ann.get("ann", "shape").await.unwrap().is_some());
        assert!(health(&ann).await.is_none(), "the end of the service was saved, too");
    }
}

/// A disk that hangs keeps nobody from leaving.
#[tokio::test]
async fn r70_the_others_are_told_of_a_departure_while_the_disk_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let ann = builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let bob = builder("bob", &[ann.address()]).start().await.unwrap();
    let mut events = bob.events();
    hang(dir.path());
    let writer = ann.clone();
    let written = tokio::spawn(async move { writer.set("color", "red").await });
    while ann.status().await.unwrap().disk != DiskHealth::Failing {
        tokio::task::yield_now().await;
    }
    ann.leave().await.unwrap();
    assert!(matches!(written.await.unwrap(), Err(Error::Stopped)));
    loop {
        match events.next().await.expect("bob runs") {
            Notice::Event(event) if event.node.as_str() == "ann" && event.kind == EventKind::Departed => {
                break;
            }
            Notice::Event(event) => assert!(!matches!(event.kind, EventKind::Unreachable { .. })),
            Notice::Gap { .. } => {}
        }
    }
    thaw(dir.path());
}

/// After the last handle is gone, the node writes down the others that it knew, and then nothing any more.
#[tokio::test(start_paused = true)]
async fn the_directory_of_a_dropped_node_is_free_once_it_has_ended() {
    let dir = tempfile::tempdir().expect("a directory");
    let network = tidings::Network::new();
    let ann = Node::builder("ann").network(&network).start().await.expect("it starts");
    let mut live = ann.live_nodes().await.expect("it runs");
    let bob_dir = dir.path().join("bob");
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).data_dir(&bob_dir);
    let bob = bob.start().await.expect("it starts");
    live.wait_for(|nodes| nodes.len() == 2).await.expect("it runs");
    let files = || {
        let entries = fs::read_dir(&bob_dir).expect("it is there");
        entries.map(|entry| entry.expect("it can be read").file_name()).collect::<BTreeSet<_>>()
    };
    let ended = bob.ended();
    let before = files();
    drop(bob);
    ended.await;
    assert_eq!(files(), before, "nothing new is written for a node that was dropped");
    fs::remove_dir_all(&bob_dir).expect("nobody writes there");
    live.wait_for(|nodes| nodes.len() == 1).await.expect("it runs");
    assert!(!bob_dir.exists());
}

/// Whoever holds a lease renews it after any number of restarts of the node that has the key.
#[tokio::test(start_paused = true)]
async fn a_lease_outlives_restarts_of_its_owner() {
    let dir = tempfile::tempdir().expect("a directory");
    let network = tidings::Network::new();
    let start = || Node::builder("owner").network(&network).data_dir(dir.path()).start();
    let renew = |lease| Request::set("lease", "ann").map(|request| request.expecting(lease)).expect("a key");
    let mut lease = ABSENT_REVISION;
    for restarts in [1, 2, 5] {
        let owner = start().await.expect("it starts");
        lease = owner.change(renew(lease)).await.expect("it has the lease");
        owner.stop().await;
        for _ in 1..restarts {
            start().await.expect("it starts").stop().await;
        }
    }
}
