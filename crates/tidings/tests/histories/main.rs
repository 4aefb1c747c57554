//! Seeded histories of the life cycle (docs/readiness.md).
//!
//! A [`History`] starts, stops, disconnects and damages real nodes on the in-memory network, while they use services,
//! shared keys, messages and counters. The checker compares their answers with each [`Promise`]. A feature joins this
//! test with a [`Step`](history::Step), a field in [`Answers`](process::Answers), and a promise about that field.
//!
//! `SEEDS=100..200 cargo test -p tidings --test histories no_history` runs other seeds, and `TRACE=1` adds every
//! answer to the report of a failure.

// Most steps concern only one part of the test.
#![allow(clippy::wildcard_enum_match_arm)]

mod checker;
mod cluster;
mod history;
mod process;
mod scripts;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;

use tidings_core::internal::{PlantedFault, plant};

use crate::checker::{Promise, Violation};
use crate::cluster::Cluster;
use crate::history::History;

const SAMPLE: Range<u64> = 0..40;
/// Seeds that have found faults.
const REGRESSIONS: [u64; 3] = [1_381, 2_407, 2_661];

/// Runs `history` until all faults have healed, and returns the outcome with the trace of all answers.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(history: &History) -> (Result<(), Violation>, String) {
    let mut cluster = Cluster::new(history);
    let result = async {
        cluster.run(&history.steps).await?;
        cluster.heal().await
    };
    (result.await, cluster.checker.trace)
}

fn broken_promise(history: &History) -> Option<Promise> {
    run(history).0.err().map(|violation| violation.promise)
}

#[test]
fn no_history_breaks_a_promise() {
    let seeds = env::var("SEEDS").map_or(SAMPLE, |range| {
        let (start, end) = range.split_once("..").expect("SEEDS is a range, such as 0..100");
        start.parse().unwrap()..end.parse().unwrap()
    });
    let mut seeds_by_promise = BTreeMap::<_, Vec<_>>::new();
    for seed in seeds {
        if let Some(promise) = broken_promise(&History::generate(seed)) {
            println!("Seed {seed} breaks {promise:?}");
            seeds_by_promise.entry(promise).or_default().push(seed);
        }
    }
    for (&promise, seeds) in &seeds_by_promise {
        let history = History::generate(seeds[0]).reduce(|history| broken_promise(history) == Some(promise));
        let (result, trace) = run(&history);
        println!("Seed {}, reduced:\n{history}{}\n", seeds[0], result.unwrap_err());
        if env::var_os("TRACE").is_some() {
            println!("{trace}");
        }
    }
    assert!(seeds_by_promise.is_empty(), "{seeds_by_promise:?}");
}

#[test]
fn earlier_faults_stay_fixed() {
    for seed in REGRESSIONS {
        assert_eq!(broken_promise(&History::generate(seed)), None, "seed {seed}");
    }
}

#[test]
fn seed_replays_exactly() {
    for history in (0..10).map(History::generate) {
        assert_eq!(run(&history).1, run(&history).1, "{history}");
    }
}

/// Each fault has a seed that has found it. The later ones take over if a change alters that history.
#[test]
fn deliberate_bug_in_each_rule_is_found() {
    for (fault, promise, seed) in [
        (PlantedFault::ForgetsWhileCutOff, Promise::CutOffNodeKnowsIt, 1),
        (PlantedFault::ServesPartialStore, Promise::WholeStore, 94),
        (PlantedFault::SavedStoreWaitsForJoin, Promise::LoneRestartServes, 79),
        (PlantedFault::OwnMachineConfirms, Promise::SecondCopy, 41),
        (PlantedFault::SkipsTakeoverWait, Promise::CountsAreHandedOver, 10),
    ] {
        plant(Some(fault));
        let found =
            (seed..seed + 2_000).find(|&seed| broken_promise(&History::generate(seed)) == Some(promise));
        plant(None);
        println!("{fault:?} is found by {found:?}");
        assert!(found.is_some(), "{fault:?} is not found");
    }
}
