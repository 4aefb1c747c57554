//! Limits the listings that a node on a full link serves at a time (docs/protocol/transfers.md, "Congested
//! links").
//!
//! If all peers list the same keys over a full link, each loses pages and starts again. A few complete listings
//! are faster, because their receivers pass them on.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::node_name::NodeId;
use crate::types::time::Moment;
use crate::wire::health_notice::NoticeBody;

/// The time that each datagram with entries adds to the debt, which allows about 4 kB a second.
const TIME_PER_PAGE: Duration = Duration::from_millis(125);
/// The debt up to which another listing may begin.
const MAX_DEBT_TO_BEGIN: Duration = Duration::from_millis(500);
/// The highest debt, which bounds the wait after a long listing.
const MAX_DEBT: Duration = Duration::from_secs(2);
/// The time without a request after which a listing has to be admitted again.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// A leaky bucket for the pages that are sent over a full link.
#[derive(Debug, Default)]
pub(crate) struct PagePacing {
    debt_ends_at: Moment,
    /// When each peer with an admitted listing was last served. Their debt keeps further peers out.
    served_at: BTreeMap<NodeId, Moment>,
}

impl PagePacing {
    /// Returns whether `response` may be sent to `peer` now, and charges it if so. An admitted listing always continues.
    pub(crate) fn admit(
        &mut self,
        peer: NodeId,
        response: &[NoticeBody],
        begins_listing: bool,
        now: Moment,
    ) -> bool {
        let has_entries =
            |body: &&NoticeBody| !matches!(body, NoticeBody::Page(page) if page.entries.is_empty());
        let cost: Duration = response.iter().filter(has_entries).map(|_| TIME_PER_PAGE).sum();
        if cost.is_zero() {
            return true;
        }
        self.served_at.retain(|_, at| now.since(*at) < LISTING_TIMEOUT);
        let is_admitted = !begins_listing && self.served_at.contains_key(&peer);
        if !is_admitted && self.debt_ends_at > now + MAX_DEBT_TO_BEGIN {
            return false;
        }
        self.served_at.insert(peer, now);
        self.debt_ends_at = (self.debt_ends_at.max(now) + cost).min(now + MAX_DEBT);
        true
    }
}
