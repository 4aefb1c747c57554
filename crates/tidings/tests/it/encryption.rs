//! Real nodes that encrypt what goes between them.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidings::{Builder, Encryption, Error, EventKind, Network, Node, Notice, StreamDiagnosis, fingerprints};

mod departed;
#[cfg(unix)]
mod hung_file;

/// Two keys as base64.
const ONE: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const OTHER: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

fn builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    let listen = (Ipv4Addr::LOCALHOST, 0);
    Node::builder(name).cluster("test").listen(listen).seeds(seeds).interval(Duration::from_millis(20))
}

fn key_file(dir: &Path, name: &str, keys: &[&str]) -> PathBuf {
    let path = dir.join(name);
    fs::write(&path, keys.join("\r\n")).expect("the file is written");
    path
}

const NAMES: [&str; 3] = ["ann", "bob", "cyd"];

/// Builds nodes in one network in memory. With a paused clock, a busy machine makes none of them unreachable.
fn in_memory() -> impl Fn(&str, &[SocketAddr]) -> Builder {
    let network = Network::new();
    move |name, seeds| {
        let seeds = seeds.iter().map(ToString::to_string);
        Node::builder(name).network(&network).seeds(seeds).interval(Duration::from_millis(20))
    }
}

/// Three nodes, each with a key file of its own.
async fn three(dir: &Path, builder: impl Fn(&str, &[SocketAddr]) -> Builder) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in NAMES {
        let seeds: Vec<_> = nodes.iter().map(Node::address).collect();
        let file = key_file(dir, name, &[ONE]);
        nodes.push(builder(name, &seeds).key_file(file).start().await.expect("it starts"));
    }
    nodes
}

/// Lets the nodes go on. A paused clock advances only while all tasks wait.
async fn look_again() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Waits until `holds` is true of the node's status.
async fn until_status(node: &Node, holds: impl Fn(&tidings::Status) -> bool) -> tidings::Status {
    loop {
        let status = node.status().await.expect("it runs");
        if holds(&status) {
            return status;
        }
        look_again().await;
    }
}

#[tokio::test]
async fn nodes_with_a_key_share_all_also_by_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ours, theirs] = [&[ONE, OTHER][..], &[OTHER, ONE]]
        .map(|keys| key_file(dir.path(), &format!("keys-{}", keys[0]), keys));
    let ann = builder("ann", &[]).key_file(&ours).start().await.expect("it starts");
    let large = vec![7; 64 << 10];
    ann.set("large", &large).await.expect("it is written");
    let bob = builder("bob", &[ann.address()]).key_file(&theirs).start().await.expect("it starts");
    let mut events = bob.events();
    while bob.get("ann", "large").await.expect("it runs").is_none() {
        events.next().await;
    }
    assert_eq!(bob.get("ann", "large").await.expect("it runs").expect("it is there").value.as_bytes(), large);
    let status = bob.status().await.expect("it runs");
    assert!(status.encrypted && status.sent.streams >= 1, "{status:?}");
    assert_eq!(status.dropped.get("unauthentic"), None);
}

#[tokio::test]
async fn each_finds_in_its_own_status_which_key_it_lacks() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = key_file(dir.path(), "ours", &[ONE]);
    let ann = builder("ann", &[]).key_file(&ours).start().await.expect("it starts");
    let plain = builder("plain", &[ann.address()]).start().await.expect("it starts");
    let theirs = key_file(dir.path(), "theirs", &[OTHER]);
    let wrong = builder("wrong", &[ann.address()]).key_file(&theirs).start().await.expect("it starts");
    let warns = |of: &'static str| {
        move |status: &tidings::Status| status.warnings.iter().any(|text| text.contains(of))
    };
    let status = until_status(&plain, warns("this node has no key")).await;
    assert!(!status.encrypted && status.live == 1);
    let status = until_status(&wrong, warns("a key that this node does not have")).await;
    assert!(status.encrypted && status.live == 1);
    // Nobody answers its greetings, and what waits for that is counted once it is dropped.
    until_status(&wrong, |status| status.dropped.contains_key("displaced")).await;
    assert_eq!(ann.status().await.expect("it runs").live, 1);
}

#[tokio::test]
async fn a_key_file_that_cannot_be_used_is_named_and_not_told() {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, keys, why) in [
        ("none", "# no key\n", "there is no key in it"),
        ("short", "c2VjcmV0\n", "line 1 has no key: it has 6 bytes"),
        ("text", "secret word\n", "line 1 has no key: it is not base64"),
    ] {
        let path = key_file(dir.path(), name, &[keys]);
        let error = builder("ann", &[]).key_file(&path).start().await.expect_err("it can't start");
        assert!(matches!(error, Error::Keys { .. }));
        let text = format!("{error} {}", error.suggested_fix().expect("a fix"));
        assert!(text.contains(why) && text.contains(name) && !text.contains("secret"), "{text}");
    }
    let missing = builder("ann", &[]).key_file(dir.path().join("missing")).start().await;
    assert!(matches!(missing, Err(Error::Keys { .. })));
    let ours = key_file(dir.path(), "ours", &[ONE]);
    let small = builder("ann", &[]).key_file(ours).datagram(512).start().await;
    assert!(small.expect_err("too small").to_string().contains("541"));
}

/// The keys of a running cluster are changed file by file. Nobody is declared unreachable meanwhile.
#[tokio::test(start_paused = true)]
async fn keys_are_changed_in_a_running_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let nodes = three(dir.path(), in_memory()).await;
    let mut heard: Vec<_> = nodes.iter().map(Node::events).collect();
    let mut written = 0;
    for keys in [&[ONE, OTHER][..], &[OTHER, ONE], &[OTHER]] {
        for (name, node) in NAMES.iter().zip(&nodes) {
            key_file(dir.path(), name, keys);
            node.reload_keys().await.expect("it takes the keys");
            written += 1;
            let text = written.to_string();
            node.set("written", text.as_bytes()).await.expect("it writes");
            for other in &nodes {
                let has_it = async || {
                    let found = other.get(name, "written").await.expect("it runs");
                    found.is_some_and(|found| found.value.as_bytes() == text.as_bytes())
                };
                while !has_it().await {
                    look_again().await;
                }
            }
        }
    }
    key_file(dir.path(), "ann", &["nonsense"]);
    assert!(matches!(nodes[0].reload_keys().await, Err(Error::Keys { .. })));
    nodes[0].set("last", "1").await.expect("it writes");
    for heard in &mut heard {
        while let Some(Notice::Event(event)) = heard.next().await {
            assert!(!matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
            if matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "last") {
                break;
            }
        }
    }
}

/// One node after the other begins to encrypt. What is large goes by stream meanwhile, too.
#[tokio::test]
async fn a_cluster_begins_to_encrypt() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = key_file(dir.path(), "keys", &[ONE]);
    let plain = builder("plain", &[]).start().await.expect("it starts");
    let accept = |name| builder(name, &[plain.address()]).key_file(&file).encryption(Encryption::Accept);
    let both = accept("both").start().await.expect("it starts");
    let too = accept("too").start().await.expect("it starts");
    let large = vec![7; 64 << 10];
    for (from, to) in [(&plain, &both), (&both, &plain), (&both, &too)] {
        from.set("large", &large).await.expect("it is written");
        let mut events = to.events();
        let name = from.name().as_str();
        while to.get(name, "large").await.expect("it runs").is_none() {
            events.next().await;
        }
    }
    let status = until_status(&both, |status| status.live == 3).await;
    assert!(!status.encrypted);
    assert_eq!(status.unencrypted.iter().map(ToString::to_string).collect::<Vec<_>>(), ["plain"]);
    let locked = both.require_encryption(true).await.expect_err("the plain one would be locked out");
    assert_eq!(locked.to_string(), "this would lock out plain");
    plain.leave().await.expect("it leaves");
    until_status(&both, |status| status.live == 2).await;
    both.require_encryption(true).await.expect("nobody is locked out");
    assert!(both.status().await.expect("it runs").encrypted);
    both.set("color", "green").await.expect("it is written");
    let mut events = too.events();
    while too.get("both", "color").await.expect("it runs").is_none() {
        events.next().await;
    }
}

/// A whole rotation by command, at different nodes, while all of them write. Each saves the keys.
#[tokio::test(start_paused = true)]
async fn the_keys_of_a_cluster_are_rotated_by_command() {
    let dir = tempfile::tempdir().expect("a directory");
    let builder = in_memory();
    let nodes = three(dir.path(), &builder).await;
    until_status(&nodes[0], |status| status.live == 3).await;
    let mut heard: Vec<_> = nodes.iter().map(Node::events).collect();
    let has = async |wanted: usize, first: &str| {
        for node in &nodes {
            loop {
                let about = node.descriptions().await.expect("it runs");
                let has = |about: &tidings::NodeDescription| {
                    about.keys.len() == wanted && about.keys[0] == first && !about.keys_unsaved
                };
                if about.len() == 3 && about.values().all(has) {
                    break;
                }
                look_again().await;
            }
        }
    };
    let one =
        nodes[0].descriptions().await.expect("it runs").values().next().expect("a node").keys[0].clone();
    nodes[0].install_keys(OTHER).await.expect("it is installed");
    has(2, &one).await;
    let other =
        nodes[2].descriptions().await.expect("it runs").values().next().expect("a node").keys[1].clone();
    let early = nodes[1].remove_key(&one, false).await.expect_err("all encrypt with it");
    assert!(early.to_string().starts_with("this would lock out ann, bob"), "{early}");
    nodes[1].use_key(&other, false).await.expect("all have it");
    has(2, &other).await;
    nodes[2].remove_key(&one, false).await.expect("nobody uses it");
    has(1, &other).await;
    assert!(matches!(nodes[0].use_key(&one, false).await, Err(Error::LockedOut { .. })));
    assert!(matches!(nodes[0].use_key(&one, true).await, Err(Error::UnknownKey { .. })));
    for (name, node) in NAMES.iter().zip(&nodes) {
        node.set("last", "1").await.expect("it writes");
        let saved = fs::read_to_string(dir.path().join(name)).expect("the key file");
        assert!(saved.contains(OTHER) && !saved.contains(ONE), "{saved}");
    }
    for heard in &mut heard {
        let mut last = 0;
        while last < 3 {
            let Some(Notice::Event(event)) = heard.next().await else { continue };
            assert!(!matches!(event.kind, EventKind::Unreachable { .. }), "{event:?}");
            last += usize::from(matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "last"));
        }
    }
    nodes[2].stop().await;
    let seeds = [nodes[0].address()];
    let back = builder("cyd", &seeds).key_file(dir.path().join("cyd")).start().await.expect("it starts");
    until_status(&back, |status| status.live == 3).await;
}

/// One call changes the keys of all nodes. A node that is away is not locked out: the call goes on once it is back.
#[tokio::test]
async fn one_call_rotates_the_keys() {
    const LONG: Duration = Duration::from_secs(60);
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = three(dir.path(), builder).await;
    until_status(&nodes[0], |status| status.live == 3).await;
    nodes.remove(2).stop().await;
    until_status(&nodes[0], |status| status.live == 2).await;
    let away = nodes[0].rotate_keys(OTHER, LONG).await.expect_err("cyd lacks the key");
    assert_eq!(away.to_string(), "this would lock out cyd");
    let cyd = builder("cyd", &[nodes[0].address()]).key_file(dir.path().join("cyd"));
    nodes.push(cyd.start().await.expect("it starts"));
    until_status(&nodes[0], |status| status.live == 3).await;
    nodes[0].rotate_keys(OTHER, LONG).await.expect("all have the key");
    for name in NAMES {
        let saved = fs::read_to_string(dir.path().join(name)).expect("the key file");
        assert!(saved.contains(OTHER) && !saved.contains(ONE), "{name}: {saved}");
    }
    assert!(matches!(nodes[1].rotate_keys("nonsense", LONG).await, Err(Error::Keys { .. })));
    nodes[1].rotate_keys(OTHER, LONG).await.expect("nothing is left to do");
}

/// Who asks without a key of the seed gets no answer, and learns which key is in use there.
#[tokio::test]
async fn a_diagnosis_tells_which_side_lacks_the_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let [one, other] = [ONE, OTHER].map(|key| key_file(dir.path(), &key[..4], &[key]));
    let sealed = builder("bob", &[]).key_file(&one).start().await.expect("it starts");
    let plain = builder("cyd", &[]).start().await.expect("it starts");
    let ask = async |seed: &Node, keys: Option<&PathBuf>| {
        let ann = builder("ann", &[seed.address()]);
        let ann = keys.into_iter().fold(ann, |ann, keys| ann.key_file(keys));
        ann.diagnose().await.expect("it can ask").seeds.remove(0).addresses.remove(0)
    };
    let found = ask(&sealed, Some(&one)).await;
    assert_eq!((found.stream, found.longest), (StreamDiagnosis::Answered, Some(1_200)));
    assert!(found.other_key.is_none() && !found.is_plain);
    for keys in [None, Some(&other)] {
        let found = ask(&sealed, keys).await;
        assert_eq!((found.answers, found.is_plain, found.longest), (false, false, None));
        assert_ne!(found.stream, StreamDiagnosis::Answered);
        assert_eq!(found.other_key, fingerprints(ONE).expect("a key").pop());
    }
    let found = ask(&plain, Some(&one)).await;
    assert!(found.is_plain && found.answers && found.other_key.is_none());
}
