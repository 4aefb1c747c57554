//! Drives the state machine of an instance by hand, with the same cases for the native and the Consul API.

use std::net::IpAddr;

use serde_json::json;
use tidings_consul::Status;

use super::*;
use crate::services::restart_detection::DrainedProcessState;
use crate::services::test_instances::TestCheck::{Http, Ttl};
use crate::services::test_instances::*;
use Shown::{Doubtful, Drained, Failing, Live};

mod checks;
mod drains;
mod hostnames;
mod orderings;
mod restarts;

const HOST: &str = "10.0.0.7";

/// What lookups make of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shown {
    Live,
    Doubtful,
    Failing,
    Drained,
    Maintenance,
}

/// An instance with a manual clock, in the role of both the registry and the scheduler.
#[derive(Clone)]
struct Fixture {
    api: Api,
    state: InstanceState,
    now: Now,
    /// The last registration that the effects asked to publish.
    published: Registration,
    /// The last state that the effects asked to save.
    saved: LocalInstance,
    is_removed: bool,
}

fn passed() -> TaskOutput {
    probed(Ok((Status::Passing, String::new())))
}

fn timed_out() -> TaskOutput {
    probed(Err(CheckError::new("no result within 2s", "")))
}

fn refused() -> TaskOutput {
    let mut error = CheckError::new("refused", "");
    error.kind = CheckErrorKind::ConnectFailed;
    probed(Err(error))
}

fn could_not_run() -> TaskOutput {
    probed(Err(CheckError::inconclusive("the check did not start", "no name server")))
}

fn probed(result: Result<(Status, String), CheckError>) -> TaskOutput {
    TaskOutput::Probed(ProbeOutcome { result, duration: Duration::ZERO })
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl Fixture {
    fn new(api: Api, instance: LocalInstance) -> Self {
        let now = Now { instant: Instant::now(), unix_ms: 1_800_000_000_000 };
        let state = InstanceState::new(instance, false, now);
        Self { api, now, published: state.registration(), saved: state.to_saved(), state, is_removed: false }
    }

    /// Creates an instance that has passed `check`.
    fn live(api: Api, check: TestCheck) -> Self {
        let mut fixture = Self::new(api, api.instance(HOST, check));
        assert_eq!(fixture.shown(), Failing, "{api:?}: a new instance has not passed yet");
        fixture.succeed();
        assert_eq!(fixture.shown(), Live, "{api:?}");
        fixture
    }

    /// Returns what was published, and checks that no change is waiting to be published.
    #[track_caller]
    fn shown(&self) -> Shown {
        let classify = |registration: &Registration| match registration.health {
            Health::Passing if registration.doubtful => Doubtful,
            Health::Passing => Live,
            Health::Failing => Failing,
            Health::Maintenance if registration.is_drained() => Drained,
            Health::Maintenance => Shown::Maintenance,
        };
        assert_eq!(
            classify(&self.published),
            classify(&self.state.registration()),
            "a change was not published"
        );
        classify(&self.published)
    }

    fn apply(&mut self, event: impl FnOnce(&mut InstanceState, Now) -> Effects) {
        let effects = event(&mut self.state, self.now);
        if effects.should_publish {
            self.published = self.state.registration();
        }
        if effects.should_save {
            self.saved = self.state.to_saved();
        }
        self.is_removed |= effects.should_remove;
    }

    fn find_task(&self, predicate: impl Fn(&Work) -> bool) -> Option<Task> {
        self.state.tasks().into_iter().find(|task| predicate(&task.work))
    }

    fn probe_task(&self) -> Option<Task> {
        self.find_task(|work| matches!(work, Work::Probe(..)))
    }

    /// Lets time pass until `task` is due, and then reports its `output`.
    fn finish(&mut self, task: &Task, output: TaskOutput) {
        self.advance(task.due.saturating_duration_since(self.now.instant));
        self.apply(|state, now| state.on_task_finished(task.id, output, now));
    }

    fn probe(&mut self, output: TaskOutput) {
        self.finish(&self.probe_task().expect("a probe"), output);
    }

    /// Lets the check pass once: a probe succeeds, or a heartbeat arrives.
    fn succeed(&mut self) {
        match self.api {
            _ if self.state.checks.has_probe() => self.probe(passed()),
            Api::Native => self.apply(InstanceState::renew),
            Api::Consul => {
                self.apply(|state, now| state.on_consul_heartbeat(CHECK_ID, Status::Passing, "", now));
            }
        }
    }

    /// Lets the check fail for good: three probes time out, or the TTL expires.
    fn fail(&mut self) {
        if self.state.checks.has_probe() {
            for _ in 0..3 {
                self.probe(timed_out());
            }
        } else {
            self.advance(seconds(100));
        }
    }

    /// Lets `duration` pass, and fires the timers that become due. Probes and lookups stay unanswered.
    fn advance(&mut self, duration: Duration) {
        let end = self.now.instant + duration;
        loop {
            let timers =
                self.state.tasks().into_iter().filter(|task| matches!(task.work, Work::Wake | Work::Expire));
            let next = timers.filter(|task| task.due <= end).min_by_key(|task| task.due);
            let instant = next.as_ref().map_or(end, |task| task.due).max(self.now.instant);
            self.now.unix_ms +=
                u64::try_from((instant - self.now.instant).as_millis()).expect("a short time");
            self.now.instant = instant;
            let Some(task) = next else { return };
            self.apply(|state, now| state.on_task_finished(task.id, TaskOutput::Done, now));
        }
    }

    /// Registers `instance` in place of the current one, as reloading a file does.
    fn reload(&mut self, mut instance: LocalInstance) {
        self.apply(|state, now| {
            state.hand_over_consul_results(&mut instance, false, now.unix_ms);
            if let CheckDefinitions::Consul(consul) = &mut instance.checks {
                consul.start_ttls(now.unix_ms);
            }
            *state = state.replaced_by(instance, now);
            Effects { should_publish: true, should_save: true, ..Effects::default() }
        });
    }

    fn edit(&mut self, check: TestCheck) {
        self.reload(self.api.instance(HOST, check));
    }

    /// Drains an instance on another machine, whose sockets the agent cannot see.
    fn drain(&mut self) {
        let mut process = DrainedProcessState::default();
        process.has_ended = self.state.is_failing_now();
        self.apply(|state, now| state.drain(process, now));
    }

    /// Reports that a new process listens in place of the drained one, if the instance is watching for that.
    fn see_new_process(&mut self) {
        if let Some(task) = self.find_task(|work| matches!(work, Work::AwaitRestart(..))) {
            self.finish(&task, TaskOutput::Done);
        }
    }

    /// Restarts the agent with what was saved.
    fn restart_agent(&mut self) {
        let mut record = RestartRecord::default();
        record.note_expired_ttls(&self.saved, &self.published);
        self.saved.expire_overdue_ttl_checks(self.now.unix_ms, false);
        self.state = InstanceState::restored(self.saved.clone(), &record, false, self.now);
        self.published = self.state.registration();
    }
}
