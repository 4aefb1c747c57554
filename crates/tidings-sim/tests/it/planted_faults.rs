//! Proves that the invariant checker works, by mutation testing.
//!
//! For each promise in PROTOCOL.md, a fault that violates it is planted in the core, and a randomly generated
//! scenario must expose that fault within 1,500 seeds. Test names start with the promise's number.

use tidings_core::internal::{PlantedFault, plant};
use tidings_sim::internal::{Promise, generate_scenario};
use tidings_sim::scenario::Scenario;
use tidings_sim::{DiskAfterCrash, Simulation};

use crate::{MINUTE, config, durable_config};

/// The number of random seeds to try before a planted fault (a deliberate bug) counts as undetected.
const MAX_SEEDS_PER_FAULT: u64 = 1_500;

/// A guard that enables a planted fault (a deliberate bug for mutation testing) on the current thread, until
/// the guard is dropped.
struct PlantedFaultGuard;

impl PlantedFaultGuard {
    fn new(fault: PlantedFault) -> Self {
        plant(Some(fault));
        Self
    }
}

impl Drop for PlantedFaultGuard {
    fn drop(&mut self) {
        plant(None);
    }
}

/// Asserts that `test` fails once `fault` is planted.
#[track_caller]
pub(crate) fn assert_fails_with(fault: PlantedFault, test: fn()) {
    let _guard = PlantedFaultGuard::new(fault);
    assert!(std::panic::catch_unwind(test).is_err(), "{fault:?} is not found");
}

/// Enables the deliberate bug `fault`, and asserts that it makes the scenario of some random seed violate the
/// invariant `promise` before any other invariant.
///
/// `known_seed` has exposed the fault before, so it is tried first. The other seeds are a fallback for when a
/// protocol change has altered that run.
fn assert_fault_is_detected(fault: PlantedFault, promise: Promise, known_seed: u64) {
    let guard = PlantedFaultGuard::new(fault);
    let mut other_violations = Vec::new();
    // Only the highest seeds have shared keys.
    let first_seed = if known_seed < 9_000_000 { 0 } else { known_seed + 1 };
    for seed in std::iter::once(known_seed).chain(first_seed..first_seed + MAX_SEEDS_PER_FAULT) {
        // Some faults show only when a budget is exhausted.
        let scenario = Scenario { rumor_datagrams: 32, topic_datagrams: 32, ..generate_scenario(seed) };
        match scenario.run_unmeasured().violation {
            Some(violation) if violation.promise == promise => {
                eprintln!("{fault:?}: {promise} by seed {seed}: {}", violation.description);
                return;
            }
            Some(violation) => {
                other_violations
                    .push(format!("{} by seed {seed}: {}", violation.promise, violation.description));
            }
            None => {}
        }
    }
    drop(guard);
    panic!("{fault:?} is not found as {promise}; instead: {other_violations:#?}");
}

macro_rules! fault_detection_tests {
    ($($name:ident: $fault:ident violates $promise:ident with seed $known_seed:literal;)*) => {$(
        #[test]
        fn $name() {
            assert_fault_is_detected(PlantedFault::$fault, Promise::$promise, $known_seed);
        }
    )*};
}

fault_detection_tests! {
    s1_detects_relay_that_rewrites_versions: RelayRewritesVersions violates S1 with seed 0;
    s2_detects_node_that_applies_stale_delta: AppliesStaleDelta violates S2 with seed 0;
    s3_detects_node_that_reuses_version: ReusesVersion violates S3 with seed 1;
    s4_detects_node_that_omits_tombstones: OmitsTombstones violates S4 with seed 2;
    s4_detects_node_that_omits_ttl: OmitsTtl violates S4 with seed 1;
    s4_detects_node_that_keeps_ephemeral_keys_after_leave: KeepsEphemeralKeysAfterLeave violates S4 with seed 8;
    s5_detects_node_that_revives_departed_node: RevivesDepartedNode violates S5 with seed 3;
    s5_detects_node_that_revives_forgotten_node: RevivesForgottenNode violates S5 with seed 125;
    s5_detects_node_that_backdates_death_certificate: BackdatesDeathCertificate violates S5 with seed 4;
    s6_detects_node_that_applies_delta_to_own_state: AppliesDeltaToOwnState violates S6 with seed 1;
    s6_detects_node_that_bumps_heartbeat_twice: BumpsHeartbeatTwice violates S6 with seed 0;
    s6_detects_node_that_decreases_heartbeat: DecreasesHeartbeat violates S6 with seed 0;
    s6_detects_node_that_bumps_generation_without_claim: BumpsGenerationWithoutClaim violates S6 with seed 0;
    s6_detects_node_that_ignores_request_watermark: IgnoresRequestWatermark violates S6 with seed 5;
    s6_detects_node_that_writes_outcome_before_change: WritesOutcomeBeforeChange violates S6 with seed 5;
    s7_detects_incarnation_that_begins_without_reset: BeginsWithoutReset violates S7 with seed 7;
    s7_detects_node_that_applies_delta_across_gap: AppliesDeltaAcrossGap violates S7 with seed 0;
    s7_detects_node_that_halves_ttl: HalvesTtl violates S7 with seed 0;
    s8_detects_node_that_accepts_foreign_cluster: AcceptsForeignCluster violates S8 with seed 19;
    s9_detects_node_that_reuses_generation: ReusesGeneration violates S9 with seed 2;
    s9_detects_node_that_persists_ephemeral_keys: PersistsEphemeralKeys violates S9 with seed 68;
    s10_detects_node_that_panics_on_unsolicited_ack: PanicsOnUnsolicitedAck violates S10 with seed 0;
    s11_detects_node_that_omits_reset_events: OmitsResetEvents violates S11 with seed 3;
    s11_detects_node_that_omits_unreachable_event: OmitsUnreachableEvent violates S11 with seed 1;
    s11_detects_node_that_omits_restart_event: OmitsRestartEvent violates S11 with seed 2;
    s11_detects_node_that_duplicates_reset_events: DuplicatesResetEvents violates S11 with seed 1;
    s11_detects_node_that_reports_wrong_outcome_version: ReportsWrongOutcomeVersion violates S11 with seed 5;
    s12_detects_node_that_reuses_topic_slot_early: ReusesTopicSlotEarly violates S12 with seed 1;
    s12_detects_node_that_omits_topic_gap: OmitsTopicGap violates S12 with seed 1;
    s12_detects_node_that_reuses_sequence_numbers: ReusesSequenceNumbers violates S12 with seed 16;
    s13_detects_announcement_waiting_for_disk: AnnouncementWaitsForDisk violates S13 with seed 76;
    s14_detects_node_that_yields_name_to_replaced_process: YieldsNameToReplacedProcess violates S14 with seed 263;
    l1_detects_node_that_never_relays_some_owners: NeverRelaysSomeOwners violates L1 with seed 22;
    l1_detects_node_that_relies_on_stale_sketch: ReliesOnStaleSketch violates L1 with seed 672;
    l2_detects_node_that_stops_contacting_seeds: StopsContactingSeeds violates L2 with seed 16;
    l3_detects_node_that_never_revives_unreachable_node: NeverRevivesUnreachableNode violates L3 with seed 1;
    l4_detects_node_that_starves_small_deltas: StarvesSmallDeltas violates L4 with seed 9;
    l5_detects_node_that_keeps_refuted_evidence: KeepsRefutedEvidence violates L5 with seed 1;
    l5_detects_probe_timeout_that_ignores_rtt: ProbeTimeoutIgnoresRtt violates L5 with seed 145;
    l6_detects_self_sustaining_overload: IgnoresLocalHealth violates L6 with seed 335;
    f1_detects_node_that_never_convicts_some_nodes: NeverConvictsSomeNodes violates F1 with seed 5;
    f2_detects_node_that_convicts_after_one_failed_probe: ConvictsAfterOneFailedProbe violates F2 with seed 7;
    f2_detects_node_that_forgets_live_node: ForgetsLiveNode violates F2 with seed 113;
    f2_detects_node_that_convicts_on_single_report: ConvictsOnSingleReport violates F2 with seed 27;
    f2_detects_node_that_skips_port_check: SkipsPortCheck violates F2 with seed 0;
    f3_detects_node_that_ignores_local_pause: IgnoresLocalPause violates F3 with seed 19;
    f4_detects_node_that_skips_flap_damping: SkipsFlapDamping violates F4 with seed 20;
    f5_detects_node_that_counts_known_heartbeat_as_contact: CountsKnownHeartbeatAsContact violates F5 with seed 26;
    f5_detects_node_that_revives_on_old_heartbeat: RevivesOnOldHeartbeat violates F5 with seed 39;
    f5_detects_node_that_ignores_introduced_verdicts: IgnoresIntroducedVerdicts violates F5 with seed 198;
    f6_detects_node_that_skips_leave_confirmation: SkipsLeaveConfirmation violates F6 with seed 3;
    b1_detects_node_that_duplicates_recent_changes: DuplicatesRecentChanges violates B1 with seed 0;
    b1_detects_node_that_ignores_byte_limit: IgnoresByteLimit violates B1 with seed 69;
    b2_detects_node_that_overfills_datagrams: OverfillsDatagrams violates B2 with seed 0;
    b3_detects_node_that_skips_probe_backoff: SkipsProbeBackoff violates B3 with seed 25;
    b3_detects_node_that_ignores_rumor_budget: IgnoresRumorBudget violates B3 with seed 25;
    b3_detects_topics_sharing_rumor_budget: TopicsShareRumorBudget violates B3 with seed 2;
    b5_detects_node_that_leaks_exchanges: LeaksExchanges violates B5 with seed 0;
}

fault_detection_tests! {
    l1_detects_store_without_periodic_digests: OmitsPeriodicDigest violates L1 with seed 9_900_003;
    s2_detects_compaction_that_loses_the_stamp: CompactionLosesStamp violates S2 with seed 9_900_009;
    s7_detects_pull_that_ends_early: PullEndsEarly violates S7 with seed 9_900_055;
    s9_detects_receipt_before_the_save: ReceiptBeforeSave violates S9 with seed 9_900_003;
    s15_detects_draft_that_differs_from_its_source: ResumesAnyDraft violates S15 with seed 10_000_017;
    s16_detects_late_write_without_a_gap: OmitsGapForLateWrite violates S16 with seed 10_000_113;
    s9_detects_receipt_without_a_pull: ReceiptWithoutPull violates S9 with seed 9_900_000;
}

/// A key is set and deleted while a node is down, and the offers expire before that node returns.
#[test]
fn l1_detects_digest_without_tombstones() {
    let scenario_toml = "name = 'store'\nnodes = 3\ndisk = true\nchaos = '130s'\n\
        step = [{at = '20s', do = 'crash', node = 2}, {at = '120s', do = 'restart', node = 2, disk = 'kept'}]\n\
        shared = [{at = '10s', node = 0, key = 'a', bytes = 1}, {at = '25s', node = 0, key = 'b', bytes = 1}, \
        {at = '26s', node = 0, key = 'b'}]";
    let scenario = Scenario::parse(scenario_toml).expect("a scenario");
    let violated_promise = || scenario.run_unmeasured().violation.map(|violation| violation.promise);
    assert_eq!(violated_promise(), None);
    let _guard = PlantedFaultGuard::new(PlantedFault::DigestOmitsTombstones);
    assert_eq!(violated_promise(), Some(Promise::L1));
}

/// Three holders return together, each with a different number of keys.
#[test]
fn s7_detects_readiness_without_what_another_holder_saved() {
    let violated_promise = |seed| {
        let mut sim = Simulation::new(seed);
        sim.enable_checker();
        let relay = sim.start("relay", config(), &[]);
        sim.enable_shared_keys();
        let holders = ["a", "b", "c"].map(|name| sim.start(name, durable_config(), &[relay]));
        sim.run(MINUTE);
        for (name, holder) in ["a", "b", "c"].into_iter().zip(holders) {
            sim.write_shared(holder, name, Some(b"1")).unwrap();
            sim.run(2 * MINUTE);
            sim.crash(holder);
        }
        for holder in holders {
            sim.restart(holder, DiskAfterCrash::Kept);
        }
        sim.run(MINUTE);
        sim.first_violation().map(|violation| violation.promise)
    };
    for fault in [PlantedFault::ReadyFromAnySource, PlantedFault::ReadyWithoutWaiting] {
        let seed = (0..20).find(|&seed| {
            let _guard = PlantedFaultGuard::new(fault);
            violated_promise(seed) == Some(Promise::S7)
        });
        assert_eq!(violated_promise(seed.expect("the fault is found")), None);
    }
}

#[test]
fn s7_detects_node_that_ignores_absent_holders() {
    let violation_with = |fault| {
        let _guard = PlantedFaultGuard::new(PlantedFault::IgnoresAbsentHolders);
        plant(fault);
        let mut sim = Simulation::new(1);
        sim.enable_checker();
        let relay = sim.start("relay", config(), &[]);
        sim.enable_shared_keys();
        let holder = sim.start("holder", config(), &[relay]);
        sim.run(MINUTE);
        sim.write_shared(holder, "color", Some(b"red")).unwrap();
        sim.run(2 * MINUTE);
        sim.crash(holder);
        sim.run(MINUTE);
        sim.start("new", config(), &[relay]);
        sim.run(MINUTE);
        sim.first_violation().map(|violation| violation.promise)
    };
    assert_eq!(
        [Some(PlantedFault::IgnoresAbsentHolders), None].map(violation_with),
        [Some(Promise::S7), None]
    );
}

/// Asserts that some random scenario with uneven links is clean, but misses the deadline that `symptom` describes
/// once `fault` is planted.
fn assert_fault_misses_deadline(fault: PlantedFault, symptom: &str, known_seed: u64) {
    let scenarios = std::iter::once(known_seed).chain(0..MAX_SEEDS_PER_FAULT).map(generate_scenario);
    let scenario = scenarios.filter(|scenario| !scenario.links.is_empty()).find(|scenario| {
        let _guard = PlantedFaultGuard::new(fault);
        let violation = scenario.run_unmeasured().violation;
        violation.is_some_and(|violation| {
            violation.promise == Promise::L1 && violation.description.contains(symptom)
        })
    });
    assert_eq!(scenario.expect("the fault is found").run_unmeasured().violation, None);
}

#[test]
fn l1_detects_join_that_stays_with_a_slow_seed() {
    assert_fault_misses_deadline(PlantedFault::NeverChallengesSlowFetch, "has not joined", 6_800_013);
}

#[test]
fn l1_detects_withdrawal_that_waits_behind_a_backlog() {
    assert_fault_misses_deadline(PlantedFault::HealthWaitsBehindBacklog, "lookups still return", 6_800_020);
}

/// Asserts that some random scenario with stalls is clean, but that a failure is detected too late once `fault` is
/// planted.
fn assert_fault_delays_detection(fault: PlantedFault, known_seed: u64) {
    let scenarios = std::iter::once(known_seed).chain(0..MAX_SEEDS_PER_FAULT).map(generate_scenario);
    let scenario = scenarios.filter(|scenario| scenario.name.starts_with("stress")).find(|scenario| {
        let _guard = PlantedFaultGuard::new(fault);
        scenario.run_unmeasured().violation.is_some_and(|violation| violation.promise == Promise::F1)
    });
    assert_eq!(scenario.expect("the fault is found").run_unmeasured().violation, None);
}

#[test]
fn f1_detects_node_that_stops_probing_under_a_cpu_quota() {
    assert_fault_delays_detection(PlantedFault::ThrottlesOnLateTimers, 111);
}

#[test]
fn f1_detects_node_whose_stalls_block_every_verdict() {
    assert_fault_delays_detection(PlantedFault::SuspendsVerdictsAfterEveryStall, 36);
}

/// A second node is lost just after the first. If it was heard in between, it counts as a witness of the first
/// failure, but never reports.
#[test]
fn f1_detects_node_that_waits_for_crashed_witnesses() {
    let mut scenarios = (0..200).map(|seed| {
        let lose = |node, at| {
            format!("[[step]]\nat = \"{at}\"\ndo = \"lose-machine\"\nnode = {node}\nstays = true\n")
        };
        let settings = format!("name = \"witness\"\nseed = {seed}\nnodes = 4\nchaos = \"15s\"\n");
        Scenario::parse(&(settings + &lose(2, "10s") + &lose(3, "10500ms"))).expect("a scenario")
    });
    let violates_f1 = |scenario: &Scenario| {
        let _guard = PlantedFaultGuard::new(PlantedFault::WaitsForCrashedWitnesses);
        scenario.run_unmeasured().violation.is_some_and(|violation| violation.promise == Promise::F1)
    };
    let scenario = scenarios.find(violates_f1).expect("the fault is found");
    assert_eq!(scenario.run_unmeasured().violation, None);
}

/// Five of a hundred nodes receive nothing for twenty seconds out of every forty, so all their probes fail.
/// The invariant checker must notice if other nodes trust those failed probes.
#[test]
fn f2_detects_false_positives_caused_by_inbound_loss() {
    let (cut_off, healthy): (Vec<_>, Vec<_>) = (0..100).partition(|node| *node < 5);
    let links = format!("do = \"one-way\"\nfrom = {healthy:?}\nto = {cut_off:?}\n");
    let scenario_toml = format!(
        "name = \"deaf\"\nnodes = 100\nchaos = \"60s\"\n[[step]]\nat = \"10s\"\nfor = \"20s\"\nevery = \"40s\"\n{links}"
    );
    let scenario = Scenario::parse(&scenario_toml).expect("a scenario");
    let violated_promise = || scenario.run_unmeasured().violation.map(|violation| violation.promise);
    assert_eq!(violated_promise(), None);
    let _guard = PlantedFaultGuard::new(PlantedFault::TrustsIsolatedReporters);
    assert_eq!(violated_promise(), Some(Promise::F2));
}

/// The invariant checker must notice if a node knows more nodes than `max_nodes` (promise B1). The scenario
/// has more nodes than that limit, so its cluster also fails to merge (promise L2).
#[test]
fn b1_detects_exceeding_the_node_limit() {
    let scenario =
        Scenario::parse("name = \"few\"\nnodes = 6\nchaos = \"5s\"\nmax-nodes = 4\n").expect("a scenario");
    let violated_promise =
        |scenario: &Scenario| scenario.run_unmeasured().violation.map(|violation| violation.promise);
    assert_eq!(violated_promise(&scenario), Some(Promise::L2));
    let _guard = PlantedFaultGuard::new(PlantedFault::IgnoresNodeLimit);
    assert_eq!(violated_promise(&scenario), Some(Promise::B1));
}
