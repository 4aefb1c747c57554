//! Validation of scenario files: each kind of mistake is rejected with an error that explains it.

use tidings_sim::internal::generate_scenario;
use tidings_sim::scenario::Scenario;

fn scenario_with_extra_toml(extra_toml: &str) -> String {
    format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{extra_toml}\n")
}

fn scenario_with_step(step_toml: &str) -> String {
    scenario_with_extra_toml(&format!("[[step]]\nat = \"1s\"\n{step_toml}"))
}

fn assert_rejected(cases: &[(String, &str)]) {
    for (toml, reason) in cases {
        let error = Scenario::parse(toml).expect_err(toml).to_string();
        assert!(error.contains(reason), "{error}, not {reason}");
    }
}

#[test]
fn invalid_setting_is_rejected_with_a_reason() {
    assert_rejected(&[
        (scenario_with_extra_toml("fanuot = 2"), "unknown field `fanuot`"),
        (scenario_with_extra_toml("seeds = 4"), "`seeds` is 4: it must be from 1 to the number of nodes"),
        (
            scenario_with_extra_toml("mode = \"shove\""),
            "invalid mode `shove`: expected push-pull, push or pull",
        ),
        (
            scenario_with_extra_toml("interval = \"1\""),
            "invalid duration `1`: expected a number with a unit, such as 500ms, 1s or 2m",
        ),
        (scenario_with_extra_toml("fanout = 99"), "the gossip fanout is 99, but must be between 1 and 32"),
    ]);
}

#[test]
fn invalid_step_is_rejected_with_a_reason() {
    assert_rejected(&[
        (scenario_with_step("do = \"crush\"\nnode = 1"), "unknown variant `crush`"),
        (scenario_with_step("do = \"crash\"\nnode = 1\nstay = true"), "unknown field `stay`"),
        (scenario_with_step("do = \"crash\""), "missing field `node`"),
        (
            scenario_with_extra_toml("[[step]]\nat = \"20s\"\ndo = \"crash\"\nnode = 1"),
            "step 1 (at 20s): `at` is 20s: only writes are allowed after the fault phase",
        ),
        (
            scenario_with_extra_toml("[[step]]\nat = \"10s\"\ndo = \"delete\"\nnode = 1\nkey = \"k\""),
            "step 1 (at 10s): `at` is 10s: the fault phase (`chaos`) and the load phase",
        ),
        (
            scenario_with_step("do = \"loss\"\nshare = 1.5"),
            "step 1 (at 1s): `share` is 1.5: it must be a fraction from 0 to 1",
        ),
        (
            scenario_with_step("do = \"loss\"\nshare = nan"),
            "`share` is NaN: it must be a fraction from 0 to 1",
        ),
        (
            scenario_with_step("do = \"bursts\"\nbegins = 0.1\nends = -1.0\nloss = 1.0"),
            "`ends` is -1: it must be a fraction",
        ),
        (
            scenario_with_step("do = \"hold\"\nshare = 0.1\nmost = \"25h\""),
            "`most` is 1day 1h: it must be at most one day",
        ),
        (
            scenario_with_step("for = \"2days\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "`for` is 2days: it must be at most one day",
        ),
        (
            scenario_with_step("for = \"2s\"\ndo = \"crash\"\nnode = 1"),
            "`for` is 2s: this action is instantaneous",
        ),
        (
            scenario_with_step("every = \"1s\"\nfor = \"2s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "`every` is 1s: it must be at least as long as `for` (2s)",
        ),
        (scenario_with_step("every = \"0s\"\ndo = \"join\""), "`every` is 0s: it must be at least 1ms"),
        (
            scenario_with_step("every = \"1s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "`every` is 1s: a repeated fault also needs `for`",
        ),
        (
            scenario_with_step("do = \"loss-at\"\nnodes = [1]\nshare = 2"),
            "`share` is 2: it must be a fraction from 0 to 1",
        ),
        (
            scenario_with_step("do = \"loss-at\"\nnodes = [9]\nshare = 0.5"),
            "`node` is 9: the scenario has only 3 nodes",
        ),
        (scenario_with_step("do = \"crash\"\nnode = 3"), "`node` is 3: the scenario has only 3 nodes"),
        (
            scenario_with_step("do = \"split\"\nsides = [[0], [1, 7]]"),
            "`node` is 7: the scenario has only 3 nodes",
        ),
        (scenario_with_step("do = \"clock\"\nnode = 1\nby = 9000000000000"), "must be at most 100 years"),
        (
            scenario_with_step("do = \"set\"\nnode = 1\nkey = \"k\"\nbytes = 9000000000000"),
            "`bytes` is 9000000000000: it must be",
        ),
        (
            scenario_with_step("do = \"set\"\nnode = 1\nkey = \"k\"\nvalue = \"v\"\nbytes = 3"),
            "cannot have both `value` and `bytes`",
        ),
    ]);
}

#[test]
fn step_with_invalid_key_or_topic_is_rejected_with_a_reason() {
    assert_rejected(&[
        (scenario_with_step("do = \"set\"\nnode = 1\nkey = \"\""), "`key` is \"\": "),
        (scenario_with_step("do = \"set\"\nnode = 1\nkey = \"tidings/x\""), "reserved for the protocol"),
        (
            scenario_with_step("do = \"publish\"\nnode = 1\ntopic = \"\""),
            "`topic` is \"\": the topic name is empty",
        ),
        (
            scenario_with_step("do = \"move-subscribers\"\nnode = 1\nto = 3"),
            "`node` is 3: the scenario has only 3 nodes",
        ),
        (
            scenario_with_step("do = \"set-many\"\nnode = 1\nkeys = []"),
            "`keys` is empty: the list must contain at least one key",
        ),
        (
            scenario_with_step("do = \"set-many\"\nnode = 1\nkeys = [\"a\", \"a\"]"),
            "`key` is a: this key is listed twice",
        ),
    ]);
}

#[test]
fn invalid_budget_link_limit_or_legacy_node_is_rejected_with_a_reason() {
    for (toml, reason) in [
        ("rumor-datagrams = 0", "`rumor-datagrams` is 0: it must be from 1 to 100000"),
        ("topic-datagrams = 100001", "`topic-datagrams` is 100001"),
        ("legacy-nodes = [3]", "`legacy-nodes` is 3: the scenario has only 3 nodes"),
        ("[[link]]\nfrom = [3]\nlargest = 900", "`link.from` is 3"),
        ("[[link]]\nto = [4]\nlargest = 900", "`link.to` is 4"),
        ("[[link]]\nat = \"10s\"\nlargest = 900", "`link.at` is 10s"),
        ("[[link]]\nfor = \"2days\"\nlargest = 900", "at most one day"),
        ("[[link]]\nto = [1]", "needs `latency`, `bandwidth` or `largest`"),
        ("[[link]]\nbandwidth = 0", "nonzero"),
        ("[[link]]\nbytes = 1", "unknown field `bytes`"),
    ] {
        let error = Scenario::parse(&scenario_with_extra_toml(toml)).expect_err(toml).to_string();
        assert!(error.contains(reason), "{error}, not {reason}");
    }
}

#[test]
fn saved_scenario_file_keeps_its_links_and_legacy_nodes() {
    let has_both = |scenario: &Scenario| !scenario.links.is_empty() && !scenario.legacy_nodes.is_empty();
    for scenario in (0..).map(generate_scenario).filter(has_both).take(5) {
        assert_eq!(Scenario::parse(&scenario.to_toml()).as_ref(), Ok(&scenario));
        let mut smaller = Scenario { nodes: 1, seeds: 1, seed_rule: false, steps: Vec::new(), ..scenario };
        smaller.drop_invalid_parts();
        assert_eq!(Scenario::parse(&smaller.to_toml()), Ok(smaller));
    }
}

#[test]
fn a_new_scenario_has_the_defaults_of_a_file() {
    let built = Scenario::new("x".to_owned(), 3, 10 * crate::SECOND);
    assert_eq!(Scenario::parse(&scenario_with_extra_toml("")), Ok(built));
}
