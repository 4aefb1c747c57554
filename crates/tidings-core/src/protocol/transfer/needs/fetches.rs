//! The state that is too large for datagrams, and the peers from which it can be fetched.

use std::net::SocketAddr;

use super::{Needs, raise_target};
use crate::protocol::transfer::scheduler::Subject;
use crate::types::digest_entry::DigestEntry;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of owners that wait for a fetch. Gossip mentions the others again later.
const MAX_OWNERS_TO_FETCH: usize = 64;
/// The maximum number of sources that are remembered for one subject.
const MAX_SOURCES: usize = 8;

/// A peer that has state that this node lacks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub peer: NodeId,
    /// The peer's gossip address, which must have been validated.
    pub address: SocketAddr,
    /// The peer's digest entry for the owner or, if it is a source of the whole state, for itself.
    pub held: DigestEntry,
    pub heard_at: Moment,
}

/// The sources of one subject, most recently heard first.
#[derive(Debug, Default)]
pub(super) struct Sources(pub(super) Vec<Source>);

impl Sources {
    fn insert(&mut self, source: Source) {
        self.remove(source.peer);
        self.0.truncate(MAX_SOURCES - 1);
        self.0.insert(0, source);
    }

    fn remove(&mut self, peer: NodeId) {
        self.0.retain(|source| source.peer != peer);
    }
}

/// The reason why datagrams do not suffice for an owner's updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bulk {
    /// There are many publications. Only a stream helps, because their pulls go on meanwhile.
    Backlog,
    /// The next update does not fit into a datagram, or is the first of a long backlog of keys.
    Oversized,
}

/// The version up to which an owner has to be fetched.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchTarget {
    pub(super) target: DigestEntry,
    bulk: Bulk,
    /// Whether this node refused the last update of the owner that it received.
    pub(super) was_refused: bool,
}

impl Needs {
    /// Records that the version in `source.held` has to be fetched.
    pub(crate) fn request_fetch(&mut self, source: Source, bulk: Bulk) {
        let target = source.held;
        if self.owners_to_fetch.len() >= MAX_OWNERS_TO_FETCH && !self.owners_to_fetch.contains(&target.id) {
            return;
        }
        self.update_or_insert(target.id, |need| {
            if need.fetch.is_none()
                && let Some(rejection) = &mut need.rejection
            {
                rejection.last_fetch = Some((target, source.heard_at));
            }
            let fetch = need.fetch.get_or_insert(FetchTarget { target, bulk, was_refused: false });
            raise_target(&mut fetch.target, target);
            fetch.bulk = fetch.bulk.max(bulk);
            need.sources.insert(source);
        });
    }

    /// Records that this node is so far behind `source` that it needs the whole state.
    pub(crate) fn request_full_fetch(&mut self, source: Source) {
        self.full_state_sources.get_or_insert_default().insert(source);
        self.have_fetches_changed = true;
    }

    /// Remembers another peer that is ahead on an owner that this node is waiting for.
    pub(crate) fn add_source(&mut self, source: Source) {
        self.update(source.held.id, |need| need.sources.insert(source));
    }

    /// Records that `peer`, if it is a source of `subject`, has just confirmed that.
    pub(crate) fn refresh_source(&mut self, subject: Subject, peer: NodeId, now: Moment) {
        let Some(&source) = self.sources(subject).iter().find(|source| source.peer == peer) else { return };
        let source = Source { heard_at: now, ..source };
        match subject {
            Subject::Owner(_) => self.add_source(source),
            Subject::Everything => self.request_full_fetch(source),
        }
    }

    /// Forgets that `peer` is a source of `subject`, until the peer says so again. Returns whether other
    /// sources remain.
    pub(crate) fn remove_source(&mut self, subject: Subject, peer: NodeId) -> bool {
        self.retain_sources(subject, |source| source.peer != peer)
    }

    /// Keeps only the sources of `subject` that `is_kept` accepts. Returns whether any remain.
    pub(crate) fn retain_sources(&mut self, subject: Subject, is_kept: impl Fn(&Source) -> bool) -> bool {
        match subject {
            Subject::Owner(owner) => self.update(owner, |need| need.sources.0.retain(is_kept)),
            Subject::Everything => {
                if let Some(sources) = &mut self.full_state_sources {
                    sources.0.retain(is_kept);
                    self.have_fetches_changed = true;
                }
            }
        }
        !self.sources(subject).is_empty()
    }

    pub(crate) fn cancel_fetch(&mut self, subject: Subject) {
        match subject {
            Subject::Owner(owner) => self.update(owner, |need| need.fetch = None),
            Subject::Everything => self.have_fetches_changed |= self.full_state_sources.take().is_some(),
        }
    }

    pub(crate) fn subjects_to_fetch(&self) -> impl Iterator<Item = Subject> {
        let everything = self.full_state_sources.as_ref().map(|_| Subject::Everything);
        everything.into_iter().chain(self.owners_to_fetch.iter().copied().map(Subject::Owner))
    }

    pub(crate) fn sources(&self, subject: Subject) -> &[Source] {
        let sources = match subject {
            Subject::Owner(owner) => self.get(owner).map(|need| &need.sources),
            Subject::Everything => self.full_state_sources.as_ref(),
        };
        sources.map_or(&[], |sources| &sources.0)
    }

    /// Returns whether `subject` should be fetched in pieces from peers to which streams fail.
    pub(crate) fn allows_pieces(&self, subject: Subject) -> bool {
        self.fetch_target(subject).is_some_and(|fetch| fetch.bulk == Bulk::Oversized)
    }

    /// Returns whether this node refused the last update of `subject` that it received.
    pub(crate) fn was_refused(&self, subject: Subject) -> bool {
        self.fetch_target(subject).is_some_and(|fetch| fetch.was_refused)
    }

    /// Returns whether the subjects to fetch, or their sources, have changed since the last call.
    pub(crate) fn take_fetch_changes(&mut self) -> bool {
        std::mem::take(&mut self.have_fetches_changed)
    }

    fn fetch_target(&self, subject: Subject) -> Option<FetchTarget> {
        self.get(subject.owner()?)?.fetch
    }
}
