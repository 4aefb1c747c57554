//! The agent's rules for reading and writing shared keys, which its own API and the Consul API have in common.

use std::time::Duration;

use tidings::Error;
use tidings::internal::shared::{SharedScope, is_own_index, list_scope, peek, peek_index, scope_changed};
use tidings::internal::{may_miss_running_member, unheard_seeds};
use tidings::shared::{SharedError, SharedKeys, SharedListing, SharedWrite};
use tokio::time::timeout;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;

/// How long a write waits for its confirmation, unless the request says otherwise.
pub(crate) const DEFAULT_CONFIRMATION_WAIT: Duration = Duration::from_secs(10);
pub(crate) const UNCONFIRMED_WARNING: &str = "the write has taken effect on this node, but no other node has confirmed it, so it can be lost with this node";
/// The longest wait of a query whose index this agent did not issue. The client may lack a change that this agent
/// already has, but an immediate answer would turn its loop into a busy one.
const FOREIGN_INDEX_WAIT: Duration = Duration::from_secs(1);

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
    /// The request wrote nothing, for example because it deleted an unknown name.
    NothingWritten,
    TimedOut,
}

impl AppState {
    /// Waits up to `wait` for the keys in `scope` to differ from what a client got with `known_index`.
    pub(crate) async fn wait_for_shared_change(
        &self,
        scope: &SharedScope,
        known_index: u64,
        wait: Duration,
    ) -> Result<(), Problem> {
        if known_index == 0 {
            return Ok(());
        }
        let shared = self.node.shared()?;
        let index = peek_index(&shared, scope)?;
        if known_index < index && is_own_index(&shared, known_index)? {
            return Ok(());
        }
        let wait = if known_index == index { wait } else { wait.min(FOREIGN_INDEX_WAIT) };
        self.block_on_shared(wait, scope_changed(&shared, scope.clone(), index)).await.map(drop)
    }

    /// Lists the shared keys in `scope`.
    pub(crate) async fn read_shared(&self, scope: &SharedScope) -> Result<SharedRead, Problem> {
        let shared = self.node.shared()?;
        if !self.catalog.state_gaps().await?.has_joined
            && self.is_ready().await?
            && shared.status().await?.is_holder
        {
            let listing = peek(&shared, scope)?;
            let warning =
                "possibly stale: this node has not joined its cluster, so these are the keys that it saved";
            return Ok(SharedRead { listing, warning: Some(warning) });
        }
        match list_scope(&shared, scope.clone()).await {
            Ok(listing) => Ok(SharedRead { listing, warning: self.staleness_warning().await? }),
            Err(error @ Error::Shared(SharedError::NotJoined)) => {
                let seeds = unheard_seeds(&self.node).await?.join(", ");
                let cause = if seeds.is_empty() { seeds } else { format!(" (no answer from {seeds})") };
                let fix = error.suggested_fix().unwrap_or_default();
                Err(Problem::new(ProblemKind::SharedKeysUnknown, format!("{error}{cause}"), &fix))
            }
            Err(error) => Err(error.into()),
        }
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
        let warning = "possibly stale: some members have been missing since this node started";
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
        if writes.iter().all(|write| write.record().is_none()) {
            return Confirmation::NothingWritten;
        }
        // The writes have taken effect, so not even a stop of the node may look like a refusal.
        if self.is_only_participant().await.unwrap_or(false) {
            return Confirmation::Alone;
        }
        let confirm_all = async {
            for write in writes {
                write.confirmed().await?;
            }
            Ok::<_, Error>(Confirmation::Confirmed)
        };
        timeout(wait, confirm_all).await.ok().and_then(Result::ok).unwrap_or(Confirmation::TimedOut)
    }

    async fn is_only_participant(&self) -> Result<bool, Error> {
        Ok(!self.node.shared()?.status().await?.has_peers
            && self.catalog.state_gaps().await?.has_joined
            && !may_miss_running_member(&self.node).await?)
    }

    /// Waits for `event` as a blocking query, and returns whether it came within `wait`.
    pub(crate) async fn block_on_shared(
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
