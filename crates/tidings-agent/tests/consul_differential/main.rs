//! A differential test: sends the same generated requests to a real Consul and to agents, and compares the
//! responses.
//!
//! The test needs `consul` 1.7.3 in `PATH`. It reads two environment variables:
//!
//! - `SEEDS` is the range of random seeds, each of which generates one sequence. The default is `0..1000`.
//! - `AGENT` is the path of another `tidings` executable to test, such as an earlier release.

#![cfg(feature = "consul")]

mod cluster;
mod comparison;
mod generator;
mod kv;
#[allow(dead_code, reason = "shared with the `it` tests, which use all of it")]
#[path = "../it/harness/process.rs"]
mod process;
mod request;

use std::collections::BTreeSet;
use std::ops::Range;

use cluster::Cluster;
use comparison::Difference;
use request::Request;

/// The two systems that are compared.
struct Clusters {
    consul: Cluster,
    tidings: Cluster,
}

impl Clusters {
    fn start(serves_kv: bool) -> Self {
        let agent = std::env::var("AGENT").unwrap_or_else(|_| env!("CARGO_BIN_EXE_tidings").to_owned());
        Self { consul: Cluster::start_consul(), tidings: Cluster::start_tidings(&agent, serves_kv) }
    }

    /// Sends `requests` to both clusters, starting from an empty catalogue. Returns the differences, each
    /// with the index of the request that showed it.
    fn run(&mut self, requests: &[Request]) -> Vec<(usize, Difference)> {
        self.consul.reset();
        self.tidings.reset();
        let mut found = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            let differences =
                comparison::compare(request, &self.consul.send(request), &self.tidings.send(request));
            let have_states_diverged = request.is_write && !differences.is_empty();
            found.extend(differences.into_iter().map(|difference| (index, difference)));
            if have_states_diverged {
                break;
            }
        }
        found
    }

    /// Removes every request that is not needed for the last one to show `difference`, and prints the rest.
    fn print_minimal_example(&mut self, requests: &[Request], mut difference: Difference) {
        let (last, earlier) = requests.split_last().expect("a request showed the difference");
        let writes = earlier.iter().filter(|request| request.is_write);
        let mut needed: Vec<_> = writes.chain([last]).cloned().collect();
        for index in (0..needed.len() - 1).rev() {
            let mut candidate = needed.clone();
            candidate.remove(index);
            let mut found = self.run(&candidate).into_iter();
            if let Some((_, same)) = found.find(|(_, other)| other.kind == difference.kind) {
                needed = candidate;
                difference = same;
            }
        }
        for request in needed {
            println!("  {request}");
        }
        println!("  Consul:  {}\n  Tidings: {}", difference.consul, difference.tidings);
    }
}

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("SEEDS") else { return 0..1_000 };
    let parsed = range.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    parsed.filter(|seeds| !seeds.is_empty()).expect("SEEDS is a range, such as 0..1000")
}

#[test]
#[ignore = "needs Consul"]
fn agents_respond_as_consul_does() {
    let mut clusters = Clusters::start(false);
    let mut kinds = BTreeSet::new();
    for seed in seeds() {
        let requests = generator::generate_sequence(seed);
        for (index, difference) in clusters.run(&requests) {
            if kinds.insert(difference.kind.clone()) {
                println!("seed {seed}: {}", difference.kind);
                clusters.print_minimal_example(&requests[..=index], difference);
            }
        }
    }
    assert!(
        kinds.is_empty(),
        "{} kinds of differences are not listed in docs/reference/consul.md",
        kinds.len()
    );
}
