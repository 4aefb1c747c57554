//! Announces this node's graceful departure until a node that stays in the cluster has confirmed it.
//!
//! Messages can be lost, and the responding node may be leaving too. The departure is therefore complete only
//! once a staying node knows of it. That node must also know of every other departure that this node may have
//! confirmed earlier. As a result, every confirmed departure eventually reaches a node that stays.
//!
//! A node that stops for a restart hands over its last writes in the same way, but does not depart.

use std::time::Duration;

use super::Gossiper;
use crate::protocol::lifecycle::leave_handler::LeaveHandler;
use crate::protocol::lifecycle::leave_state::LeaveState;
use crate::state::event::EventKind;
use crate::state::owner::StateChange;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::types::key_value::{Entry, Key, Value};
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
/// How long a leaving node waits for its last writes to be saved.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The minimum and maximum time for which a departure is announced. The time is two gossip intervals, clamped
/// to this range.
const ANNOUNCE_DURATION_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));
/// How long a node that stops for a restart waits for a peer to confirm its last writes. The wait is short,
/// because the next incarnation has all saved writes, and because the peers may be restarting too.
const RESTART_HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

impl Gossiper {
    /// Returns the handler that chooses the nodes to announce this node's departure to, and checks their
    /// confirmations.
    pub(super) fn leave_handler(&mut self) -> LeaveHandler<'_> {
        LeaveHandler {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            leave_state: &mut self.lifecycle.leave_state,
            rng: &mut self.rng,
        }
    }

    /// Shuts down requests, queries and topics, and starts this node's departure. The departure is announced
    /// once the last writes are saved. With `is_restart`, only those writes are announced.
    pub(super) fn begin_leave(&mut self, now: Time, is_restart: bool) {
        if !self.lifecycle.is_leaving() {
            self.shut_down_programs(now);
            self.watch_handler().unwatch_all();
        }
        self.lifecycle.leave_state = Some(LeaveState {
            is_restart,
            deadline: now.moment + FINAL_SAVE_TIMEOUT,
            next_announce_at: Moment::NEVER,
            retry_delay: MIN_PROBE_SPACING,
            // No peer knows of an incarnation that has not started, so none has to confirm.
            is_confirmed: !self.has_started(),
            most_current_peer: None,
        });
        self.mark_departed_if_saved(now);
    }

    /// Returns whether the departure is still unannounced because a slow or failing disk has not saved the
    /// last writes.
    pub(super) fn is_leave_blocked_on_disk(&self) -> bool {
        self.has_started()
            && !self.lifecycle.leave_state.as_ref().is_some_and(LeaveState::is_announcing)
            && self.local.owner.persistence.is_disk_slow()
    }

    /// Discards a leaving node's unsaved writes and announces its departure, if saving those writes has timed
    /// out.
    pub(super) fn leave_if_save_timed_out(&mut self, now: Time) {
        let is_due = self.lifecycle.leave_state.as_ref().is_some_and(|leave| now.moment >= leave.deadline);
        if is_due && self.is_leave_blocked_on_disk() {
            self.local.owner.persistence.discard_pending_changes();
            self.mark_departed_if_saved(now);
        }
    }

    /// Starts to announce this node's final state, once no write waits for the disk. Unless the node stops for
    /// a restart, it first marks itself as departed.
    pub(super) fn mark_departed_if_saved(&mut self, now: Time) {
        let Some(leave) = self.lifecycle.leave_state.as_ref().filter(|leave| !leave.is_announcing()) else {
            return;
        };
        if !self.is_active() || self.local.owner.persistence.has_pending_changes() {
            return;
        }
        let announce_duration = if leave.is_restart {
            RESTART_HANDOVER_TIMEOUT
        } else {
            self.write_departure(now);
            (2 * self.config.interval).clamp(ANNOUNCE_DURATION_RANGE.0, ANNOUNCE_DURATION_RANGE.1)
        };
        if let Some(leave) = &mut self.lifecycle.leave_state {
            leave.deadline = now.moment + announce_duration;
            leave.next_announce_at = now.moment;
        }
        self.announce_leave(now);
    }

    /// Writes the reserved key that marks this node as departed, which must be the incarnation's last write.
    fn write_departure(&mut self, now: Time) {
        // This entry is not saved, so that the next incarnation does not start as departed.
        let entry = Entry::new(Some(Value::from(b"")), Version(0));
        let version = self.cluster.own_endpoint().replica().next_version();
        self.commit_write(now, version, &StateChange::DurableWrite(vec![(Key::departed_key(), entry)]));
        self.drop_ephemeral_keys(now, self.cluster.local_id());
        self.emit_event(now, self.cluster.local_id(), EventKind::Departed);
    }

    /// Starts exchanges with a few nodes to announce this node's departure, if an announcement is due. Each
    /// ACK shows whether its sender has recorded the departure.
    pub(super) fn announce_leave(&mut self, now: Time) {
        let Some(leave) = &mut self.lifecycle.leave_state else { return };
        if leave.next_announce_at > now.moment {
            return;
        }
        let delay = self.paths.rtt_estimator.smoothed_rtt().unwrap_or_default().max(leave.retry_delay);
        leave.next_announce_at = now.moment + delay;
        leave.retry_delay = leave.retry_delay * 3 / 2;
        let targets = self.leave_handler().choose_leave_targets();
        if (targets.is_empty() || planted!(SkipsLeaveConfirmation))
            && let Some(leave) = &mut self.lifecycle.leave_state
        {
            leave.is_confirmed = true;
            // A peer that is leaving too may still wait for this node, unless it learns of this departure.
            for address in self.leave_handler().recently_departed_addresses() {
                self.send_push(now, address, None, self.config.datagram);
            }
        }
        for (address, expected_peer) in targets {
            self.begin_exchange(now, address, expected_peer);
        }
    }
}
