//! The health that an instance has after a restart of its agent.

use super::*;

const PATIENCE: Duration = Duration::from_secs(2);

impl Fixture {
    /// Stops the agent for a restart, and starts it `gap` later with the instance that `edit` returns.
    fn restart_as(&self, gap: Duration, edit: impl FnOnce(LocalInstance) -> LocalInstance) -> Self {
        let record = RestartRecord::new([self.state.to_restart_entry()].into_iter(), Some(self.now.unix_ms));
        let gap_ms = u64::try_from(gap.as_millis()).unwrap();
        let now = Now { instant: self.now.instant + gap, unix_ms: self.now.unix_ms + gap_ms };
        let mut instance = edit(self.state.to_saved());
        instance.expire_overdue_ttl_checks(now.unix_ms, false);
        let state = InstanceState::restored(instance, &record.with_patience(PATIENCE), false, now);
        Self { now, published: state.registration(), saved: state.to_saved(), state, ..self.clone() }
    }

    pub(super) fn restart(&self, gap: Duration) -> Self {
        self.restart_as(gap, |instance| instance)
    }

    fn check_interval(&self) -> Duration {
        Duration::from_millis(self.state.to_result_body().every_ms.unwrap())
    }
}

#[test]
fn passing_instance_stays_live_and_its_first_result_alone_decides() {
    for api in BOTH_APIS {
        let before = Fixture::live(api, Http("/"));
        let mut fixture = before.restart(seconds(1));
        assert_eq!(fixture.published, before.published, "{api:?}");
        assert_eq!(fixture.state.to_result_body().passed, None, "{api:?}: the check has not run yet");
        fixture.probe(timed_out());
        assert_eq!(fixture.shown(), Failing, "{api:?}");
    }
}

#[test]
fn old_success_is_doubtful_until_the_first_result() {
    for api in BOTH_APIS {
        let before = Fixture::live(api, Http("/"));
        let max_gap = before.check_interval() + PATIENCE;
        assert_eq!(before.restart(max_gap).shown(), Live, "{api:?}");
        let mut fixture = before.restart(max_gap + seconds(1));
        assert_eq!(fixture.shown(), Doubtful, "{api:?}");
        fixture.probe(passed());
        assert_eq!(fixture.shown(), Live, "{api:?}");
    }
}

#[test]
fn check_that_was_running_at_the_stop_gets_the_whole_patience() {
    for api in BOTH_APIS {
        let mut before = Fixture::live(api, Http("/"));
        before.now.unix_ms += before.state.to_result_body().every_ms.unwrap() + 1_000;
        assert_eq!(before.restart(PATIENCE).shown(), Live, "{api:?}");
        assert_eq!(before.restart(PATIENCE + seconds(1)).shown(), Doubtful, "{api:?}");
    }
}

#[test]
fn restarts_without_a_check_do_not_keep_an_instance_live() {
    for api in BOTH_APIS {
        let mut fixture = Fixture::live(api, Http("/"));
        for _ in 0..60 {
            fixture = fixture.restart(seconds(1));
        }
        assert_eq!(fixture.shown(), Doubtful, "{api:?}");
    }
}

#[test]
fn instance_is_failing_unless_it_passed_at_the_same_address_and_doubtful_with_another_check() {
    for api in BOTH_APIS {
        let unchecked = Fixture::new(api, api.instance(HOST, Http("/")));
        assert_eq!(unchecked.restart(seconds(1)).shown(), Failing, "{api:?}");
        let before = Fixture::live(api, Http("/"));
        let other_check = before.restart_as(seconds(1), |_| api.instance(HOST, Http("/other")));
        assert_eq!(other_check.shown(), Doubtful, "{api:?}");
        let other_port = before.restart_as(seconds(1), |mut instance| {
            instance.registration.port += 1;
            instance
        });
        assert_eq!(other_port.shown(), Failing, "{api:?}");
    }
}

#[test]
fn passing_instance_is_doubtful_after_a_crash() {
    for api in BOTH_APIS {
        let mut fixture = Fixture::live(api, Http("/"));
        let record = RestartRecord::new([fixture.state.to_restart_entry()].into_iter(), None);
        let mut instance = fixture.state.to_saved();
        instance.expire_overdue_ttl_checks(fixture.now.unix_ms, false);
        fixture.state =
            InstanceState::restored(instance, &record.with_patience(PATIENCE), false, fixture.now);
        fixture.published = fixture.state.registration();
        assert_eq!(fixture.shown(), Doubtful, "{api:?}");
        assert_eq!(
            fixture.restart(seconds(1)).shown(),
            Doubtful,
            "{api:?}: a planned restart keeps the doubt"
        );
    }
}
