//! Results, edits, checks that cannot run, and automatic removal.

use tidings_services::internal::AgentFields as _;

use super::*;

#[test]
fn edited_probe_keeps_the_health_until_it_has_a_result() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/old"));
        web.edit(Http("/new"));
        assert_eq!(web.shown(), Live, "{api:?}");
        assert_eq!(web.probe_task().expect("a probe").due, web.now.instant, "{api:?}: it runs at once");
        web.fail();
        assert_eq!(web.shown(), Failing, "{api:?}");
        web.edit(Http("/repaired"));
        assert_eq!(web.shown(), Failing, "{api:?}: an edit is no sign of life");
        web.succeed();
        assert_eq!(web.shown(), Live, "{api:?}");
    }
}

#[test]
fn check_of_another_kind_keeps_the_health_too() {
    for api in BOTH_APIS {
        for (old_check, new_check) in [(Http("/"), Ttl(60)), (Ttl(60), Http("/"))] {
            let mut web = Fixture::live(api, old_check);
            web.advance(seconds(4));
            web.edit(new_check);
            web.advance(seconds(50));
            assert_eq!(web.shown(), Live, "{api:?} {new_check:?}");
            web.fail();
            assert_eq!(web.shown(), Failing, "{api:?} {new_check:?}");
        }
    }
}

#[test]
fn health_survives_a_first_check_another_api_and_another_check_id() {
    let renamed_check = json!({"ID": "other", "Name": "other", "HTTP": "http://10.0.0.7/", "Interval": "5s"});
    let renamed = json!({"Name": "web", "ID": "1", "Address": HOST, "Port": 80, "Check": renamed_check});
    let unchecked = Fixture::new(Api::Native, native_instance(&json!({ "address": HOST })));
    for (mut web, replacement) in [
        (unchecked, Api::Native.instance(HOST, Http("/"))),
        (Fixture::live(Api::Native, Http("/")), Api::Consul.instance(HOST, Http("/"))),
        (Fixture::live(Api::Consul, Http("/")), Api::Native.instance(HOST, Http("/"))),
        (Fixture::live(Api::Consul, Http("/")), consul_instance(&renamed)),
    ] {
        web.reload(replacement.clone());
        assert_eq!(web.shown(), Live, "{replacement:?}");
        web.fail();
        assert_eq!(web.shown(), Failing, "{replacement:?}");
    }
}

#[test]
fn probe_of_a_new_address_inherits_nothing() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.reload(api.instance("10.0.0.8", Http("/")));
        assert_eq!(web.shown(), Failing, "{api:?}");
    }
}

#[test]
fn edited_ttl_neither_expires_early_nor_counts_as_a_heartbeat() {
    // The TTL is 60 s, and is edited 30 s after the last heartbeat.
    for (new_ttl, seconds_left) in [(60, 30), (90, 60), (45, 30), (10, 10)] {
        for api in BOTH_APIS {
            for restarts_agent in [false, true] {
                let mut web = Fixture::live(api, Ttl(60));
                web.advance(seconds(30));
                web.edit(Ttl(new_ttl));
                if restarts_agent {
                    web.restart_agent();
                }
                web.advance(seconds(seconds_left - 1));
                assert_eq!(web.shown(), Live, "{api:?} {new_ttl}");
                web.advance(seconds(1));
                assert_eq!(web.shown(), Failing, "{api:?} {new_ttl}");
                web.edit(Ttl(3_600));
                assert_eq!(web.shown(), Failing, "{api:?}: an expired TTL stays expired");
            }
        }
    }
}

#[test]
fn repeated_registration_does_not_postpone_a_probe() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        let probe = web.probe_task().expect("a probe");
        web.advance(seconds(1));
        web.edit(Http("/"));
        assert_eq!(web.probe_task().expect("a probe").id, probe.id, "{api:?}");
    }
}

#[test]
fn health_in_the_file_takes_effect_but_does_not_end_an_operators_maintenance() {
    for check in ["", "ttl:60s"] {
        let with_health = |health| native_instance(&json!({"check": check, "health": health}));
        let mut web = Fixture::new(Api::Native, with_health("passing"));
        web.apply(InstanceState::renew);
        for (health, expected) in
            [("maintenance", Shown::Maintenance), ("passing", Live), ("failing", Failing), ("passing", Live)]
        {
            let mut after_restart = with_health(health);
            after_restart.inherit_state_from(&web.saved, web.now.unix_ms);
            assert_eq!(Fixture::new(Api::Native, after_restart).shown(), expected, "{check:?} {health}");
            web.reload(with_health(health));
            assert_eq!(web.shown(), expected, "{check:?} {health}");
        }
        web.apply(|state, now| state.set_maintenance(true, now));
        web.reload(with_health("passing"));
        assert_eq!(web.shown(), Shown::Maintenance, "{check:?}");
    }
}

#[test]
fn check_that_cannot_run_makes_the_instance_doubtful_until_it_passes() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        for expected in [Live, Live, Doubtful, Doubtful] {
            web.probe(could_not_run());
            assert_eq!(web.shown(), expected, "{api:?}");
            let warnings = web.state.warnings();
            assert!(warnings.len() == 1 && warnings[0].contains("no name server"), "{warnings:?}");
        }
        assert!(web.published.inconclusive);
        if let Some(consul) = web.published.consul() {
            assert_eq!(consul["Checks"][0][2], "critical");
        }
        web.advance(2 * REMOVE_AFTER);
        assert!(!web.is_removed, "{api:?}: nothing shows that the instance has failed");
        web.edit(Http("/other"));
        assert_eq!(web.shown(), Doubtful, "{api:?}: an edit is no result");
        web.succeed();
        assert_eq!((web.shown(), web.state.warnings()), (Live, vec![]), "{api:?}");
    }
}

#[test]
fn failure_below_the_threshold_does_not_end_a_doubt() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        for _ in 0..3 {
            web.probe(could_not_run());
        }
        for expected in [Doubtful, Doubtful, Failing] {
            web.probe(timed_out());
            assert_eq!(web.shown(), expected, "{api:?}");
        }
        for _ in 0..3 {
            web.probe(could_not_run());
        }
        assert_eq!(web.shown(), Failing, "{api:?}: a failing instance does not become a fallback");
    }
}

#[test]
fn only_consecutive_inconclusive_runs_cause_doubt() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        for output in [could_not_run, could_not_run, passed, could_not_run, could_not_run] {
            web.probe(output());
            assert_eq!(web.shown(), Live, "{api:?}");
        }
    }
}

#[test]
fn instance_is_removed_only_after_an_uninterrupted_failure() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Http("/"));
        web.fail();
        web.advance(REMOVE_AFTER / 2);
        web.succeed();
        web.succeed();
        web.advance(2 * REMOVE_AFTER);
        web.fail();
        web.advance(REMOVE_AFTER / 2);
        web.edit(Http("/"));
        web.advance(REMOVE_AFTER / 2 - seconds(1));
        assert!(!web.is_removed, "{api:?}");
        web.advance(seconds(1));
        assert!(web.is_removed, "{api:?}");
    }
}

#[test]
fn both_kinds_of_maintenance_stop_removal_and_restart_its_timer() {
    for api in BOTH_APIS {
        for set_maintenance in [InstanceState::set_maintenance, InstanceState::set_node_maintenance] {
            for check in [Http("/"), Ttl(60)] {
                let mut web = Fixture::live(api, check);
                web.fail();
                web.advance(REMOVE_AFTER / 2);
                web.apply(|state, now| set_maintenance(state, true, now));
                web.edit(check);
                web.advance(10 * REMOVE_AFTER);
                web.apply(|state, now| set_maintenance(state, false, now));
                web.advance(REMOVE_AFTER - seconds(1));
                assert!(!web.is_removed, "{api:?} {check:?}");
                web.advance(seconds(1));
                assert!(web.is_removed, "{api:?} {check:?}");
            }
        }
    }
}

#[test]
fn suspended_consul_checks_neither_run_nor_remove_their_instance() {
    let mut web = Fixture::new(Api::Consul, Api::Consul.instance(HOST, Ttl(60)));
    web.state.start_consul_checks_after(None, web.now);
    assert!(web.state.tasks().is_empty());
}

#[test]
fn refused_update_is_published_again() {
    for api in BOTH_APIS {
        let mut web = Fixture::live(api, Ttl(60));
        web.published = web.published.failing("out of date");
        web.state.record_publish_result(Some("the node is full".to_owned()), web.now);
        assert!(web.state.warnings()[0].contains("the node is full"));
        web.advance(PUBLISH_RETRY_DELAY);
        assert_eq!(web.shown(), Live, "{api:?}");
    }
}
