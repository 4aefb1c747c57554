//! The agent's rules for reading and writing shared keys, which its own API and the Consul API have in common.

use std::time::Duration;

use tidings::Error;
use tidings::shared::{SharedKeys, SharedListing, SharedWrite};
use tokio::time::timeout;

use crate::http::app_state::AppState;
use crate::http::problem_details::{Problem, ProblemKind};

/// How long a write waits for its confirmation, unless the request says otherwise.
pub(crate) const DEFAULT_CONFIRMATION_WAIT: Duration = Duration::from_secs(10);
pub(crate) const UNCONFIRMED_WARNING: &str = "the write has taken effect on this node, but no other node has confirmed it, so it can be lost with this node";

/// Some shared keys, and the reason why they may be out of date.
pub(crate) struct SharedRead {
    pub(crate) listing: SharedListing,
    pub(crate) warning: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Confirmed,
    /// The cluster has no other node that could confirm a write.
    Alone,
    TimedOut,
}

impl AppState {
    /// Lists the shared keys under `prefix`. If their index is `known_index`, first waits up to `wait` for a change.
    pub(crate) async fn read_shared(
        &self,
        prefix: &str,
        known_index: u64,
        wait: Duration,
    ) -> Result<SharedRead, Problem> {
        let shared = self.node.shared()?;
        if known_index > 0 {
            self.block_on_shared(wait, shared.changed(prefix, known_index)).await?;
        }
        if !self.catalog.state_gaps().await?.has_joined
            && self.is_ready().await?
            && let Some(listing) = shared.list_last_known(prefix).await?
        {
            let warning =
                "possibly stale: this node has not joined its cluster, so these are the keys that it saved";
            return Ok(SharedRead { listing, warning: Some(warning) });
        }
        let listing = shared.list(prefix).await?;
        Ok(SharedRead { listing, warning: self.staleness_warning().await? })
    }

    /// Deletes a shared key.
    pub(crate) async fn delete_shared(&self, name: &str) -> Result<SharedWrite, Problem> {
        let write = self.writable_shared()?.delete(name).await?;
        if write.record().is_none() {
            self.check_empty_deletion().await?;
        }
        Ok(write)
    }

    /// Fails if a deletion that found nothing to delete is no success, because the keys may exist elsewhere.
    pub(crate) async fn check_empty_deletion(&self) -> Result<(), Problem> {
        if self.catalog.is_cut_off().await? {
            let detail = "this node does not know that shared key, but it is cut off from its cluster";
            return Err(Problem::new(
                ProblemKind::SharedKeysUnknown,
                detail,
                "delete the key at another agent",
            ));
        }
        Ok(())
    }

    async fn staleness_warning(&self) -> Result<Option<&'static str>, Error> {
        if self.catalog.is_cut_off().await? {
            return Ok(Some("possibly stale: this node is cut off from its cluster"));
        }
        let warning = "possibly stale: some members have been missing since this node restarted";
        Ok((!self.catalog.state_gaps().await?.missing.is_empty()).then_some(warning))
    }

    /// Returns the handle for a write, unless this agent refuses writes.
    pub(crate) fn writable_shared(&self) -> Result<SharedKeys, Problem> {
        if !self.accepts_shared_writes {
            let fix = "write at another agent, or restart this one with `shared_writes` on";
            return Err(Problem::new(
                ProblemKind::WriteRefused,
                "this agent does not write shared keys",
                fix,
            ));
        }
        Ok(self.node.shared()?)
    }

    pub(crate) async fn confirm_shared(&self, writes: &[SharedWrite], wait: Duration) -> Confirmation {
        let confirm_all = async {
            if !self.node.shared()?.status().await?.has_peers && self.catalog.state_gaps().await?.is_empty() {
                return Ok(Confirmation::Alone);
            }
            for write in writes {
                write.confirmed().await?;
            }
            Ok::<_, Error>(Confirmation::Confirmed)
        };
        // The writes have taken effect, so not even a stop of the node may look like a refusal.
        timeout(wait, confirm_all).await.ok().and_then(Result::ok).unwrap_or(Confirmation::TimedOut)
    }

    /// Waits for `event` as a blocking query, and returns whether it came within `wait`.
    pub(super) async fn block_on_shared(
        &self,
        wait: Duration,
        event: impl Future<Output = Result<(), Error>>,
    ) -> Result<bool, Problem> {
        let _permit =
            self.watcher_permits.try_acquire().map_err(|_| Problem::too_many_watchers(self.max_watchers))?;
        tokio::select! {
            biased;
            problem = self.wait_for_shutdown() => Err(problem),
            result = timeout(wait, event) => Ok(result.ok().transpose()?.is_some()),
        }
    }
}
