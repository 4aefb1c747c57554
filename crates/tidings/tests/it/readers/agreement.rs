//! All ways to read a node agree on its keys and their lifetimes, whatever kind of restart it goes through.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tidings::membership::LiveKeys;
use tidings::testing::Network;
use tidings::{EventKind, Key, Lifetime, Node, Notice, Value, Watch};
use tidings_core::Rng;
use tokio::time::{sleep, timeout};

const KEYS: [&str; 3] = ["a", "b", "c"];

struct Readers {
    node: Node,
    live_keys: LiveKeys,
    watch: Watch,
    copy: BTreeMap<Key, Value>,
}

impl Readers {
    async fn new(node: Node) -> Self {
        let live_keys = node.live_keys("").await.unwrap();
        Self { live_keys, watch: node.watch("").await.unwrap(), copy: BTreeMap::new(), node }
    }

    /// Compares the readers, and returns how many keys they have.
    async fn compare(&mut self, seed: u64) -> usize {
        let Some(state) = self.node.state("bob").await.unwrap() else { return 0 };
        let values: BTreeMap<_, _> =
            state.entries.iter().map(|(key, entry)| (key.clone(), entry.value.clone())).collect();
        while let Ok(Some(Notice::Event(event))) = timeout(Duration::ZERO, self.watch.next()).await {
            if let EventKind::Set { key, value, .. } = event.kind {
                self.copy.insert(key, value);
            } else if let EventKind::Deleted { key, .. } = event.kind {
                self.copy.remove(&key);
            }
        }
        assert_eq!(self.copy, values, "events, seed {seed}");
        for key in KEYS {
            let got =
                self.node.get("bob", key).await.unwrap().map(|got| (got.value, got.version, got.lifetime));
            let listed =
                state.entries.get(key).map(|entry| (entry.value.clone(), entry.version, entry.lifetime));
            assert_eq!(got, listed, "get {key}, seed {seed}");
        }
        while timeout(Duration::ZERO, self.live_keys.next()).await.is_ok() {}
        let live_keys: BTreeMap<_, _> = self.live_keys.iter().map(|live| (live.key, live.value)).collect();
        if let Some(bob) = self.node.live_nodes().await.unwrap().nodes().get("bob") {
            assert!(bob.keys().eq(&values), "live_nodes, seed {seed}");
            assert_eq!(live_keys, values, "live_keys, seed {seed}");
        } else {
            assert!(live_keys.is_empty(), "live_keys, seed {seed}");
        }
        values.len()
    }
}

fn random_lifetime(rng: &mut Rng) -> Lifetime {
    let ttl = *rng.pick(&[None, Some(3), Some(8), Some(60)]).unwrap();
    Lifetime { ttl: ttl.map(Duration::from_secs), is_ephemeral: rng.random_below(4) == 0 }
}

#[tokio::test(start_paused = true)]
async fn readers_agree_across_restarts() {
    let mut compared_count = 0;
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let network = Network::new();
        let dir = TempDir::new().unwrap();
        let mut readers = Readers::new(Node::builder("ann").network(&network).start().await.unwrap()).await;
        for _ in 0..8 {
            let mut builder = Node::builder("bob").network(&network).seeds(["ann"]).rng_seed(rng.next_u64());
            if rng.random_below(2) == 0 {
                builder = builder.data_dir(dir.path());
            }
            for key in &KEYS[..rng.random_below(4)] {
                let value = *rng.pick(&["usual", "usual", "other"]).unwrap();
                builder = builder.set_with_lifetime([(key, value)], random_lifetime(&mut rng));
            }
            if rng.random_below(4) == 0 {
                network.cut(["ann"], ["bob"]);
            }
            let bob = builder.start().await.unwrap();
            for _ in 0..rng.random_below(12) {
                sleep(Duration::from_millis(733)).await;
                compared_count += readers.compare(seed).await;
                network.heal();
            }
            match rng.random_below(3) {
                0 => bob.leave().await.unwrap(),
                1 => bob.stop_for_restart().await.unwrap(),
                _ => bob.stop().await,
            }
            compared_count += readers.compare(seed).await;
        }
    }
    assert!(compared_count > 500, "{compared_count}");
}
