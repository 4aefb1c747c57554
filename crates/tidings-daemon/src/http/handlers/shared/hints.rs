//! Explains answers about shared keys that are correct, but probably not what the user wanted.

use tidings::internal::shared::{SavedMap, SharedScope, SharedStore, default_cluster_warning, peek};
use tidings_api::likely_mistakes::{describe_shared_namesake, describe_wildcard_prefix};
use tidings_api::text_format::{format_count, shell_quote};

use crate::http::state::AppState;

pub(super) const NEVER_WRITTEN: &str =
    "this agent has never seen a shared key, so the store is either new or lost";
pub(super) const NOTHING_DELETED: &str = "this agent has never seen that name: give a whole name, not a prefix, and if the \
    key was just set at another agent, delete it there";

impl AppState {
    /// Points to the shared key `name` if it exists, for a request about an owned key.
    pub(crate) fn shared_namesake_hint(&self, name: &str, command: &str) -> Option<String> {
        let store = peek(&self.node.shared().ok()?).ok()?;
        (!SharedScope::Key(name.to_owned()).is_empty(&store)).then(|| describe_shared_namesake(name, command))
    }

    /// Says that deleting the key `name` has left the folder of that name.
    pub(super) fn remaining_folder_hint(&self, name: &str) -> Option<String> {
        let folder = format!("{}/", name.strip_suffix('/').unwrap_or(name));
        let count = peek(&self.node.shared().ok()?).ok()?.key_count(&folder);
        let command = format!("tidings shared delete --prefix {}", shell_quote(&folder));
        let keys = format_count(count, "key");
        (count > 0)
            .then(|| format!("the folder {folder} still has {keys}: to delete all of it, run `{command}`"))
    }

    /// Points to a node that owns a key `name`, for a request about a shared key.
    pub(super) async fn owned_namesake_hint(&self, name: &str) -> Option<String> {
        let snapshot = self.node.snapshot_with_prefix(name).await.ok()?;
        let owner = &snapshot.nodes.iter().find(|node| node.entries.contains_key(name))?.member.name;
        let name = shell_quote(name);
        Some(format!(
            "node {owner} owns a separate key of the same name: to use that one, leave out `shared`, as in \
             `tidings get {owner} {name}`"
        ))
    }

    /// Explains why `store` has no key under `prefix`, if a mistake or a lost store may be the reason.
    pub(super) async fn listing_hint(&self, prefix: &str, store: &SharedStore) -> Option<String> {
        if store.key_count(prefix) > 0 {
            return None;
        }
        if prefix.starts_with('/') {
            return Some("no shared key can begin with a slash: remove it from the prefix".to_owned());
        }
        let mistake = match describe_wildcard_prefix(prefix) {
            Some(hint) => Some(hint.to_owned()),
            None => self.owned_prefix_hint(prefix).await,
        };
        let never_written = store.is_empty().then(|| NEVER_WRITTEN.to_owned());
        never_written.into_iter().chain(mistake).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Points to a node that owns keys under `prefix`, for a listing of shared keys.
    async fn owned_prefix_hint(&self, prefix: &str) -> Option<String> {
        if prefix.is_empty() {
            return None;
        }
        let snapshot = self.node.snapshot_with_prefix(prefix).await.ok()?;
        let owner = &snapshot.nodes.iter().find(|node| !node.entries.is_empty())?.member.name;
        let prefix = shell_quote(prefix);
        Some(format!(
            "node {owner} owns separate keys with this prefix: to use those, leave out `shared`, as in \
             `tidings state --prefix {prefix}` or `tidings watch {prefix}`"
        ))
    }

    /// Warns of the default cluster name before the first write, when another name costs least.
    pub(super) async fn first_write_hint(&self) -> Option<String> {
        let warning = default_cluster_warning(self.node.cluster())?;
        let is_first_write = !self.node.shared().ok()?.status().await.ok()?.is_holder;
        (is_first_write && !self.node.status().await.ok()?.encrypted).then(|| warning.to_owned())
    }
}

/// Returns why keys that were on this agent's disk may be missing from `store`.
pub(super) fn describe_unusable_map(saved_map: SavedMap, store: &SharedStore) -> Option<&'static str> {
    match saved_map {
        SavedMap::Damaged => Some("this agent found its saved shared keys damaged when it started"),
        SavedMap::Present if store.is_empty() => {
            Some("this agent has saved shared keys before, but none is left on its disk")
        }
        SavedMap::OtherCluster => {
            Some("this agent found the shared keys of a cluster with another name when it started")
        }
        SavedMap::NoDataDir | SavedMap::Absent | SavedMap::Present => None,
    }
}
