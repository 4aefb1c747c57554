//! Tests that a node needs a key beyond loopback, and that its saved keys stay in their installation.

use std::net::Ipv4Addr;
use std::path::Path;

use tidings::config::{fingerprints, random_key};
use tidings::diagnostics::Encryption;
use tidings::{Builder, Error, Node};

fn on_loopback() -> Builder {
    Node::builder("api-1").listen((Ipv4Addr::LOCALHOST, 0))
}

/// The node has nobody to send to, and only advertises a documentation address.
fn on_network() -> Builder {
    on_loopback().advertise(([192, 0, 2, 1], 8434))
}

async fn write_url(builder: Builder, dir: &Path) {
    let node = builder.data_dir(dir).shared_keys(true).start().await.unwrap();
    node.shared().unwrap().set("db/url", "staging").await.unwrap().confirmed_or_alone().await.unwrap();
    node.stop().await;
}

async fn has_url(builder: Builder, dir: &Path) -> Result<bool, Error> {
    let node = builder.data_dir(dir).shared_keys(true).start().await?;
    let record = node.shared()?.get("db/url").await?;
    node.stop().await;
    Ok(record.is_some())
}

#[tokio::test]
async fn node_that_other_machines_can_reach_needs_a_key() {
    let wildcard = on_loopback().listen((Ipv4Addr::UNSPECIFIED, 0)).advertise((Ipv4Addr::LOCALHOST, 0));
    for builder in [wildcard, on_network(), on_network().encryption(Encryption::Accept)] {
        assert!(matches!(builder.clone().start().await, Err(Error::KeyRequired)));
        assert!(matches!(builder.diagnose().await.unwrap().faults[..], [Error::KeyRequired]));
    }
    on_loopback().start().await.unwrap();
    on_network().encryption(Encryption::Off).start().await.unwrap();
    on_network().encryption_keys(random_key().unwrap()).start().await.unwrap();
}

#[tokio::test]
async fn saved_keys_follow_a_rotation_but_not_another_key() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new, other] = [(); 3].map(|()| random_key().unwrap());
    let with_keys = |keys: &str| on_network().encryption_keys(keys);
    write_url(with_keys(&old), dir.path()).await;
    for keys in [&format!("{old}\n{new}"), &new, &old] {
        assert!(has_url(with_keys(keys), dir.path()).await.unwrap());
    }
    let Err(Error::OtherInstallation { fingerprint, .. }) = has_url(with_keys(&other), dir.path()).await
    else {
        panic!("the directory was not refused");
    };
    assert_eq!(fingerprint, fingerprints(&other).unwrap()[0]);
    assert!(has_url(with_keys(&other).adopt_key(fingerprint), dir.path()).await.unwrap());
}

#[tokio::test]
async fn store_from_loopback_is_refused_on_a_network_even_with_the_same_key() {
    let dir = tempfile::tempdir().unwrap();
    let key = random_key().unwrap();
    write_url(on_loopback().encryption_keys(&key), dir.path()).await;
    let result = has_url(on_network().encryption_keys(&key), dir.path()).await;
    assert!(matches!(result, Err(Error::LoopbackStore { .. })), "{result:?}");
}

#[tokio::test]
async fn shared_keys_need_a_data_dir_or_a_choice_of_memory() {
    let builder = on_loopback().shared_keys(true);
    let error = builder.clone().start().await.unwrap_err();
    assert_eq!(error.kind(), tidings::ErrorKind::InvalidInput);
    let fix = error.suggested_fix().unwrap();
    assert!(fix.contains("data_dir(") && fix.contains("in_memory()"), "{fix}");
    builder.in_memory().start().await.unwrap().stop().await;
}
