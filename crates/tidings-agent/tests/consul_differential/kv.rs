//! Compares the KV stores, beginning with stores that were never written.
//!
//! Everything that this module tolerates must be listed under "The KV store" in docs/consul.md or
//! docs/reference/consul.md.

use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::cluster::Cluster;
use crate::request::{NODES, Response};
use crate::{Clusters, seeds};

const STEPS_PER_SEED: usize = 10;
const WAIT: Duration = Duration::from_millis(5);

const KEYS: &[&str] = &["app", "app/", "app/db", "app/db/host", "apple", "a%20b/%C3%A9"];
/// Paths that are only read: the root, a part of a name, and paths that are not clean.
const OTHER_PATHS: &[&str] =
    &["", "ap", "/", "/app/db", "app//", "app//db", "app/%2Fdb", "app/./db", "x/../app"];
const READ_PARAMS: &[&str] = &["", "raw", "recurse", "keys", "keys&separator=/"];

/// A write, and a read that is made before it and then repeated as a blocking query.
#[derive(Debug)]
struct Step {
    reader: usize,
    read_path: String,
    writer: usize,
    method: &'static str,
    write_path: String,
    value: &'static str,
}

struct Outcome {
    before: Response,
    write: Response,
    after: Response,
    has_woken: bool,
    has_store_changed: bool,
}

impl Step {
    fn generate(rng: &mut Rng) -> Self {
        let [reader, writer] = [(); 2].map(|()| rng.usize(..NODES.len()));
        let mut pick = |items: &[&'static str]| items[rng.usize(..items.len())];
        let method = pick(&["PUT", "PUT", "PUT", "DELETE"]);
        let params = pick(if method == "PUT" { &["", "", "flags=7"] } else { &["", "recurse"] });
        let write_path = format!("{}?{params}", pick(KEYS));
        let read_path = format!("{}?{}", pick(&[KEYS, OTHER_PATHS].concat()), pick(READ_PARAMS));
        Self { reader, read_path, writer, method, write_path, value: pick(&["", "red", "red", "green"]) }
    }

    /// With two nodes, both have a write once it is confirmed.
    fn run(&self, cluster: &Cluster) -> Outcome {
        let (store, _) = read(cluster, self.reader, "?recurse");
        let (before, index) = read(cluster, self.reader, &self.read_path);
        let (write, _) = cluster.send_kv(self.writer, self.method, &self.write_path, self.value);
        let path = format!("{}&index={}&wait={}ms", self.read_path, index.unwrap_or(0), WAIT.as_millis());
        let started_at = Instant::now();
        let (after, next_index) = read(cluster, self.reader, &path);
        let has_woken = next_index != index || index.is_some() && started_at.elapsed() < WAIT;
        let has_store_changed = read(cluster, self.reader, "?recurse").0 != store;
        Outcome { before, write, after, has_woken, has_store_changed }
    }
}

fn read(cluster: &Cluster, node: usize, path: &str) -> (Response, Option<u64>) {
    let (mut response, index) = cluster.send_kv(node, "GET", path, "");
    for entry in response.body.as_array_mut().into_iter().flatten().filter_map(|item| item.as_object_mut()) {
        entry["CreateIndex"].take();
        entry["ModifyIndex"].take();
    }
    (response, index)
}

fn compare_all_reads(Clusters { consul, tidings }: &Clusters) {
    for key in [KEYS, OTHER_PATHS].concat() {
        for path in READ_PARAMS.iter().map(|params| format!("{key}?{params}")) {
            assert_eq!(read(tidings, 1, &path).0, read(consul, 1, &path).0, "{path}");
        }
    }
}

#[test]
#[ignore = "needs Consul"]
fn kv_store_responds_as_consul_does() {
    let clusters = Clusters::start(true);
    let both = [&clusters.consul, &clusters.tidings];
    compare_all_reads(&clusters);
    for seed in seeds() {
        for cluster in both {
            assert_eq!(cluster.send_kv(0, "DELETE", "?recurse", "").0.body, true);
        }
        let mut rng = Rng::with_seed(seed);
        for _ in 0..STEPS_PER_SEED {
            let step = Step::generate(&mut rng);
            let [consul, tidings] = both.map(|cluster| step.run(cluster));
            assert_eq!(
                [&tidings.before, &tidings.write, &tidings.after],
                [&consul.before, &consul.write, &consul.after],
                "seed {seed}: {step:?}"
            );
            // Consul wakes some queries whose answer is the same, and can miss the deletion of a parent folder.
            // It also spares a folder with recently deleted keys, whereas Tidings treats all empty answers alike.
            if consul.before.status == 404 {
                assert_eq!(tidings.has_woken, consul.has_store_changed, "seed {seed}: {step:?}");
            } else if consul.before == consul.after {
                assert!(consul.has_woken || !tidings.has_woken, "seed {seed} woke needlessly: {step:?}");
            } else {
                assert!(tidings.has_woken, "seed {seed} did not wake: {step:?}");
            }
        }
    }
    assert_eq!(both.map(|cluster| cluster.send_kv(0, "DELETE", "/?recurse", "").0.status), [301, 400]);
    compare_all_reads(&clusters);
    assert_eq!(both.map(|cluster| cluster.send_kv(0, "PUT", "app//db", "red").0.status), [301, 200]);
}
