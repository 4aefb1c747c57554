//! Measures a simulation run for its report: convergence, the spread of writes, failure detection and
//! traffic.
//!
//! The observer only reads the simulation, so a run behaves identically with and without it.

mod convergence_tracker;
mod crash_detection_tracker;
mod measurements;
mod message_tracker;
mod traffic_meter;
mod write_spread_tracker;

use tidings_core::RequestId;

use crate::{NodeIndex, Simulation};
use convergence_tracker::ConvergenceTracker;
use crash_detection_tracker::CrashDetectionTracker;
pub use measurements::{
    Convergence, CrashDetection, Disturbance, Measurements, RequestResult, Traffic, WriteSpread,
};
use message_tracker::MessageTracker;
use traffic_meter::TrafficMeter;
pub(crate) use write_spread_tracker::AcceptedWrite;
use write_spread_tracker::WriteSpreadTracker;

/// The collector of a run's [`Measurements`], which the simulation notifies of each step.
#[derive(Debug, Default)]
pub(crate) struct RunObserver {
    pub(crate) traffic_meter: TrafficMeter,
    /// Whether the message being handled is a rumor, or delivers updates that were requested because of a
    /// rumor.
    pub(crate) is_handling_rumor: bool,
    pub(crate) message_tracker: MessageTracker,
    convergence_tracker: ConvergenceTracker,
    write_tracker: WriteSpreadTracker,
    crash_tracker: CrashDetectionTracker,
    change_requests: Vec<(RequestId, RequestResult)>,
}

impl Simulation {
    /// Calls `record` with the observer and the simulation. Does nothing if the run has no observer.
    pub(crate) fn with_observer(&mut self, record: impl FnOnce(&mut RunObserver, &Self)) {
        if let Some(mut observer) = self.observer.take() {
            record(&mut observer, self);
            self.observer = Some(observer);
        }
    }

    /// Restarts the measurement of the convergence time, because `disturbance` has just occurred.
    pub(crate) fn restart_convergence_timer(&mut self, disturbance: Disturbance) {
        self.with_observer(|observer, sim| observer.convergence_tracker.on_disturbance(sim, disturbance));
    }
}

impl RunObserver {
    pub(crate) fn on_node_start(&mut self, sim: &Simulation, node_index: NodeIndex) {
        self.traffic_meter.on_node_start(sim, node_index);
        self.crash_tracker.on_node_start(sim.id(node_index));
        self.convergence_tracker.on_disturbance(sim, Disturbance::Start);
    }

    /// Records that a node is about to stop. Returns whether it crashes, as opposed to exiting by itself.
    pub(crate) fn before_node_stop(&mut self, sim: &Simulation, node_index: NodeIndex) -> bool {
        let Some(core) = &sim.nodes[node_index.0].core else { return false };
        self.traffic_meter.on_node_stop(sim, node_index);
        self.write_tracker.on_node_stop(node_index);
        self.crash_tracker.on_node_stop(node_index);
        let is_crash = !core.has_left() && core.name_conflict().is_none();
        if is_crash {
            self.crash_tracker.on_crash(sim, node_index);
        }
        is_crash
    }

    pub(crate) fn after_node_stop(&mut self, sim: &Simulation, is_crash: bool) {
        if is_crash {
            self.convergence_tracker.on_disturbance(sim, Disturbance::Crash);
        } else {
            self.convergence_tracker.check_converged(sim);
        }
    }

    /// Updates the measurements after a node's step. The node's events from index `first_event` on were
    /// emitted in this step.
    pub(crate) fn on_step(&mut self, sim: &Simulation, node_index: NodeIndex, first_event: usize) {
        for (_, event) in &sim.events(node_index)[first_event..] {
            self.crash_tracker.on_event(sim, node_index, event);
        }
        self.write_tracker.on_step(sim, &self.traffic_meter, node_index, self.is_handling_rumor);
        self.convergence_tracker.on_step(sim, node_index);
    }

    pub(crate) fn on_write(&mut self, sim: &Simulation, write: AcceptedWrite) {
        self.write_tracker.on_write(sim, &self.traffic_meter, write);
    }

    pub(crate) fn on_change_request(
        &mut self,
        id: RequestId,
        requester: NodeIndex,
        owner: NodeIndex,
        key: &str,
    ) {
        self.change_requests
            .push((id, RequestResult { requester, owner, key: key.to_owned(), answer: None }));
    }

    /// Returns the measurements. `is_complete` is false if an invariant violation ended the run early.
    pub(crate) fn finish(self, sim: &Simulation, is_complete: bool) -> Measurements {
        let with_answer = |(id, request): (RequestId, RequestResult)| {
            let answer = sim.answers(request.requester).iter().find(|(answered_id, _)| *answered_id == id);
            RequestResult { answer: answer.map(|(_, answer)| answer.clone()), ..request }
        };
        let islands = sim.disconnected_groups();
        Measurements {
            convergence: self.convergence_tracker.result.filter(|_| is_complete),
            islands: if islands.len() > 1 { islands } else { Vec::new() },
            running: sim.running_nodes().len(),
            writes: self.write_tracker.finish(),
            message_delays: self.message_tracker.finish(sim),
            requests: self.change_requests.into_iter().map(with_answer).collect(),
            marked_while_running: self.crash_tracker.falsely_marked_unreachable.len(),
            crashes: self.crash_tracker.finish(),
            traffic: self.traffic_meter.total(sim),
            at_rest: self.traffic_meter.idle_traffic().filter(|_| is_complete),
        }
    }
}
