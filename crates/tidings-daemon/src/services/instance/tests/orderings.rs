//! Takes an instance through every ordering of a few events, and checks each step against simple rules.

use super::*;

const MAX_STEPS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Drain,
    Edit,
    /// A probe succeeds, or a heartbeat arrives.
    Succeed,
    Fail,
    RestartService,
    RestartAgent,
}

const STEPS: [Step; 6] =
    [Step::Drain, Step::Edit, Step::Succeed, Step::Fail, Step::RestartService, Step::RestartAgent];

#[derive(Clone)]
struct Run {
    web: Fixture,
    /// The two checks that edits alternate between. The first is the current one.
    checks: [TestCheck; 2],
    steps: Vec<Step>,
    /// The tasks that were running at any earlier step.
    earlier_tasks: Vec<TaskId>,
    /// Whether the instance was drained while healthy, and has neither failed nor restarted since.
    must_stay_drained: bool,
    /// Whether the instance has failed, and has not succeeded since.
    is_broken: bool,
}

impl Run {
    fn take(&mut self, step: Step) {
        let shown_before = self.web.shown();
        self.steps.push(step);
        self.earlier_tasks.extend(self.web.state.tasks().iter().map(|task| task.id));
        match step {
            Step::Drain => {
                self.web.drain();
                self.must_stay_drained = !self.is_broken;
            }
            Step::Edit => {
                self.checks.reverse();
                self.web.edit(self.checks[0]);
            }
            Step::Succeed => {
                // A native probe needs two successes after a failure.
                self.web.succeed();
                self.web.succeed();
                self.is_broken = false;
            }
            Step::Fail => {
                self.web.fail();
                self.is_broken = true;
                self.must_stay_drained = false;
            }
            Step::RestartService => {
                self.web.see_new_process();
                self.must_stay_drained = false;
            }
            Step::RestartAgent => self.web.restart_agent(),
        }
        self.check(step, shown_before);
    }

    fn check(&self, step: Step, shown_before: Shown) {
        let context = format!("{:?} {:?} after {:?}", self.web.api, self.checks[0], self.steps);
        let shown = self.web.shown();
        assert!(shown == Drained || !self.must_stay_drained, "{context}: the drain ended");
        assert!(shown != Live || !self.is_broken, "{context}: a broken instance is live");
        assert!(shown == shown_before || step != Step::Edit, "{context}: the edit changed the health");
        assert!(shown != Failing || step != Step::Succeed, "{context}: a healthy instance is failing");
        assert_eq!(self.web.saved.drain_state, self.web.state.to_saved().drain_state, "{context}");
        assert_eq!(self.web.probe_task().is_some(), self.web.state.checks.has_probe(), "{context}");
        self.check_late_results(&context);
    }

    /// Checks that the output of a cancelled task changes nothing, whatever it is.
    fn check_late_results(&self, context: &str) {
        let running: Vec<_> = self.web.state.tasks().iter().map(|task| task.id).collect();
        let mut state = self.web.state.clone();
        for id in self.earlier_tasks.iter().filter(|id| !running.contains(id)) {
            for output in [passed(), refused(), TaskOutput::Done] {
                assert_eq!(
                    state.on_task_finished(*id, output, self.web.now),
                    Effects::default(),
                    "{context}"
                );
            }
        }
        assert_eq!(state.registration(), self.web.state.registration(), "{context}");
        assert_eq!(state.to_saved(), self.web.state.to_saved(), "{context}");
    }

    /// Tries every continuation, and returns the number of complete orderings.
    fn explore(&self) -> usize {
        if self.steps.len() == MAX_STEPS {
            return 1;
        }
        let explore_after = |step| {
            let mut run = self.clone();
            run.take(step);
            run.explore()
        };
        STEPS.into_iter().map(explore_after).sum()
    }
}

fn explore_orderings(api: Api, checks: [TestCheck; 2]) {
    let run = Run {
        web: Fixture::live(api, checks[0]),
        checks,
        steps: Vec::new(),
        earlier_tasks: Vec::new(),
        must_stay_drained: false,
        is_broken: false,
    };
    assert_eq!(run.explore(), 7_776);
}

#[test]
fn native_probe_is_right_in_every_ordering() {
    explore_orderings(Api::Native, [Http("/a"), Http("/b")]);
}

#[test]
fn consul_probe_is_right_in_every_ordering() {
    explore_orderings(Api::Consul, [Http("/a"), Http("/b")]);
}

#[test]
fn native_ttl_is_right_in_every_ordering() {
    explore_orderings(Api::Native, [Ttl(60), Ttl(90)]);
}

#[test]
fn consul_ttl_is_right_in_every_ordering() {
    explore_orderings(Api::Consul, [Ttl(60), Ttl(90)]);
}
