//! The agent's rules for reading and writing shared keys, which its own API and the Consul API have in common.

use std::sync::Arc;
use std::time::Duration;

use tidings::internal::shared::{
    SharedItem, SharedScope, SharedStore, delete_starting_with, is_overgrown, peek, ready_store,
    scope_changed, suggest_fix_for_agent,
};
use tidings::internal::{is_only_participant, unheard_seeds};
use tidings::shared::{SharedError, SharedKeys, SharedWrite};
use tidings::{Error, Value};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::state::AppState;
use crate::http::state::shared_write_log::{Writer, write_and_log};

/// How long a write waits for its confirmation, unless the request says otherwise.
pub(crate) const DEFAULT_CONFIRMATION_WAIT: Duration = Duration::from_secs(10);
pub(crate) const CUT_OFF_WARNING: &str = "possibly stale: this node is cut off from its cluster";
pub(crate) const UNCONFIRMED_WARNING: &str = "the write has taken effect on this node, but no other node has confirmed it, so it can be lost with this node";
/// The longest wait of a query whose index this agent did not issue. The client may lack a change that this agent
/// already has, but an immediate answer would turn its loop into a busy one.
const FOREIGN_INDEX_WAIT: Duration = Duration::from_secs(1);
/// The size of a listing that takes about a millisecond to build.
const MAX_SMALL_LISTING_BYTES: usize = 512 << 10;
/// What a listing needs for each item, besides its value.
const LISTED_ITEM_BYTES: usize = 256;

/// The shared keys, and the reason why they may be out of date.
pub(crate) struct SharedRead {
    pub(crate) store: SharedStore,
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

/// Returns whether a listing of `items` is too large for a worker thread. It looks at a bounded number of them.
pub(crate) fn is_large_listing<'a>(mut items: impl Iterator<Item = SharedItem<'a>>) -> bool {
    let mut bytes = 0;
    items.any(|item| {
        bytes += LISTED_ITEM_BYTES + item.record().map_or(0, |record| record.value().len());
        bytes > MAX_SMALL_LISTING_BYTES
    })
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
        let (index, is_own_index) =
            peek(&shared).map(|store| (scope.index(&store), store.has_issued(known_index)))?;
        if known_index < index && is_own_index {
            return Ok(());
        }
        let wait = if known_index == index { wait } else { wait.min(FOREIGN_INDEX_WAIT) };
        self.block_on_shared(wait, scope_changed(&shared, scope.clone(), index)).await.map(drop)
    }

    /// Returns a snapshot of the shared keys.
    pub(crate) async fn read_shared(&self) -> Result<SharedRead, Problem> {
        let shared = self.node.shared()?;
        match ready_store(&shared).await {
            Ok(store) => Ok(SharedRead { store, warning: self.staleness_warning().await? }),
            Err(error @ Error::Shared(SharedError::NotJoined)) => {
                let seeds = unheard_seeds(&self.node).await?.join(", ");
                let cause = if seeds.is_empty() { seeds } else { format!(" (no answer from {seeds})") };
                let fix = suggest_fix_for_agent(&SharedError::NotJoined).unwrap_or_default();
                Err(Problem::new(ProblemKind::SharedKeysUnknown, format!("{error}{cause}"), fix))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Runs `build`, which makes a listing. A large one would hold up gossip and lookups, so it gets another thread.
    pub(crate) async fn build_listing<T: Send + 'static>(
        &self,
        is_large: bool,
        build: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        if !is_large {
            return Ok(build());
        }
        let turn = Arc::clone(&self.large_listing_turn).lock_owned().await;
        let build_in_turn = move || {
            let _turn = turn;
            build()
        };
        spawn_blocking(build_in_turn).await.map_err(|_| Error::Stopped)
    }

    /// Sets a shared key.
    pub(crate) async fn set_shared(
        &self,
        client: Writer,
        name: String,
        (value, flags): (Value, u64),
    ) -> Result<Vec<SharedWrite>, Problem> {
        client.credential.check_shared(&name)?;
        let shared = self.writable_shared()?;
        Ok(write_and_log(client, async move { shared.set_all(vec![(name, value, flags)]).await }).await?)
    }

    /// Deletes the shared keys in `scope`. Returns no write if this node has never seen one of them.
    pub(crate) async fn delete_shared(
        &self,
        client: Writer,
        scope: SharedScope,
    ) -> Result<Vec<SharedWrite>, Problem> {
        let (SharedScope::Key(name) | SharedScope::Prefix(name)) = &scope;
        client.credential.check_shared(name)?;
        let shared = self.writable_shared()?;
        let delete = async move {
            match scope {
                SharedScope::Key(name) => {
                    let write = shared.delete(&name).await?;
                    Ok(Vec::from_iter(write.record().is_some().then_some(write)))
                }
                SharedScope::Prefix(prefix) => delete_starting_with(&shared, &prefix).await,
            }
        };
        let writes = write_and_log(client, delete).await?;
        if writes.is_empty() {
            self.check_empty_deletion().await?;
        }
        Ok(writes)
    }

    /// Fails if a deletion that found nothing to delete is no success, because the keys may exist elsewhere.
    async fn check_empty_deletion(&self) -> Result<(), Problem> {
        if !self.catalog.life_cycle().await?.is_in_contact() {
            let detail = "this node does not know that shared key, but it is cut off from its cluster";
            return Err(Problem::new(
                ProblemKind::SharedKeysUnknown,
                detail,
                "delete the key at another agent",
            ));
        }
        Ok(())
    }

    /// Returns the warning for answers about other nodes, if this node is cut off.
    pub(crate) async fn cut_off_warning(&self) -> Option<&'static str> {
        let is_in_contact = self.catalog.life_cycle().await.is_ok_and(|status| status.is_in_contact());
        (!is_in_contact).then_some(CUT_OFF_WARNING)
    }

    async fn staleness_warning(&self) -> Result<Option<&'static str>, Error> {
        if let Some(warning) = self.cut_off_warning().await {
            return Ok(Some(warning));
        }
        if is_overgrown(&self.node.shared()?)? {
            return Ok(Some(
                "possibly stale: the shared keys are too large for this node to take in its peers' writes",
            ));
        }
        let warning = "possibly stale: some members have been missing since this node started";
        Ok((!self.catalog.life_cycle().await?.missing.is_empty()).then_some(warning))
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
        if writes.is_empty() {
            return Confirmation::NothingWritten;
        }
        // The writes have taken effect, so not even a stop of the node may look like a refusal.
        if is_only_participant(&self.node).await.unwrap_or(false) {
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
