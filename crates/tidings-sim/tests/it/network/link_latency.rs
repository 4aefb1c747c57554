//! Links with a latency of their own, with which a scenario describes regions.

use tidings_sim::scenario::{Scenario, ScenarioError};

fn pair(links: &str, steps: &str) -> Result<Scenario, ScenarioError> {
    Scenario::parse(&format!(
        "name = 'x'\nnodes = 2\nchaos = '40s'\nlatency = ['1ms', '1ms']\nlink = [{links}]\nstep = [{steps}]"
    ))
}

fn write_millis(scenario: &Scenario) -> Vec<u128> {
    let (outcome, measurements) = scenario.run();
    assert_eq!(outcome.violation, None);
    measurements.writes.iter().map(|write| write.took.unwrap().as_millis()).collect()
}

#[test]
fn the_latest_latency_applies_in_its_direction_while_it_lasts() {
    let scenario = pair(
        "{ from = [0], latency = ['50ms', '50ms'] }, { at = '15s', for = '10s', to = [1], latency = ['80ms', '80ms'] }",
        "{ at = '5s', do = 'set', node = 1, key = 'k' }, { at = '10s', every = '10s', do = 'set', node = 0, key = 'k' }",
    )
    .unwrap();
    assert_eq!(write_millis(&scenario), [1, 50, 80, 50]);
    assert_eq!(Scenario::parse(&scenario.to_toml()), Ok(scenario));
}

#[test]
fn a_reversed_range_is_rejected() {
    let error = pair("{ latency = ['2ms', '1ms'] }", "").unwrap_err().to_string();
    assert!(error.contains("`link.latency` is 1ms"), "{error}");
}

/// TCP's slow start needs one more round trip for twice the data.
#[test]
fn a_distant_stream_speeds_up() {
    let [small, large] = [16, 64].map(|count| {
        let steps: String = (0..count)
            .map(|key| format!("{{ at = '10s', do = 'set', node = 0, key = 'k{key}', bytes = 62500 }},"))
            .collect();
        write_millis(&pair("{ latency = ['50ms', '50ms'] }", &steps).unwrap())[count - 1]
    });
    assert!((100..500).contains(&(large - small)), "1 MB took {small} ms, and 4 MB took {large} ms");
}
