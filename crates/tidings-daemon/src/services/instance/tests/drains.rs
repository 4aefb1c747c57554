//! The rules that end a drain.

use tidings_services::internal::AgentFields as _;

use super::*;
use crate::services::ttl_heartbeat::SUSPENDED_CHECK_OUTPUT;

#[test]
fn drain_probes_at_once_and_then_five_times_as_often() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.drain();
        assert_eq!(web.probe_task().expect("a probe").due, web.now.instant, "{api:?}");
        web.succeed();
        assert_eq!(web.probe_task().expect("a probe").due, web.now.instant + seconds(1), "{api:?}");
        assert_eq!(web.shown(), Drained, "{api:?}");
    }
}

#[test]
fn one_refused_connection_shows_a_restart_but_one_timeout_does_not() {
    for api in BOTH_APIS {
        for (failure, expected) in [(refused(), Live), (timed_out(), Drained), (could_not_run(), Drained)] {
            let mut web = Fixture::live(api, Http("/"));
            web.drain();
            web.probe(failure);
            assert_eq!(web.shown(), Drained, "{api:?}");
            web.restart_agent();
            web.succeed();
            assert_eq!(web.shown(), expected, "{api:?}");
        }
    }
}

#[test]
fn drained_instance_returns_after_it_has_failed_and_passed() {
    for api in BOTH_APIS {
        for check in [Http("/"), Ttl(60)] {
            for fails_before_the_drain in [false, true] {
                let mut web = Fixture::live(api, check);
                if fails_before_the_drain {
                    web.fail();
                }
                web.drain();
                web.fail();
                assert_ne!(web.shown(), Live, "{api:?} {check:?}");
                web.succeed();
                assert_eq!(web.shown(), Live, "{api:?} {check:?}");
            }
        }
    }
}

#[test]
fn heartbeats_that_the_agent_could_not_receive_do_not_end_a_drain() {
    for api in BOTH_APIS {
        for (downtime_secs, silence_secs, expected) in [
            (90, 0, Drained),
            (90, 59, Drained),
            (40, 30, Drained),
            (90, 61, Live),
            (40, 61, Live),
            (0, 61, Live),
        ] {
            let mut web = Fixture::live(api, Ttl(60));
            web.drain();
            web.now.unix_ms += downtime_secs * 1_000;
            web.restart_agent();
            web.advance(seconds(silence_secs));
            web.succeed();
            assert_eq!(web.shown(), expected, "{api:?}, down for {downtime_secs} s, then {silence_secs} s");
        }
    }
}

#[test]
fn drain_right_after_an_outage_of_the_agent_outlasts_a_heartbeat() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Ttl(60));
        web.now.unix_ms += 90_000;
        web.restart_agent();
        web.drain();
        web.succeed();
        assert_eq!(web.shown(), Drained, "{api:?}");
    }
}

#[test]
fn second_restart_of_the_agent_does_not_change_what_an_expiry_means() {
    for api in BOTH_APIS {
        for (silence_secs, expected) in [(0, Drained), (59, Drained), (61, Live)] {
            let mut web = Fixture::live(api, Ttl(60));
            web.now.unix_ms += 90_000;
            web.restart_agent();
            web.advance(seconds(silence_secs));
            web.restart_agent();
            web.drain();
            web.succeed();
            assert_eq!(web.shown(), expected, "{api:?} after {silence_secs} s");
        }
    }
}

#[test]
fn drain_after_a_full_disk_goes_by_the_last_published_expiry() {
    for api in BOTH_APIS {
        let live = Fixture::live(api, Ttl(60));
        let mut expired = live.clone();
        expired.advance(seconds(61));
        for (outdated, latest, expected) in [(&expired, &live, Drained), (&live, &expired, Live)] {
            let mut web = Fixture { saved: outdated.saved.clone(), ..latest.clone() };
            assert!(web.saved.follow_newer_key(Some(&web.published)));
            web.restart_agent();
            web.drain();
            web.succeed();
            assert_eq!(web.shown(), expected, "{api:?}");
        }
    }
}

#[test]
fn expiry_before_an_upgrade_still_counts_for_a_drain() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Ttl(60));
        web.advance(seconds(61));
        web.published.set_expired_ttls(None);
        web.restart_agent();
        web.drain();
        web.succeed();
        assert_eq!(web.shown(), Live, "{api:?}");
    }
}

#[test]
fn run_without_the_consul_api_does_not_count_as_a_failure_for_a_drain() {
    for (silence_secs, expected) in [(0, Drained), (61, Live)] {
        let mut web = Fixture::live(Api::Consul, Ttl(60));
        let CheckDefinitions::Consul(consul) = &mut web.saved.checks else { unreachable!() };
        consul.record_check_result("service:1", Status::Critical, SUSPENDED_CHECK_OUTPUT, web.now.unix_ms);
        web.restart_agent();
        web.drain();
        web.advance(seconds(silence_secs));
        web.succeed();
        assert_eq!(web.shown(), expected, "after {silence_secs} s");
    }
}

#[test]
fn expiry_before_a_restart_of_the_agent_still_counts_for_a_drain() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Ttl(60));
        web.fail();
        web.restart_agent();
        web.drain();
        web.succeed();
        assert_eq!(web.shown(), Live, "{api:?}");
    }
}

#[test]
fn failure_that_outlasts_a_restart_of_the_agent_does_not_end_a_drain() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.fail();
        let mut listening_process = DrainedProcessState::default();
        listening_process.was_failing = true;
        web.apply(|state, now| state.drain(listening_process, now));
        web.restart_agent();
        for expected in [Drained, Live] {
            web.fail();
            for _ in 0..3 {
                web.succeed();
            }
            assert_eq!(web.shown(), expected, "{api:?}");
        }
    }
}

#[test]
fn failure_after_an_outage_of_the_agent_ends_a_drain() {
    let definition = json!({"Name": "web", "ID": "1", "Port": 80, "Checks": [{"TTL": "2s"}, {"TTL": "60s"}]});
    let report = |web: &mut Fixture, status| {
        for id in ["service:1:1", "service:1:2"] {
            web.apply(|state, now| state.on_consul_heartbeat(id, status, "", now));
        }
    };
    for (status, silence_secs) in [(Status::Critical, 0), (Status::Passing, 3)] {
        let mut web = Fixture::new(Api::Consul, consul_instance(&definition));
        report(&mut web, Status::Passing);
        web.drain();
        web.now.unix_ms += 90_000;
        web.restart_agent();
        report(&mut web, status);
        web.advance(seconds(silence_secs));
        report(&mut web, Status::Passing);
        assert_eq!(web.shown(), Live, "{status:?}");
    }
}

#[test]
fn new_process_returns_to_service_only_once_it_was_probed() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.drain();
        let probe_of_old_process = web.probe_task().expect("a probe");
        web.see_new_process();
        web.finish(&probe_of_old_process, passed());
        assert_eq!(web.shown(), Drained, "{api:?}");
        web.succeed();
        assert_eq!(web.shown(), Live, "{api:?}");
    }
}

#[test]
fn second_drain_applies_to_the_new_process() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.drain();
        web.probe(refused());
        web.drain();
        web.succeed();
        assert_eq!(web.shown(), Drained, "{api:?}");
    }
}

#[test]
fn heartbeat_of_another_check_does_not_end_a_drain_while_a_probe_is_refused() {
    let checks =
        json!([{"TCP": "10.0.0.7:80", "Interval": "5s", "FailuresBeforeCritical": 3}, {"TTL": "60s"}]);
    let definition = json!({"Name": "web", "ID": "1", "Port": 80, "Checks": checks});
    let mut web = Fixture::new(Api::Consul, consul_instance(&definition));
    let heartbeat =
        |state: &mut InstanceState, now| state.on_consul_heartbeat("service:1:2", Status::Passing, "", now);
    web.apply(heartbeat);
    web.probe(passed());
    web.drain();
    web.probe(refused());
    web.apply(heartbeat);
    assert_eq!(web.shown(), Drained);
    web.probe(passed());
    assert_eq!(web.shown(), Live);
}

#[test]
fn long_drain_causes_a_warning_despite_repeated_registrations() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.drain();
        for _ in 0..10 {
            assert_eq!(web.state.warnings(), [""; 0], "{api:?}");
            web.edit(Http("/"));
            web.advance(seconds(60));
        }
        assert_eq!(web.state.warnings().len(), 1, "{api:?}");
    }
}
