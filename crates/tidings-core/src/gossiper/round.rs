//! Runs the gossip rounds: increments the heartbeat, chooses partners and starts exchanges.
//!
//! Partners are chosen by Cassandra's three rules: a random live node, sometimes an unreachable node, and
//! sometimes a seed. Unlike in Cassandra, a SYN lists only recently changed owners unless a deeper digest is
//! needed, and only a rotating subset of heartbeats is relayed. Each round also drives periodic housekeeping
//! such as expiry.

use std::net::SocketAddr;

use super::Gossiper;
use crate::protocol::digest::sender_digest_entry;
use crate::protocol::digest::{self, LivenessPiggyback, SynOptions};
use crate::protocol::exchange::heartbeat_relay::HeartbeatRelay;
use crate::protocol::exchange::pending::PendingExchange;
use crate::protocol::exchange::rounds::RoundBudget;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::peers::partner_chooser::PartnerChooser;
use crate::protocol::rumor::NewNodeCounts;
use crate::types::config::Mode;
use crate::types::node_name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::wire::message::{Body, Cookie, Sender};

impl Gossiper {
    /// Returns the handler that chooses gossip partners.
    pub(super) fn partner_chooser(&mut self) -> PartnerChooser<'_> {
        PartnerChooser {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            routes: self.paths.routes(self.rounds.now, &self.config, &self.cluster),
            detection_rules: DetectionRules {
                now: self.rounds.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.paths.address_book,
                detector: &self.detector,
            },
            round_targets: &mut self.rounds.targets,
            rng: &mut self.rng,
        }
    }

    /// Returns the handler that chooses which heartbeats a message relays.
    pub(super) fn heartbeat_relay(&mut self) -> HeartbeatRelay<'_> {
        HeartbeatRelay {
            config: &self.config,
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            detector: &self.detector,
            heartbeat_cursor: &mut self.exchanges.heartbeat_cursor,
            short_heartbeat_cursor: &mut self.exchanges.short_heartbeat_cursor,
            rng: &mut self.rng,
        }
    }

    /// Starts the next scheduled exchange. Each gossip interval has `fanout` evenly spaced slots, and the
    /// first slot begins a new round.
    pub(super) fn start_scheduled_exchange(&mut self, now: Time) {
        let lateness = now.moment.since(self.rounds.next_exchange_at);
        let slot = self.rounds.take_slot(now.moment, &self.config);
        if slot == 0 {
            let smoothed_rtt = self.paths.rtt_estimator.smoothed_rtt().unwrap_or_default();
            self.detector.local_health.begin_round(lateness, smoothed_rtt, self.config.interval);
            self.rumors.set_backoff_level(self.detector.local_health.backoff_level());
            self.begin_round(now);
        } else if slot < self.routes().gossip_partners().len() {
            let random_partner = self
                .rng
                .pick(&self.paths.address_book.gossip_partners_in_state(&self.cluster, MemberState::Live))
                .copied();
            if let Some(id) = random_partner {
                let partner = self.partner_chooser().replace_partner_if_suspected(id);
                self.gossip_with(now, partner);
            }
        }
    }

    /// Begins a round: increments the heartbeat, expires old state, and gossips with a live node and possibly
    /// with an unreachable node and a seed.
    fn begin_round(&mut self, now: Time) {
        self.cluster.bump_heartbeat(now);
        self.paths.address_book.expire_self_address_blocks(now.moment);
        self.cluster.begin_round();
        self.programs.topics.begin_round(&self.cluster);
        self.forget_expired_nodes(now);
        self.request_last_heartbeats(now);
        self.detector.update_heartbeat_rate(&self.config);
        self.rounds.new_node_counts =
            NewNodeCounts { this_round: 0, last_round: self.rounds.new_node_counts.this_round };
        self.local.flow_control.begin_round(self.cluster.live_members().len() + 1, now.moment);
        self.rounds.budget = RoundBudget::FULL;
        self.paths.rtt_estimator.congestion.begin_round(self.transfers.scheduler.take_fetched_bytes());
        self.transfers.streams.expire(&self.cluster, now.moment);
        if self.transfers.streams.uploads.has_waiting_peers() {
            // These datagrams would send further copies over the busy uplink.
            self.rounds.budget.extra_datagrams = 0;
        }
        self.detector.begin_round(self.cluster.endpoints().len());
        self.detection_handler(now).expire_evidence();
        self.collect_tombstones_if_due(now);
        self.exchanges.pending.expire(now.moment, self.config.exchange_lifetime());
        self.program_kernel(now).answer_deferred_requests();
        self.probe_quiet_nodes(now);
        self.detection_handler(now).probe_unreachable_after_recovery();
        let (partner_ids, addresses) = self.partner_chooser().choose_partners();
        self.rounds.backup_round = partner_ids[0].and_then(|id| self.plan_backup_round(now.moment, id));
        for id in partner_ids.into_iter().flatten() {
            self.gossip_with(now, id);
        }
        if partner_ids[0].is_some_and(|id| self.cluster.is_on_own_machine(id)) {
            self.probe_other_machine(now);
        }
        for address in addresses.into_iter().flatten() {
            self.gossip_with_address(now, address, None);
        }
        self.search_for_joined_node(now, &addresses);
        self.forget_first_contact(now);
        self.retry_advertised_address(now);
        self.fetch_planner().expire_needs(now);
        self.rejection_tracker().postpone_rejections_during_fetches(now);
        self.probe_lagging_owners(now);
        self.maintain_watches(now);
    }

    /// Probes a random node on another machine. Only those are contact, so a node that is in contact has to get a reply
    /// from one in every round.
    fn probe_other_machine(&mut self, now: Time) {
        let mut ids =
            self.paths.address_book.gossip_partners_in_state(&self.cluster, MemberState::Live).to_vec();
        ids.retain(|&id| !self.cluster.is_on_own_machine(id));
        if !ids.is_empty() {
            let id = ids[self.rng.random_below(ids.len())];
            self.send_probe(now, id, self.config.datagram);
        }
    }

    /// Gossips with the known node `id` in the configured gossip mode (push, pull or push-pull), if its
    /// address is routable.
    pub(super) fn gossip_with(&mut self, now: Time, id: NodeId) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.gossip_with_address(now, address, Some(id));
        }
    }

    /// Gossips with `address` in the configured gossip mode (push, pull or push-pull). `peer_id` is the node
    /// expected there, if one is known.
    fn gossip_with_address(&mut self, now: Time, address: SocketAddr, peer_id: Option<NodeId>) {
        // A push gets no response, but only a response shows whether the peer has joined or holds updates
        // that others reject.
        let needs_response = !self.local.is_generation_accepted(&self.cluster, now)
            || !self.has_joined()
            || self.transfers.needs.has_rejections();
        match self.config.mode {
            Mode::Push if !needs_response => {
                self.send_push(now, address, None, self.routes().max_datagram_bytes(peer_id));
            }
            Mode::PushPull | Mode::Pull | Mode::Push => self.begin_exchange(now, address, peer_id),
        }
    }

    /// Probes node `id` with a SYN of at most `max_bytes`, even if this node is configured for push-only
    /// gossip.
    pub(super) fn send_probe(&mut self, now: Time, id: NodeId, max_bytes: usize) {
        if let Some(address) = self.routes().address_to_try(id) {
            self.send_syn(now, address, Some(id), None, max_bytes);
        }
    }

    /// Sends a push of at most `max_bytes`. If it responds to another push, `reply_to` is the sender of that
    /// push.
    pub(super) fn send_push(
        &mut self,
        now: Time,
        to: SocketAddr,
        reply_to: Option<Sender>,
        max_bytes: usize,
    ) {
        let piggyback = self.liveness_piggyback(now, reply_to);
        // The peer may not know that a later incarnation or a death certificate has replaced it.
        let superseded = reply_to
            .map(sender_digest_entry)
            .filter(|digest_entry| self.cluster.compare_digest_entry(digest_entry).is_gt());
        let push = digest::build_push(
            &self.cluster,
            piggyback,
            self.exchanges.digest_window_start,
            superseded,
            now.moment,
            max_bytes,
            self.config.datagram,
        );
        self.exchanges.advance_digest_window(push.window.as_ref());
        self.send_datagram(to, 0, Body::Push(push));
    }

    pub(super) fn begin_exchange(&mut self, now: Time, to: SocketAddr, peer_id: Option<NodeId>) {
        self.send_syn(now, to, peer_id, None, self.config.datagram);
    }

    /// Starts an exchange by sending a SYN of at most `max_bytes`, or fewer if the path to `peer_id` may drop
    /// large datagrams. If `peer_id` is a live node, a missing ACK counts as a failed probe of that node.
    pub(super) fn send_syn(
        &mut self,
        now: Time,
        to: SocketAddr,
        peer_id: Option<NodeId>,
        cookie: Option<Cookie>,
        max_bytes: usize,
    ) {
        let max_bytes = max_bytes.min(self.routes().max_datagram_bytes(peer_id));
        let is_live = peer_id.is_some_and(|id| self.cluster.member_state(id) == Some(MemberState::Live));
        // A partner that is in sync responds with short heartbeats. This SYN then relays no heartbeats,
        // because no node is waiting for one.
        let is_idle = is_live
            && self.heartbeat_relay().can_use_short_heartbeats()
            && !self.cluster.in_sync_peers().is_empty();
        let mut piggyback =
            if is_idle { self.evidence_piggyback(now) } else { self.liveness_piggyback(now, None) };
        piggyback.write_quota = self.local.flow_control.own_quota();
        let digest_scope = self.exchanges.choose_digest_scope(&mut self.cluster, &self.config, is_live);
        // A leaving node needs a full exchange, to learn whether the peer lacks its departure.
        let is_pull = self.config.mode != Mode::PushPull && !self.lifecycle.is_leaving();
        let (rejected_entries, remaining_bytes) =
            self.missing_updates().over_limit_updates_to_report(max_bytes);
        let mut syn = digest::build_syn(
            &self.cluster,
            piggyback,
            SynOptions { is_pull, cookie, digest_scope },
            remaining_bytes,
        );
        syn.rejected = rejected_entries;
        self.exchanges.advance_digest_window(syn.window.as_ref());
        let times_out_at =
            Some(now.moment + self.paths.rtt_estimator.response_timeout(peer_id, self.config.interval));
        let own_generation = self.cluster.own_endpoint().generation();
        let expected_peer = peer_id.filter(|_| is_live);
        if is_live {
            self.paths.rtt_estimator.congestion.on_exchange_started(now.moment);
        }
        let summary = syn.summary;
        let last_listed_owner = syn.digest_entries.last().map(|digest_entry| digest_entry.id);
        let own_max_version = self.cluster.own_endpoint().max_version();
        let includes_departures = self.leave_handler().lists_recent_departures(&syn);
        let exchange = PendingExchange {
            peer_address: to,
            expected_peer,
            sent_at: now.moment,
            times_out_at,
            own_generation,
            own_max_version,
            summary,
            last_owner_in_syn: last_listed_owner,
            lists_all_recent_departures: includes_departures,
        };
        let exchange_id = self.exchanges.pending.insert(&mut self.rng, exchange);
        self.send_datagram(to, exchange_id, Body::Syn(syn));
    }

    pub(super) fn send_datagram(&mut self, to: SocketAddr, exchange_id: u32, body: Body) {
        self.outbox.send_datagram(&self.cluster, to, exchange_id, body);
    }

    /// Returns the heartbeats and the reports of failed probes to piggyback on a message. `requester` is the
    /// node being responded to, if any.
    pub(super) fn liveness_piggyback(&mut self, now: Time, requester: Option<Sender>) -> LivenessPiggyback {
        let count = self.config.heartbeats;
        LivenessPiggyback {
            heartbeats: self.heartbeat_relay().next_heartbeats(now.moment, requester, count),
            ..self.evidence_piggyback(now)
        }
    }

    fn evidence_piggyback(&mut self, now: Time) -> LivenessPiggyback {
        LivenessPiggyback {
            heartbeats: Vec::new(),
            evidence: self.detection_handler(now).evidence_to_piggyback(),
            short_heartbeats: None,
            write_quota: None,
        }
    }

    /// Returns the liveness data to piggyback on a response to a `requester` that is in sync with this node.
    /// Uses short (compactly encoded) heartbeats where possible.
    pub(super) fn piggyback_for_in_sync_peer(&mut self, now: Time, requester: Sender) -> LivenessPiggyback {
        if !self.heartbeat_relay().can_use_short_heartbeats() {
            return self.liveness_piggyback(now, Some(requester));
        }
        let heartbeats = self.heartbeat_relay().next_heartbeats(now.moment, Some(requester), 0);
        let count = self.config.heartbeats;
        LivenessPiggyback {
            heartbeats,
            short_heartbeats: self.heartbeat_relay().next_short_heartbeats(now.moment, count),
            ..self.evidence_piggyback(now)
        }
    }
}
