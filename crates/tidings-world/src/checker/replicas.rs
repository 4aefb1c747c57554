//! What nodes hold of each other, and what they show their users of it: S1, S2, S4, S7, S8, S11.

use std::time::Duration;

use tidings_core::{
    Body, DeltaSpan, Event, EventKind, Generation, Gossiper, HeartbeatState, Key, Message, Moment, NodeId,
    Replica, Value, Version,
};

use super::event_view::EventView;
use super::oracle::IncarnationHistory;
use super::{Checker, Promise};
use crate::node::NodeIndex;

/// What a node was seen to hold and to tell of another one, or of itself.
#[derive(Debug, Default)]
pub(super) struct ObservedMember {
    /// How far its replica had come.
    pub replica_revision: (Generation, Version),
    /// The other node, as the events describe it.
    pub event_view: EventView,
    /// When it last learned what that node published, and when it last learned anything else that the node wrote.
    pub last_publication_at: Option<Moment>,
    pub last_other_update_at: Option<Moment>,
    /// The head of the other node when it was convicted, and whether it was heard of since: by its own word or by an
    /// answer.
    pub heartbeat_at_conviction: Option<HeartbeatState>,
    pub had_contact_since_conviction: bool,
    /// The last conviction: when it was, in which life, and since when the other node had not answered.
    pub last_conviction: Option<(Moment, Generation, Option<Moment>)>,
    /// When the other node was last reported as live or restarted.
    pub live_since: Option<Moment>,
    /// The life in which the other node departed.
    pub departed_generation: Option<Generation>,
    /// The head of the other node when it was forgotten, when its death certificate was entered at the earliest, and
    /// when that ends.
    pub death_certificate: Option<(HeartbeatState, Moment, Moment)>,
}

impl ObservedMember {
    /// The other node was forgotten, so nothing of it is shown any more.
    pub(super) fn to_forgotten(&self, head: HeartbeatState, now: Moment, until: Moment) -> Self {
        Self {
            departed_generation: self.departed_generation,
            death_certificate: Some((head, now, until)),
            ..Self::default()
        }
    }
}

impl Checker {
    /// A node is about to be told `message`.
    pub(crate) fn on_message_received(&mut self, now: Moment, place: NodeIndex, message: &Message) {
        self.record_claims_about_receiver(now, place, message);
        self.record_name_check_reply(place, message);
        let answered = match &message.body {
            Body::Syn(syn) => syn.evidence.as_slice(),
            Body::Ack(ack) => &ack.evidence,
            Body::Push(push) => &push.evidence,
            Body::Rumor(rumor) => &rumor.evidence,
            Body::Report(evidence) | Body::Help(evidence) => std::slice::from_ref(evidence),
            Body::Ack2(_) | Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => &[],
            Body::Who(_) | Body::Namesake(_) | Body::Refusal(_) | Body::Ask(_) => &[],
            Body::Reply(_) | Body::Receipt(_) | Body::Check(_) | Body::Seen(_) => &[],
        };
        let deltas = match &message.body {
            Body::Ack(ack) => ack.deltas.as_slice(),
            Body::Ack2(news) => &news.deltas,
            Body::Push(push) => &push.deltas,
            Body::Rumor(rumor) => &rumor.deltas,
            Body::Syn(_) | Body::Report(_) | Body::Help(_) | Body::Fetch(_) | Body::FetchPieces(_) => &[],
            Body::Piece(_) | Body::Who(_) | Body::Namesake(_) | Body::Refusal(_) | Body::Ask(_) => &[],
            Body::Reply(_) | Body::Receipt(_) | Body::Check(_) | Body::Seen(_) => &[],
        };
        for delta in deltas {
            self.count_coverage_if("cuts", delta.through < delta.max);
            self.count_coverage_if("resets", delta.span == DeltaSpan::Reset);
        }
        let view = self.node_record_mut(place);
        let answered = answered.iter().filter(|evidence| evidence.accusers.is_empty());
        for id in answered.map(|evidence| evidence.head.id).chain([message.sender.id]) {
            if let Some(seen) =
                view.observed_members.get_mut(&id).filter(|seen| seen.heartbeat_at_conviction.is_some())
            {
                seen.had_contact_since_conviction = true;
            }
        }
        view.dirty_replicas.extend(deltas.iter().map(|delta| delta.owner));
        if let Body::Piece(piece) = &message.body {
            view.dirty_replicas.push(piece.line.id);
        }
        view.own_state_dirty |= deltas.iter().any(|delta| Some(delta.owner) == view.node_id);
    }

    fn count_coverage_if(&mut self, what: &'static str, happened: bool) {
        if happened {
            self.count_coverage(what);
        }
    }

    /// Checks what a node holds of `id`, which may be more than before.
    pub(super) fn check_replica(&mut self, now: Moment, place: NodeIndex, core: &Gossiper, id: NodeId) {
        let Some(replica) = core.replica(id) else { return };
        let at = (replica.generation(), replica.max_version());
        let me = self.node_record_mut(place).node_id;
        let cluster = me.and_then(|me| self.owner_history(me)).map(|ghost| &ghost.cluster);
        let ghost = self.owner_history(id).filter(|ghost| Some(&ghost.cluster) == cluster);
        let found = match ghost.map(|ghost| ghost.incarnations.get(&at.0)) {
            None => Some((Promise::S8, "is of no node of this cluster".to_owned())),
            Some(None) => Some((Promise::S1, format!("is of generation {}, which never was", at.0))),
            Some(Some(life)) => find_replica_violation(life, now, replica, me == Some(id)),
        };
        if let Some((promise, what)) = found {
            let name = self.display_name(id);
            self.record_violation(promise, now, place, format_args!("what it holds of {name} {what}"));
        }
        let most = 2 * core.config().max_bytes;
        if replica.bytes() > most {
            let what = format_args!("holds {} bytes of one node: {most} are allowed", replica.bytes());
            self.record_violation(Promise::B1, now, place, what);
        }
        self.record_propagation(place, id, at.1);
        let before = self.node_record_mut(place).observed_members.get(&id).map(|seen| seen.replica_revision);
        let life = self.owner_history(id).and_then(|ghost| ghost.incarnations.get(&at.0));
        let brings_other_news = before.is_none_or(|before| {
            before.0 != at.0 || life.is_none_or(|life| !life.has_only_publications_between(before.1, at.1))
        });
        let seen = self.node_record_mut(place).observed_members.entry(id).or_default();
        let before = std::mem::replace(&mut seen.replica_revision, at);
        if brings_other_news {
            seen.last_other_update_at = Some(now);
        } else if at != before {
            seen.last_publication_at = Some(now);
        }
        let untrue = seen.event_view.find_mismatch(replica);
        let said = seen.event_view.member_state;
        let held = core.member_state(id);
        let is_mine = me == Some(id);
        if at < before && !is_mine {
            let name = self.display_name(id);
            let (g, v) = before;
            let what = format_args!("what it holds of {name} falls from {g}/{v} to {}/{}", at.0, at.1);
            self.record_violation(Promise::S2, now, place, what);
        }
        if said != held && !is_mine {
            let name = self.display_name(id);
            let what = format_args!("its events say that {name} is {said:?}, and it takes it for {held:?}");
            self.record_violation(Promise::S11, now, place, what);
        }
        if let Some(what) = untrue {
            let name = self.display_name(id);
            let what = format_args!("its events of {name} do not lead to what it holds: {what}");
            self.record_violation(Promise::S11, now, place, what);
        }
    }

    /// S4: in the calm, a value that has ended for its owner has ended for all nodes. A paused node may have heard of
    /// the value late, and so may the nodes that heard of it there.
    pub(super) fn check_expired_values_hidden(
        &mut self,
        now: Moment,
        place: NodeIndex,
        core: &Gossiper,
        id: NodeId,
    ) {
        let late = 60 * self.node_record_mut(place).interval + Duration::from_secs(20);
        let Some(replica) = core.replica(id) else { return };
        let Some(life) =
            self.owner_history(id).and_then(|ghost| ghost.incarnations.get(&replica.generation()))
        else {
            return;
        };
        let has_departed = replica.entry("tidings/departed").is_some();
        let undying = visible_entries(replica).find(|&(key, version, _)| {
            life.time_since_expiry(now, version, key) > late
                || has_departed && life.is_ephemeral(version, key)
        });
        if let Some((key, version, _)) = undying {
            let key = key.clone();
            let name = self.display_name(id);
            let what = format_args!("shows {key} of {name}, whose life as version {version} is over");
            self.record_violation(Promise::S4, now, place, what);
        }
    }

    /// A node told its user that a key changed.
    pub(super) fn on_key_event(&mut self, now: Moment, place: NodeIndex, id: NodeId, event: &Event) {
        let (key, version, value) = match &event.kind {
            EventKind::Set { key, value, version } => (key, *version, Some(value)),
            EventKind::Deleted { key, version } => (key, *version, None),
            EventKind::Joined | EventKind::Live | EventKind::Unreachable { .. } | EventKind::Departed => {
                return;
            }
            EventKind::Restarted | EventKind::StreamFailed { .. } | EventKind::Forgotten { .. } => return,
        };
        let generation = event.generation;
        let shown =
            &mut self.node_record_mut(place).observed_members.entry(id).or_default().event_view.entries;
        let before = match value {
            Some(value) => shown.insert(key.clone(), (generation, version, value.clone())),
            None => shown.remove(key),
        };
        // A node may fall back to a lower generation of its own, which others believe (G3).
        let is_mine = self.node_record_mut(place).node_id == Some(id);
        let falls = before.as_ref().is_some_and(|(g, v, _)| {
            if *g == generation { *v > version } else { *g > generation && !is_mine }
        });
        let vain = before.is_none() && value.is_none();
        // A value that ends by itself is told as a delete under its own version. That is no repetition.
        let again =
            value.is_some() && before.as_ref().is_some_and(|(g, v, _)| (*g, *v) == (generation, version));
        // A node tells its own deletes before they show.
        let deleted = value.is_some()
            || is_mine
            || self.owner_history(id).is_none_or(|ghost| {
                let life = ghost.incarnations.get(&generation);
                let is_new_life = before.as_ref().is_some_and(|(g, ..)| *g < generation);
                life.is_none_or(|life| may_be_absent(life, now, key, version, is_new_life))
            });
        let name = self.display_name(id);
        if falls {
            let before = before.map(|(g, v, _)| (g, v));
            let what = format_args!("tells of {key} of {name} as version {version}, after {before:?}");
            self.record_violation(Promise::S2, now, place, what);
        } else if again {
            let what = format_args!("tells twice of {key} of {name} as version {version}");
            self.record_violation(Promise::S11, now, place, what);
        } else if vain {
            let what = format_args!("tells that {key} of {name} goes, and never told that it was there");
            self.record_violation(Promise::S11, now, place, what);
        } else if !deleted {
            let what = format_args!("loses {key} of {name}, which was not deleted");
            self.record_violation(Promise::S7, now, place, what);
        }
    }

    /// A node tells no events of the keys that it shows of itself from the start.
    pub(super) fn init_own_event_view(&mut self, place: NodeIndex, replica: &Replica) {
        let Some(me) = self.node_record_mut(place).node_id else { return };
        let seen = self.node_record_mut(place).observed_members.entry(me).or_default();
        seen.replica_revision = (replica.generation(), replica.max_version());
        seen.event_view = EventView::from_own_replica(replica);
    }
}

/// Whether `key` may be gone at `version` of that life: it was deleted, its value ended by itself, or it never was
/// there. A new life begins with what a delta tells of it. So a key that was written again since may be missing until
/// the rest has come.
fn may_be_absent(
    life: &IncarnationHistory,
    now: Moment,
    key: &Key,
    version: Version,
    is_new_life: bool,
) -> bool {
    let of_key = life.writes.iter().filter(|((v, k), _)| k == key && *v <= version);
    let is_gone = |((v, k), value): (&(Version, Key), &Option<Value>)| {
        value.is_none() || life.may_have_expired(now, *v, k)
    };
    let mut of_key = of_key.map(is_gone).peekable();
    // The write of the new life may still be on its way. A tombstone of the earlier life never comes, since a new life
    // begins without any.
    let is_on_its_way = is_new_life && life.writes.keys().any(|(v, k)| k == key && *v > version);
    of_key.peek().is_none() || of_key.any(|is_gone| is_gone) || is_on_its_way
}

/// The keys that users see, with their versions and values.
pub(super) fn visible_entries(replica: &Replica) -> impl Iterator<Item = (&Key, Version, &Value)> {
    let entries = replica.entries().filter(|(key, _)| !key.as_str().starts_with(Key::RESERVED_PREFIX));
    entries.filter_map(|(key, entry)| Some((key, entry.version, entry.value.as_ref()?)))
}

/// Compares a replica with the life that it is of. Returns the first promise that it breaks.
fn find_replica_violation(
    life: &IncarnationHistory,
    now: Moment,
    replica: &Replica,
    is_own: bool,
) -> Option<(Promise, String)> {
    let max = replica.max_version();
    if max > life.max_version {
        return Some((Promise::S1, format!("is at version {max}, and the owner at {}", life.max_version)));
    }
    for (key, entry) in replica.entries() {
        // The first failure is told, since others may follow from it.
        match life.writes.get(&(entry.version, key.clone())) {
            Some(written) if life.entry_matches_write(now, key, entry, written) => {}
            Some(_) => {
                return Some((Promise::S3, format!("shows another write of {key} as {}", entry.version)));
            }
            None => {
                return Some((Promise::S1, format!("has {key} as version {}, never written", entry.version)));
            }
        }
    }
    if is_own {
        return None;
    }
    // Both are sorted by key.
    let mut entries = replica.entries().peekable();
    for (key, (version, value)) in &life.latest_writes {
        if *version > max {
            continue;
        }
        let mut up_to_key = std::iter::from_fn(|| entries.next_if(|(held, _)| *held <= key));
        let entry = up_to_key.find(|(held, _)| *held == key).map(|(_, entry)| entry);
        let is_collected = entry.is_none() && life.may_be_collected(now, key, replica.gc_version());
        let is_exact = entry.is_some_and(|entry| entry.version == *version);
        if is_exact || is_collected {
            continue;
        }
        let is_shown = entry.is_some_and(|entry| entry.value.is_some());
        if value.is_none() && is_shown {
            return Some((Promise::S4, format!("shows {key}, deleted as version {version}, at {max}")));
        }
        // A missing tombstone does no harm by itself, but the replica has to have it.
        return Some((Promise::S7, format!("is at version {max} without {key} of version {version}")));
    }
    None
}
