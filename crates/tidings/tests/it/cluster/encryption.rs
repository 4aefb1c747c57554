//! Tests of encryption between real nodes: mismatched keys, migration from plaintext, and key rotation.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings::config::fingerprints;
use tidings::diagnostics::{Encryption, StreamDiagnosis};
use tidings::testing::Network;
use tidings::{Builder, Error, EventKind, Node, Notice};

#[cfg(unix)]
mod hung_key_file;
mod rotation_with_departed_nodes;

/// A test key, in base64.
const FIRST_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
/// Another test key, in base64.
const SECOND_KEY: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

fn node_builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    let listen_address = (Ipv4Addr::LOCALHOST, 0);
    Node::builder(name)
        .cluster(crate::cluster_of_this_test())
        .listen(listen_address)
        .seeds(seeds)
        .interval(Duration::from_millis(20))
}

fn write_key_file(dir: &Path, name: &str, keys: &[&str]) -> PathBuf {
    let path = dir.join(name);
    fs::write(&path, keys.join("\r\n")).expect("the file is written");
    path
}

const NODE_NAMES: [&str; 3] = ["ann", "bob", "cyd"];

/// Returns a function that creates node builders on one shared in-memory network. With a paused clock, a busy
/// test machine cannot make these nodes unreachable.
fn in_memory_node_builder() -> impl Fn(&str, &[SocketAddr]) -> Builder {
    let network = Network::new();
    move |name, seeds| {
        let seeds = seeds.iter().map(ToString::to_string);
        Node::builder(name).network(&network).seeds(seeds).interval(Duration::from_millis(20))
    }
}

/// Starts three nodes, each with its own key file that contains `FIRST_KEY`.
async fn start_three_nodes(dir: &Path, make_builder: impl Fn(&str, &[SocketAddr]) -> Builder) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in NODE_NAMES {
        let seeds: Vec<_> = nodes.iter().map(Node::address).collect();
        let key_path = write_key_file(dir, name, &[FIRST_KEY]);
        nodes.push(make_builder(name, &seeds).key_file(key_path).start().await.expect("the node starts"));
    }
    nodes
}

/// Sleeps briefly between two polls. Yielding would not do, because a paused clock advances only while all
/// tasks wait.
async fn sleep_between_polls() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Waits until the node's status satisfies `predicate`, and returns that status.
async fn wait_for_status(
    node: &Node,
    predicate: impl Fn(&tidings::diagnostics::Status) -> bool,
) -> tidings::diagnostics::Status {
    loop {
        let status = node.status().await.expect("the node is running");
        if predicate(&status) {
            return status;
        }
        sleep_between_polls().await;
    }
}

#[tokio::test]
async fn nodes_with_shared_keys_replicate_over_encrypted_streams() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ann_keys, bob_keys] = [&[FIRST_KEY, SECOND_KEY][..], &[SECOND_KEY, FIRST_KEY]]
        .map(|keys| write_key_file(dir.path(), &format!("keys-{}", keys[0]), keys));
    let ann = node_builder("ann", &[]).key_file(&ann_keys).start().await.expect("the node starts");
    let large_value = vec![7; 64 << 10];
    ann.set("large", &large_value).await.expect("the write succeeds");
    let bob =
        node_builder("bob", &[ann.address()]).key_file(&bob_keys).start().await.expect("the node starts");
    let mut events = bob.events();
    while bob.get("ann", "large").await.expect("the node is running").is_none() {
        events.next().await;
    }
    assert_eq!(
        bob.get("ann", "large").await.expect("the node is running").expect("it is there").value.as_bytes(),
        large_value
    );
    let status = bob.status().await.expect("the node is running");
    assert!(status.encrypted && status.sent.streams >= 1, "{status:?}");
    assert_eq!(status.dropped.get("unauthentic"), None);
}

#[tokio::test]
async fn a_missing_cluster_key_causes_a_status_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let ann_keys = write_key_file(dir.path(), "ours", &[FIRST_KEY]);
    let ann = node_builder("ann", &[]).key_file(&ann_keys).start().await.expect("the node starts");
    let plaintext_node = node_builder("plain", &[ann.address()]).start().await.expect("the node starts");
    let other_keys = write_key_file(dir.path(), "theirs", &[SECOND_KEY]);
    let wrong_key_node =
        node_builder("wrong", &[ann.address()]).key_file(&other_keys).start().await.expect("the node starts");
    let has_warning = |expected: &'static str| {
        move |status: &tidings::diagnostics::Status| {
            status.warnings.iter().any(|warning| warning.contains(expected))
        }
    };
    let status = wait_for_status(&plaintext_node, has_warning("this node has no encryption key")).await;
    assert!(!status.encrypted && status.live == 1);
    let status =
        wait_for_status(&wrong_key_node, has_warning("an encryption key that this node does not have")).await;
    assert!(status.encrypted && status.live == 1);
    // No node answers its handshakes, so the messages queued behind them are eventually dropped and counted.
    wait_for_status(&wrong_key_node, |status| status.dropped.contains_key("displaced")).await;
    assert_eq!(ann.status().await.expect("the node is running").live, 1);
}

#[tokio::test(start_paused = true)]
async fn key_mismatch_ends_on_a_node_that_hears_nothing_more() {
    let network = Network::new();
    let start = |name, key| Node::builder(name).network(&network).seeds(["ann"]).encryption_keys(key).start();
    let ann = start("ann", FIRST_KEY).await.unwrap();
    let bob = start("bob", SECOND_KEY).await.unwrap();
    for _ in 0..60 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(ann.has_key_mismatch().await.unwrap() && bob.has_key_mismatch().await.unwrap());
    }
    ann.stop().await;
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert!(!bob.has_key_mismatch().await.unwrap());
    tokio::time::sleep(Duration::from_secs(300)).await;
    let warnings = bob.status().await.unwrap().warnings;
    assert!(!warnings.iter().any(|warning| warning.contains("their fingerprint")), "{warnings:?}");
}

#[tokio::test]
async fn key_file_error_shows_the_path_but_no_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, contents, expected_message) in [
        ("none", "# no key\n", "no encryption key was found"),
        ("short", "c2VjcmV0\n", "line 1 is not a valid encryption key: the text decodes to 6 bytes"),
        ("text", "secret word\n", "line 1 is not a valid encryption key: the text is not base64"),
    ] {
        let path = write_key_file(dir.path(), name, &[contents]);
        let error = node_builder("ann", &[]).key_file(&path).start().await.expect_err("it can't start");
        assert!(matches!(error, Error::Keys { .. }));
        let message = format!("{error} {}", error.suggested_fix().expect("a fix"));
        assert!(
            message.contains(expected_message) && message.contains(name) && !message.contains("secret"),
            "{message}"
        );
    }
    let missing_file_result = node_builder("ann", &[]).key_file(dir.path().join("missing")).start().await;
    assert!(matches!(missing_file_result, Err(Error::Keys { .. })));
    let key_path = write_key_file(dir.path(), "ours", &[FIRST_KEY]);
    let small_datagram_result = node_builder("ann", &[]).key_file(key_path).datagram(512).start().await;
    assert!(small_datagram_result.expect_err("too small").to_string().contains("541"));
}

/// Rotates the keys one key file at a time. No node may be declared unreachable meanwhile.
#[tokio::test(start_paused = true)]
async fn rotates_keys_by_reloading_each_key_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let nodes = start_three_nodes(dir.path(), in_memory_node_builder()).await;
    let mut all_events: Vec<_> = nodes.iter().map(Node::events).collect();
    let mut write_count = 0;
    for keys in [&[FIRST_KEY, SECOND_KEY][..], &[SECOND_KEY, FIRST_KEY], &[SECOND_KEY]] {
        for (name, node) in NODE_NAMES.iter().zip(&nodes) {
            write_key_file(dir.path(), name, keys);
            node.reload_keys().await.expect("it takes the keys");
            write_count += 1;
            let value = write_count.to_string();
            node.set("written", value.as_bytes()).await.expect("the write succeeds");
            for peer in &nodes {
                let has_value = async || {
                    let record = peer.get(name, "written").await.expect("the node is running");
                    record.is_some_and(|record| record.value.as_bytes() == value.as_bytes())
                };
                while !has_value().await {
                    sleep_between_polls().await;
                }
            }
        }
    }
    write_key_file(dir.path(), "ann", &["nonsense"]);
    assert!(matches!(nodes[0].reload_keys().await, Err(Error::Keys { .. })));
    nodes[0].set("last", "1").await.expect("the write succeeds");
    for events in &mut all_events {
        while let Some(Notice::Event(event)) = events.next().await {
            assert!(!matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
            if matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "last") {
                break;
            }
        }
    }
}

/// Nodes with and without encryption keys coexist while a cluster turns encryption on, and can also exchange
/// large values over streams.
#[tokio::test]
async fn a_running_cluster_migrates_from_plaintext_to_encryption() {
    let dir = tempfile::tempdir().expect("a directory");
    let key_path = write_key_file(dir.path(), "keys", &[FIRST_KEY]);
    let plaintext_node = node_builder("plain", &[]).start().await.expect("the node starts");
    let accepting_builder = |name| {
        node_builder(name, &[plaintext_node.address()]).key_file(&key_path).encryption(Encryption::Accept)
    };
    let mixed_node = accepting_builder("both").start().await.expect("the node starts");
    let second_mixed_node = accepting_builder("too").start().await.expect("the node starts");
    let large_value = vec![7; 64 << 10];
    for (writer, reader) in
        [(&plaintext_node, &mixed_node), (&mixed_node, &plaintext_node), (&mixed_node, &second_mixed_node)]
    {
        writer.set("large", &large_value).await.expect("the write succeeds");
        let mut events = reader.events();
        let name = writer.name().as_str();
        while reader.get(name, "large").await.expect("the node is running").is_none() {
            events.next().await;
        }
    }
    let status = wait_for_status(&mixed_node, |status| status.live == 3).await;
    assert!(!status.encrypted);
    assert_eq!(status.unencrypted.iter().map(ToString::to_string).collect::<Vec<_>>(), ["plain"]);
    let error = mixed_node.require_encryption(true).await.expect_err("the plain one would be locked out");
    assert_eq!(
        error.to_string(),
        "this change would lock out nodes that lack the required encryption key: plain"
    );
    plaintext_node.leave().await.expect("it leaves");
    wait_for_status(&mixed_node, |status| status.live == 2).await;
    mixed_node.require_encryption(true).await.expect("nobody is locked out");
    assert!(mixed_node.status().await.expect("the node is running").encrypted);
    mixed_node.set("color", "green").await.expect("the write succeeds");
    let mut events = second_mixed_node.events();
    while second_mixed_node.get("both", "color").await.expect("the node is running").is_none() {
        events.next().await;
    }
}

/// Runs each step of a key rotation (install the new key, make it primary, remove the old key) on a different
/// node. Every node must save the keys, and none may become unreachable.
#[tokio::test(start_paused = true)]
async fn install_use_and_remove_commands_rotate_the_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let make_builder = in_memory_node_builder();
    let nodes = start_three_nodes(dir.path(), &make_builder).await;
    wait_for_status(&nodes[0], |status| status.live == 3).await;
    let mut all_events: Vec<_> = nodes.iter().map(Node::events).collect();
    let wait_for_keys = async |key_count: usize, primary: &str| {
        for node in &nodes {
            loop {
                let descriptions = node.descriptions().await.expect("the node is running");
                let has_expected_keys = |description: &tidings::membership::NodeDescription| {
                    description.keys.len() == key_count
                        && description.keys[0] == primary
                        && !description.keys_unsaved
                };
                if descriptions.len() == 3 && descriptions.values().all(has_expected_keys) {
                    break;
                }
                sleep_between_polls().await;
            }
        }
    };
    let first_fingerprint =
        nodes[0].descriptions().await.expect("the node is running").values().next().expect("a node").keys[0]
            .clone();
    nodes[0].install_keys(SECOND_KEY).await.expect("it is installed");
    wait_for_keys(2, &first_fingerprint).await;
    let second_fingerprint =
        nodes[2].descriptions().await.expect("the node is running").values().next().expect("a node").keys[1]
            .clone();
    let error = nodes[1].remove_key(&first_fingerprint, false).await.expect_err("all encrypt with it");
    assert!(
        error
            .to_string()
            .starts_with("this change would lock out nodes that lack the required encryption key: ann, bob"),
        "{error}"
    );
    nodes[1].use_key(&second_fingerprint, false).await.expect("all have it");
    wait_for_keys(2, &second_fingerprint).await;
    nodes[2].remove_key(&first_fingerprint, false).await.expect("nobody uses it");
    wait_for_keys(1, &second_fingerprint).await;
    assert!(matches!(nodes[0].use_key(&first_fingerprint, false).await, Err(Error::LockedOut { .. })));
    assert!(matches!(nodes[0].use_key(&first_fingerprint, true).await, Err(Error::UnknownKey { .. })));
    for (name, node) in NODE_NAMES.iter().zip(&nodes) {
        node.set("last", "1").await.expect("the write succeeds");
        let saved_keys = fs::read_to_string(dir.path().join(name)).expect("the key file");
        assert!(saved_keys.contains(SECOND_KEY) && !saved_keys.contains(FIRST_KEY), "{saved_keys}");
    }
    for events in &mut all_events {
        let mut final_write_count = 0;
        while final_write_count < 3 {
            let Some(Notice::Event(event)) = events.next().await else { continue };
            assert!(!matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
            final_write_count +=
                usize::from(matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "last"));
        }
    }
    nodes[2].stop().await;
    let seeds = [nodes[0].address()];
    let restarted_node =
        make_builder("cyd", &seeds).key_file(dir.path().join("cyd")).start().await.expect("the node starts");
    wait_for_status(&restarted_node, |status| status.live == 3).await;
}

/// A key rotation must fail while a node is down, because that node would miss the new key and be locked out.
/// Repeating the rotation succeeds once the node is back.
#[tokio::test]
async fn key_rotation_succeeds_only_after_an_unreachable_node_returns() {
    const KEY_SYNC_TIMEOUT: Duration = Duration::from_secs(60);
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = start_three_nodes(dir.path(), node_builder).await;
    wait_for_status(&nodes[0], |status| status.live == 3).await;
    nodes.remove(2).stop().await;
    wait_for_status(&nodes[0], |status| status.live == 2).await;
    let error = nodes[0].rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await.expect_err("cyd lacks the key");
    assert_eq!(
        error.to_string(),
        "this change would lock out nodes that lack the required encryption key: cyd"
    );
    let cyd = node_builder("cyd", &[nodes[0].address()]).key_file(dir.path().join("cyd"));
    nodes.push(cyd.start().await.expect("the node starts"));
    wait_for_status(&nodes[0], |status| status.live == 3).await;
    nodes[0].rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await.expect("all have the key");
    for name in NODE_NAMES {
        let saved_keys = fs::read_to_string(dir.path().join(name)).expect("the key file");
        assert!(saved_keys.contains(SECOND_KEY) && !saved_keys.contains(FIRST_KEY), "{name}: {saved_keys}");
    }
    assert!(matches!(nodes[1].rotate_keys("nonsense", KEY_SYNC_TIMEOUT).await, Err(Error::Keys { .. })));
    nodes[1].rotate_keys(SECOND_KEY, KEY_SYNC_TIMEOUT).await.expect("nothing is left to do");
}

/// A diagnosing node that lacks the seed's encryption key gets no answer, but learns the fingerprint of that
/// key.
#[tokio::test]
async fn a_diagnosis_reports_which_node_lacks_the_encryption_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let [first_key_path, second_key_path] =
        [FIRST_KEY, SECOND_KEY].map(|key| write_key_file(dir.path(), &key[..4], &[key]));
    let encrypted_node =
        node_builder("bob", &[]).key_file(&first_key_path).start().await.expect("the node starts");
    let plaintext_node = node_builder("cyd", &[]).start().await.expect("the node starts");
    let diagnose_seed = async |seed: &Node, key_path: Option<&PathBuf>| {
        let mut ann = node_builder("ann", &[seed.address()]);
        if let Some(key_path) = key_path {
            ann = ann.key_file(key_path);
        }
        ann.diagnose().await.expect("the diagnosis runs").seeds.remove(0).addresses.remove(0)
    };
    let probed = diagnose_seed(&encrypted_node, Some(&first_key_path)).await;
    assert_eq!((probed.stream, probed.longest), (StreamDiagnosis::Answered, Some(1_200)));
    assert!(probed.other_key.is_none() && !probed.is_plain);
    for key_path in [None, Some(&second_key_path)] {
        let probed = diagnose_seed(&encrypted_node, key_path).await;
        assert_eq!((probed.answers, probed.is_plain, probed.longest), (false, false, None));
        assert_ne!(probed.stream, StreamDiagnosis::Answered);
        assert_eq!(probed.other_key, fingerprints(FIRST_KEY).expect("a key").pop());
    }
    let probed = diagnose_seed(&plaintext_node, Some(&first_key_path)).await;
    assert!(probed.is_plain && probed.answers && probed.other_key.is_none());
}

#[tokio::test(start_paused = true)]
async fn keys_from_memory_work_like_a_key_file_but_cannot_be_rotated_away() {
    let dir = tempfile::tempdir().unwrap();
    let new_builder = in_memory_node_builder();
    let key_file = write_key_file(dir.path(), "ann", &[FIRST_KEY]);
    let ann = new_builder("ann", &[]).key_file(key_file).start().await.unwrap();
    let builder = new_builder("bob", &[ann.address()]).encryption_keys(format!("\u{feff}{FIRST_KEY}\r\n"));
    assert!(!format!("{builder:?}").contains(FIRST_KEY));
    let bob = builder.start().await.unwrap();
    bob.joined().await.unwrap();
    assert!(bob.status().await.unwrap().encrypted);
    assert!(!bob.reload_keys().await.unwrap());

    let result = bob.rotate_keys(SECOND_KEY, Duration::from_secs(10)).await;
    assert!(matches!(result, Err(Error::KeysInMemory)), "{result:?}");
    assert_eq!(bob.descriptions().await.unwrap()[bob.name()].keys.len(), 1);
    ann.live_nodes().await.unwrap().wait_for(|nodes| nodes.len() == 2).await.unwrap();
    let result = ann.rotate_keys(SECOND_KEY, Duration::from_secs(10)).await;
    assert!(
        matches!(&result, Err(Error::KeysLate { nodes }) if nodes == &[bob.name().clone()]),
        "{result:?}"
    );
    assert_eq!(ann.descriptions().await.unwrap()[ann.name()].keys[0], fingerprints(FIRST_KEY).unwrap()[0]);

    let error = new_builder("cyd", &[]).encryption_keys("hunter2").start().await.unwrap_err();
    assert!(
        matches!(error, Error::InvalidKeys { .. }) && !format!("{error:?}").contains("hunter2"),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn keys_from_memory_are_dated_by_the_clock_of_the_network() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).encryption_keys(FIRST_KEY).start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    ann.install_keys(SECOND_KEY).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let keys = format!("{SECOND_KEY}\n{FIRST_KEY}");
    let bob =
        Node::builder("bob").network(&network).seeds(["ann"]).encryption_keys(&keys).start().await.unwrap();
    bob.joined().await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(bob.descriptions().await.unwrap()[bob.name()].keys, fingerprints(&keys).unwrap());
}
