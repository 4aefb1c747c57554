//! Tests of how a node behaves while its disk fails or hangs, and of what survives a restart.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use tidings::diagnostics::DiskHealth;
use tidings::requests::{ABSENT_REVISION, Request, RequestOutcome};
use tidings::services::{Health, Registration};
use tidings::{Error, EventKind, Lifetime, Node, Notice};

mod corruption_recovery;

fn node_builder(name: &str, seeds: &[SocketAddr]) -> tidings::Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name).listen((Ipv4Addr::LOCALHOST, 0)).seeds(seeds).interval(Duration::from_millis(20))
}

/// The files in the data directory that hold a node's state.
const STATE_FILES: [&str; 3] = ["state-0", "state-1", "journal"];

/// Makes all saves in `dir` fail by replacing each state file with a directory, or restores the files.
fn set_disk_failing(dir: &Path, is_failing: bool) {
    for file in STATE_FILES {
        let (file, backup) = (dir.join(file), dir.join(format!("{file}.kept")));
        if is_failing {
            // The node writes a file again as soon as it misses it.
            while fs::create_dir(&file).is_err() {
                fs::rename(&file, &backup).unwrap();
            }
        } else {
            fs::remove_dir(&file).and_then(|()| fs::rename(&backup, &file)).unwrap();
        }
    }
}

async fn has_warning(node: &Node, text: &str) -> bool {
    node.status().await.unwrap().warnings.iter().any(|warning| warning.contains(text))
}

#[tokio::test]
async fn a_request_to_an_owner_with_a_failing_disk_is_refused_without_being_sent() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).allow_requests(["*"]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    let wait_for_report = async |is_failing| {
        while bob.descriptions().await.unwrap().get(ann.name()).map(|ann| ann.disk_failing)
            != Some(is_failing)
        {}
    };
    let request = |key| bob.request_change("ann", Request::set(key, "1").unwrap(), Duration::from_secs(60));
    set_disk_failing(dir.path(), true);
    ann.set("color", "red").await.unwrap_err();
    wait_for_report(true).await;
    assert!(matches!(request("early").await, Err(Error::OwnerDiskFailing { .. })));

    set_disk_failing(dir.path(), false);
    wait_for_report(false).await;
    assert!(matches!(request("late").await, Ok(RequestOutcome::Applied(_))));
    assert!(ann.get("ann", "late").await.unwrap().is_some());
    assert!(ann.get("ann", "early").await.unwrap().is_none());
}

/// While the disk fails, only writes are refused: the node keeps gossiping, and its status explains the
/// problem.
#[tokio::test]
async fn refuses_writes_while_the_disk_fails_and_recovers_afterwards() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    ann.set("color", "green").await.unwrap();
    set_disk_failing(dir.path(), true);
    let error = ann.set("color", "red").await.unwrap_err();
    assert!(matches!(error, Error::Disk(_)), "{error}");
    assert!(error.to_string().starts_with("cannot save the write to the data directory: "));
    assert!(error.suggested_fix().unwrap().starts_with("check the health and free space"));
    assert!(has_warning(&ann, "cannot save this node's state to the data directory (").await);
    assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Failing);
    let mut events = ann.events();
    bob.set("shape", "round").await.unwrap();
    while ann.get("bob", "shape").await.unwrap().is_none() {
        events.next().await;
    }
    let read_color = async |node: &Node| node.get("ann", "color").await.unwrap().map(|record| record.value);
    assert_eq!(read_color(&ann).await.unwrap().as_str(), Some("green"), "what was refused does not show");

    set_disk_failing(dir.path(), false);
    // The node retries the disk in every gossip interval, even without new writes.
    while has_warning(&ann, "cannot save this node's state to the data directory").await {}
    assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Well);
    ann.set("color", "blue").await.unwrap();
    let mut events = bob.events();
    while read_color(&bob).await.is_none_or(|color| color.as_str() != Some("blue")) {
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

/// A node that cannot save its generation must not start. Once the disk works, the node starts with a higher
/// generation.
#[tokio::test]
async fn does_not_start_on_a_failing_disk() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let version = ann.set("color", "green").await.unwrap();
    let previous_generation = ann.status().await.unwrap().generation;
    ann.stop().await;
    set_disk_failing(dir.path(), true);
    let error = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap_err();
    assert!(matches!(error, Error::DataDir { .. }), "{error}");
    set_disk_failing(dir.path(), false);
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let record = ann.get("ann", "color").await.unwrap().unwrap();
    assert_eq!((record.value.as_str(), record.version), (Some("green"), version));
    assert!(record.generation > previous_generation);
}

/// One intact state file out of the two is enough to recover. If both are damaged, the node starts empty with
/// a higher generation, and warns about it.
#[tokio::test]
async fn a_node_starts_and_reports_damaged_state_files() {
    let dir = tempfile::tempdir().unwrap();
    let start_node = async || node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let slots = ["state-0", "state-1"];
    let corrupt_slot = |slot: &str| fs::write(dir.path().join(slot), "damage").unwrap();
    let ann = start_node().await;
    ann.set("color", "green").await.unwrap();
    ann.set("shape", "round").await.unwrap();
    let mut previous_status = ann.status().await.unwrap();
    assert_eq!(previous_status.disk, DiskHealth::Well);
    ann.stop().await;
    for (damaged_slots, expected_health, is_state_kept) in [
        (&slots[..1], DiskHealth::Recovered, true),
        (&slots[1..], DiskHealth::Recovered, true),
        (&slots[..], DiskHealth::Damaged, false),
    ] {
        for slot in damaged_slots {
            corrupt_slot(slot);
        }
        let ann = start_node().await;
        let status = ann.status().await.unwrap();
        assert!(status.generation > previous_status.generation);
        assert_eq!(status.disk, expected_health);
        assert_eq!(status.warnings.len(), if is_state_kept { 0 } else { 2 }, "{:?}", status.warnings);
        assert!(
            status
                .warnings
                .iter()
                .all(|warning| warning.starts_with("a damaged file in the data directory was moved to "))
        );
        assert_eq!(ann.get("ann", "color").await.unwrap().is_some(), is_state_kept);
        ann.stop().await;
        previous_status = status;
    }
}

/// Makes all saves in `dir` hang by replacing each state file with a FIFO that has no reader.
fn hang_disk(dir: &Path) {
    for file in STATE_FILES {
        let file = dir.join(file);
        let pipe = dir.join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        fs::hard_link(&file, file.with_extension("kept")).unwrap();
        // The rename is atomic, because the node would create a new file if the path were ever missing.
        fs::rename(&pipe, &file).unwrap();
    }
}

/// Undoes [`hang_disk`]: unblocks the hung save and restores the state files.
fn unhang_disk(dir: &Path) {
    for file in STATE_FILES {
        let file = dir.join(file);
        // Opening the FIFO unblocks the hung save, which then fails because a FIFO is not a regular file.
        let _reader = fs::OpenOptions::new().read(true).write(true).open(&file).unwrap();
        fs::rename(file.with_extension("kept"), &file).unwrap();
    }
}

async fn first_instance_health(node: &Node) -> Option<Health> {
    let instances = node.services().await.unwrap().current().await.unwrap();
    instances.first().map(|instance| instance.health)
}

async fn wait_for_instance_health(node: &Node, expected_health: Option<Health>) {
    let mut events = node.events();
    while first_instance_health(node).await != expected_health {
        events.next().await.expect("the node runs");
    }
}

/// Other nodes learn of health changes and deregistrations although the disk fails or hangs. Durable writes
/// wait for the disk, and the deregistration is saved once the disk recovers.
#[tokio::test]
async fn instance_health_changes_spread_despite_disk_failures() {
    for is_hung in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
        let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
        let mut registration = Registration::new(8080);
        ann.register("web", "1", &registration).await.unwrap();
        wait_for_instance_health(&bob, Some(Health::Passing)).await;
        if is_hung {
            hang_disk(dir.path());
        } else {
            set_disk_failing(dir.path(), true);
        };
        let writer = ann.clone();
        let pending_write = tokio::spawn(async move { writer.set("color", "red").await });
        for expected_health in [Health::Failing, Health::Passing, Health::Maintenance] {
            registration.health = expected_health;
            ann.register("web", "1", &registration).await.unwrap();
            wait_for_instance_health(&bob, Some(expected_health)).await;
        }
        assert!(ann.deregister("web", "1").await.unwrap());
        wait_for_instance_health(&bob, None).await;
        ann.set_with_lifetime([("session", "a")], Lifetime::ephemeral()).await.unwrap();
        assert!(ann.get("ann", "color").await.unwrap().is_none(), "that has to last");
        if is_hung {
            while !has_warning(&ann, "the disk has not responded for ").await {
                tokio::task::yield_now().await;
            }
            assert_eq!(ann.status().await.unwrap().disk, DiskHealth::Failing);
            unhang_disk(dir.path());
        } else {
            assert!(matches!(pending_write.await.unwrap(), Err(Error::Disk(_))));
            set_disk_failing(dir.path(), false);
        }
        while ann.status().await.unwrap().disk != DiskHealth::Well {
            tokio::task::yield_now().await;
        }
        ann.set("shape", "round").await.unwrap();
        ann.stop().await;
        let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
        assert!(ann.get("ann", "shape").await.unwrap().is_some());
        assert!(first_instance_health(&ann).await.is_none(), "the end of the service was saved, too");
    }
}

/// A hung disk must not prevent a node from leaving.
#[tokio::test]
async fn a_hung_disk_does_not_block_leaving() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    let mut events = bob.events();
    hang_disk(dir.path());
    let writer = ann.clone();
    let pending_write = tokio::spawn(async move { writer.set("color", "red").await });
    while ann.status().await.unwrap().disk != DiskHealth::Failing {
        tokio::task::yield_now().await;
    }
    ann.leave().await.unwrap();
    assert!(matches!(pending_write.await.unwrap(), Err(Error::Stopped)));
    loop {
        match events.next().await.expect("bob runs") {
            Notice::Event(event) if event.node.as_str() == "ann" && event.kind == EventKind::Departed => {
                break;
            }
            Notice::Event(event) => assert!(!matches!(event.kind, EventKind::Unreachable { .. })),
            Notice::Gap { .. } => {}
        }
    }
    unhang_disk(dir.path());
}

/// The caller may delete the data directory as soon as the dropped node has ended.
#[tokio::test(start_paused = true)]
async fn a_dropped_node_stops_using_the_data_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let network = tidings::testing::Network::new();
    let ann = Node::builder("ann").network(&network).start().await.expect("the node starts");
    let mut live_nodes = ann.live_nodes().await.expect("the node is running");
    let bob_dir = dir.path().join("bob");
    let bob = Node::builder("bob").network(&network).seeds(["ann"]).data_dir(&bob_dir);
    let bob = bob.start().await.expect("the node starts");
    bob.join(["ann"]).await.expect("the node is running");
    // The first peer has been saved, whereas the second one would wait for the next periodic save.
    fs::remove_file(bob_dir.join("peers")).expect("it is there");
    let _cid = Node::builder("cid").network(&network).seeds(["bob"]).start().await.expect("the node starts");
    live_nodes.wait_for(|nodes| nodes.len() == 3).await.expect("the node is running");
    let list_files = || {
        let entries = fs::read_dir(&bob_dir).expect("it is there");
        entries.map(|entry| entry.expect("it can be read").file_name()).collect::<BTreeSet<_>>()
    };
    let ended = bob.ended();
    let files_before = list_files();
    drop(bob);
    ended.await;
    assert_eq!(list_files(), files_before, "nothing new is written for a node that was dropped");
    fs::remove_dir_all(&bob_dir).expect("nobody writes there");
    live_nodes.wait_for(|nodes| nodes.len() == 2).await.expect("the node is running");
    assert!(!bob_dir.exists());
}

/// A lease is stored as a key of one node. Its holder can renew it by compare-and-set with the last revision
/// it saw, however often the storing node has restarted.
#[tokio::test(start_paused = true)]
async fn a_lease_survives_restarts_of_the_storing_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let network = tidings::testing::Network::new();
    let start_node = || Node::builder("owner").network(&network).data_dir(dir.path()).start();
    let renew_request = |lease_revision| {
        Request::set("lease", "ann").map(|request| request.expecting(lease_revision)).expect("a key")
    };
    let mut lease_revision = ABSENT_REVISION;
    for restarts in [1, 2, 5] {
        let owner = start_node().await.expect("the node starts");
        lease_revision = owner.change(renew_request(lease_revision)).await.expect("it has the lease");
        owner.stop().await;
        for _ in 1..restarts {
            start_node().await.expect("the node starts").stop().await;
        }
    }
}
