//! The checker bites: for each promise there is a fault that breaks it, and the swarm finds it within fifteen hundred seeds.

use tidings_core::{PlantedFault, plant};
use tidings_sim::checker::Promise;
use tidings_sim::scenario::{Scenario, run};
use tidings_sim::swarm::generate_scenario;

/// How many seeds may be needed.
const SEEDS: u64 = 1_500;

/// Puts a fault into all that this thread runs, until it is dropped.
struct Planted;

impl Planted {
    fn new(flaw: PlantedFault) -> Self {
        plant(Some(flaw));
        Self
    }
}

impl Drop for Planted {
    fn drop(&mut self) {
        plant(None);
    }
}

/// The first promise that a seed finds broken is `promise`, for some seed. That was `known` when this was written, so it comes
/// first; where the protocol has changed since, others take their turn.
fn is_found(flaw: PlantedFault, promise: Promise, known: u64) {
    let planted = Planted::new(flaw);
    let mut others = Vec::new();
    for seed in std::iter::once(known).chain(0..SEEDS) {
        match run(&generate_scenario(seed)).broken {
            Some(broken) if broken.promise == promise => {
                eprintln!("{flaw:?}: {promise} by seed {seed}: {}", broken.what);
                return;
            }
            Some(broken) => others.push(format!("{} by seed {seed}: {}", broken.promise, broken.what)),
            None => {}
        }
    }
    drop(planted);
    panic!("{flaw:?} is not found as {promise}; instead: {others:#?}");
}

macro_rules! each_is_found {
    ($($name:ident: $flaw:ident is $promise:ident by $known:literal;)*) => {$(
        #[test]
        fn $name() {
            is_found(PlantedFault::$flaw, Promise::$promise, $known);
        }
    )*};
}

each_is_found! {
    s1_no_invention: RelayRewritesVersions is S1 by 0;
    s2_growth: AppliesStaleDelta is S2 by 0;
    s3_one_meaning: ReusesVersion is S3 by 1;
    s4_no_deleted_key_returns: OmitsTombstones is S4 by 2;
    s4_no_life_goes_on_after_its_end: OmitsTtl is S4 by 3;
    s4_no_life_goes_on_after_its_owner_departed: KeepsEphemeralKeysAfterLeave is S4 by 8;
    s5_no_departed_node_returns: RevivesDepartedNode is S5 by 3;
    s5_no_forgotten_node_returns: RevivesForgottenNode is S5 by 125;
    s5_a_certificate_covers_what_was_known: BackdatesDeathCertificate is S5 by 3;
    s6_self_authority: AppliesDeltaToOwnState is S6 by 1;
    s6_a_heart_beats_once_in_a_round: BumpsHeartbeatTwice is S6 by 0;
    s6_no_heart_beats_back: DecreasesHeartbeat is S6 by 0;
    s6_a_life_begins_for_a_claim: BumpsGenerationWithoutClaim is S6 by 0;
    s6_no_request_is_granted_twice: IgnoresRequestWatermark is S6 by 173;
    s6_a_change_and_its_outcome_are_one_write: WritesOutcomeBeforeChange is S6 by 5;
    s7_the_promise_of_a_replica: AppliesDeltaAcrossGap is S7 by 0;
    s7_no_life_ends_too_soon: HalvesTtl is S7 by 0;
    s8_clusters_keep_apart: AcceptsForeignCluster is S8 by 14;
    s9_a_durable_generation: ReusesGeneration is S9 by 2;
    s9_what_is_ephemeral_is_not_saved: PersistsEphemeralKeys is S9 by 68;
    s10_totality: PanicsOnUnsolicitedAck is S10 by 0;
    s11_true_events: OmitsResetEvents is S11 by 3;
    s11_true_standings: OmitsUnreachableEvent is S11 by 1;
    s11_true_lives: OmitsRestartEvent is S11 by 2;
    s11_nothing_is_told_twice: DuplicatesResetEvents is S11 by 1;
    s11_true_answers: ReportsWrongOutcomeVersion is S11 by 5;
    s12_no_young_message_is_overwritten: ReusesTopicSlotEarly is S12 by 1;
    s12_gaps_are_told: OmitsTopicGap is S12 by 7;
    s12_numbers_rise_from_life_to_life: ReusesSequenceNumbers is S12 by 16;
    s13_the_present_is_told: AnnouncementWaitsForDisk is S13 by 76;
    s14_replacements_stay: YieldsNameToReplacedProcess is S14 by 28;
    l1_convergence: NeverRelaysSomeOwners is L1 by 88;
    l1_sketches: ReliesOnStaleSketch is L1 by 93;
    l2_islands_merge: StopsContactingSeeds is L2 by 4;
    l3_refutation: NeverRevivesUnreachableNode is L3 by 1;
    l4_no_starvation: StarvesSmallDeltas is L4 by 1;
    l5_no_garbage: KeepsRefutedEvidence is L5 by 1;
    l5_long_links: ProbeTimeoutIgnoresRtt is L5 by 145;
    f1_completeness: NeverConvictsSomeNodes is F1 by 5;
    f1_dead_witnesses_are_not_waited_for: WaitsForCrashedWitnesses is F1 by 44;
    f2_accuracy: ConvictsAfterOneFailedProbe is F2 by 7;
    f2_nobody_is_forgotten_who_is_believed_to_run: ForgetsLiveNode is F2 by 61;
    f2_a_lone_accuser: ConvictsOnSingleReport is F2 by 27;
    f3_a_local_pause: IgnoresLocalPause is F3 by 19;
    f4_no_flapping: SkipsFlapDamping is F4 by 20;
    f5_evidence: CountsKnownHeartbeatAsContact is F5 by 26;
    f5_nobody_is_back_from_the_dead: RevivesOnOldHeartbeat is F5 by 92;
    f5_newcomers_take_over_verdicts: IgnoresIntroducedVerdicts is F5 by 238;
    f6_departures: SkipsLeaveConfirmation is F6 by 3;
    b1_memory: DuplicatesRecentChanges is B1 by 0;
    b1_bytes: IgnoresByteLimit is B1 by 22;
    b2_size: OverfillsDatagrams is B2 by 0;
    b3_rate: SkipsProbeBackoff is B3 by 14;
    b3_rumors: IgnoresRumorBudget is B3 by 25;
    b3_topics_have_a_budget_of_their_own: TopicsShareRumorBudget is B3 by 2;
    b5_queues: LeaksExchanges is B5 by 0;
}

/// Five of a hundred are sent nothing for twenty seconds out of every forty: what they say of the others must not count.
#[test]
fn f2_those_who_hear_nobody() {
    let (few, many): (Vec<_>, Vec<_>) = (0..100).partition(|node| *node < 5);
    let links = format!("do = \"one-way\"\nfrom = {many:?}\nto = {few:?}\n");
    let cuts = format!(
        "name = \"deaf\"\nnodes = 100\nchaos = \"60s\"\n[[step]]\nat = \"10s\"\nfor = \"20s\"\nevery = \"40s\"\n{links}"
    );
    let cuts = Scenario::parse(&cuts).expect("a scenario");
    let broken = || run(&cuts).broken.map(|broken| broken.promise);
    assert_eq!(broken(), None);
    let _planted = Planted::new(PlantedFault::TrustsIsolatedReporters);
    assert_eq!(broken(), Some(Promise::F2));
}

/// Three hundred nodes on one host, of which they have 1.5 % for twenty seconds, and then all again.
#[test]
fn l6_overload_ends() {
    let overload = "name = \"overload\"\nnodes = 300\nchaos = \"40s\"\n\
                    [[step]]\nat = \"10s\"\nfor = \"20s\"\ndo = \"overload\"\nleft = 0.015\n";
    let overload = Scenario::parse(overload).expect("a scenario");
    let broken = || run(&overload).broken.map(|broken| broken.promise);
    assert_eq!(broken(), None);
    let _planted = Planted::new(PlantedFault::IgnoresLocalHealth);
    assert_eq!(broken(), Some(Promise::L6));
}

/// Where there are more nodes than a node remembers: not all know each other, but nobody remembers more than it may.
#[test]
fn b1_nodes() {
    let few =
        Scenario::parse("name = \"few\"\nnodes = 6\nchaos = \"5s\"\nmax-nodes = 4\n").expect("a scenario");
    let broken = |few: &Scenario| run(few).broken.map(|broken| broken.promise);
    assert_eq!(broken(&few), Some(Promise::L2));
    let _planted = Planted::new(PlantedFault::IgnoresNodeLimit);
    assert_eq!(broken(&few), Some(Promise::B1));
}
