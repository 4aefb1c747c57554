//! Measures a run for its report: convergence, the spread of writes, failure detection and traffic.
//!
//! The observer only reads the simulation, so a run has the same trace with and without it.

mod convergence;
mod crashes;
mod measurements;
mod traffic;
mod writes;

use tidings_core::RequestId;

use crate::{NodeIndex, Simulation};
use convergence::ConvergenceTracker;
use crashes::CrashTracker;
pub use measurements::{
    Convergence, CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread,
};
use traffic::TrafficMeter;
pub(crate) use writes::AcceptedWrite;
use writes::WriteTracker;

/// Collects the [`Measurements`] of a run.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    pub(crate) traffic: TrafficMeter,
    /// Whether the message being handled is a rumor, or delivers what a rumor offered.
    pub(crate) is_handling_rumor: bool,
    convergence: ConvergenceTracker,
    writes: WriteTracker,
    crashes: CrashTracker,
    requests: Vec<(RequestId, RequestResult)>,
}

impl Simulation {
    /// Calls `record` if the run is observed.
    pub(crate) fn observe(&mut self, record: impl FnOnce(&mut Observer, &Self)) {
        if let Some(mut observer) = self.observer.take() {
            record(&mut observer, self);
            self.observer = Some(observer);
        }
    }

    /// Restarts the measurement of convergence.
    pub(crate) fn record_disturbance(&mut self, disturbance: Disturbance) {
        self.observe(|observer, sim| observer.convergence.on_disturbance(sim, disturbance));
    }
}

impl Observer {
    pub(crate) fn on_start(&mut self, sim: &Simulation, place: NodeIndex) {
        self.traffic.on_start(sim, place);
        self.crashes.on_start(sim.id(place));
        self.convergence.on_disturbance(sim, Disturbance::Start);
    }

    /// Records a node that is about to stop. Returns whether it crashes, rather than exits by itself.
    pub(crate) fn before_stop(&mut self, sim: &Simulation, place: NodeIndex) -> bool {
        let Some(core) = &sim.nodes[place.0].core else { return false };
        self.traffic.on_stop(sim, place);
        self.writes.on_stop(place);
        self.crashes.on_stop(place);
        let is_crash = !core.has_left() && core.name_conflict().is_none();
        if is_crash {
            self.crashes.on_crash(sim, place);
        }
        is_crash
    }

    pub(crate) fn after_stop(&mut self, sim: &Simulation, is_crash: bool) {
        if is_crash {
            self.convergence.on_disturbance(sim, Disturbance::Crash);
        } else {
            self.convergence.check_converged(sim);
        }
    }

    /// Inspects a node after a step. Its events from `first_event` on are new.
    pub(crate) fn on_step(&mut self, sim: &Simulation, place: NodeIndex, first_event: usize) {
        for (_, event) in &sim.events(place)[first_event..] {
            self.crashes.on_event(sim, place, event);
        }
        self.writes.on_step(sim, &self.traffic, place, self.is_handling_rumor);
        self.convergence.on_step(sim, place);
    }

    pub(crate) fn on_write(&mut self, sim: &Simulation, written: AcceptedWrite) {
        self.writes.on_write(sim, &self.traffic, written);
    }

    pub(crate) fn on_request(&mut self, id: RequestId, requester: NodeIndex, owner: NodeIndex, key: &str) {
        self.requests.push((id, RequestResult { requester, owner, key: key.to_owned(), answer: None }));
    }

    /// Returns the measurements. `is_complete` is false if a broken promise ended the run.
    pub(crate) fn finish(self, sim: &Simulation, is_complete: bool) -> Measurements {
        let with_answer = |(id, request): (RequestId, RequestResult)| {
            let answer = sim.answers(request.requester).iter().find(|(answered, _)| *answered == id);
            RequestResult { answer: answer.map(|(_, answer)| answer.clone()), ..request }
        };
        let islands = sim.islands();
        Measurements {
            convergence: self.convergence.result.filter(|_| is_complete),
            islands: if islands.len() > 1 { islands } else { Vec::new() },
            running: sim.running_nodes().len(),
            writes: self.writes.finish(),
            requests: self.requests.into_iter().map(with_answer).collect(),
            marked_while_running: self.crashes.falsely_convicted.len(),
            crashes: self.crashes.finish(),
            traffic: self.traffic.total(sim),
            at_rest: self.traffic.idle_traffic().filter(|_| is_complete),
        }
    }
}
