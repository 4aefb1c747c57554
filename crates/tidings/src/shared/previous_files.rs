//! Reads the shared keys that releases up to 0.1.5 saved. Their files stay in place for a rollback.

use std::io;
use std::path::Path;

use tidings_core::{SavedState, SharedRecord, SharedStore};

use crate::disk::state_format::store_owner;
use crate::disk::{Disk, FileSystem as _, LOCK_FILE, OsDirectory, STATE_SLOT_FILES};
use crate::error::Error;

/// The file whose time says when the new files last took in the old ones.
const MIGRATION_MARKER: &str = "migrated";

/// Returns whether an earlier release has used the `shared-` directory `dir`.
pub(super) fn exist(dir: &Path) -> bool {
    STATE_SLOT_FILES.into_iter().chain([LOCK_FILE, "journal"]).any(|file| dir.join(file).exists())
}

/// Records that the new files have all that the old ones have, if there are any.
pub(super) fn mark_as_migrated(dir: &Path) -> io::Result<()> {
    if exist(dir) { OsDirectory(dir.to_owned()).write(MIGRATION_MARKER, 0, b"\n") } else { Ok(()) }
}

/// Returns whether the old files are outdated without the new ones.
pub(super) fn were_migrated(dir: &Path) -> bool {
    dir.join(MIGRATION_MARKER).exists()
}

/// Returns whether the old files were never migrated, or have been written since, as in a rollback. The first save
/// of each run writes the slots.
pub(super) fn may_have_unmigrated_writes(dir: &Path) -> bool {
    let written_at = |file| dir.join(file).metadata().ok().filter(|file| file.len() > 0)?.modified().ok();
    written_at(MIGRATION_MARKER).is_none_or(|migrated_at| {
        STATE_SLOT_FILES.into_iter().any(|slot| written_at(slot) > Some(migrated_at))
    })
}

/// Returns what is intact in the node's own `dir`, and whether that may lack a write.
pub(super) fn recover(dir: &Path) -> Result<(SharedStore, bool), Error> {
    let (disk, recovered) = Disk::<SavedState>::open(dir, &store_owner(), None)?;
    let is_damaged = recovered.has_lost_writes(&disk);
    Ok((recovered.saved_state.map(to_store).unwrap_or_default(), is_damaged))
}

/// Returns the keys in a `dir` whose node may be running. Fails if a completed write is missing.
pub(super) fn inspect(dir: &Path) -> io::Result<SharedStore> {
    Ok(Disk::inspect_completed_writes(dir, store_owner())?.map(to_store).unwrap_or_default())
}

fn to_store(state: SavedState) -> SharedStore {
    let records =
        state.entries.into_iter().filter_map(|(key, entry)| SharedRecord::decode(key, entry.value?));
    records.map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::time::{Duration, SystemTime};

    use tempfile::TempDir;
    use tidings_core::{Entry, Key, Value, Version};

    use super::*;
    use crate::Node;
    use crate::shared::SharedError;
    use crate::testing::Network;

    /// Saves `count` keys as 0.1.5 does for the cluster `shop`, and returns their directory.
    fn save_as_previous_release(data_dir: &Path, count: usize) -> PathBuf {
        let dir = data_dir.join(format!("shared-{:08x}", crc32fast::hash(b"shop")));
        let fields = Value::from(b"\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x07\x03annred");
        let entry = |index| {
            let key = Key::new(&format!("tidings/shared/{index}")).unwrap();
            (key, Entry::new(Some(fields.clone()), Version(1)))
        };
        let state =
            SavedState { max: Version(1), entries: (0..count).map(entry).collect(), ..SavedState::default() };
        Disk::open(&dir, &store_owner(), None).unwrap().0.save(&state).unwrap();
        dir
    }

    async fn start(data_dir: &TempDir) -> Result<Node, Error> {
        let builder = Node::builder("ann").network(&Network::new()).cluster("shop").shared_keys(true);
        let node = builder.data_dir(data_dir.path()).start().await?;
        node.found().await?;
        Ok(node)
    }

    #[tokio::test]
    async fn store_beyond_the_limits_opens_whole_and_its_files_stay_for_a_rollback() -> Result<(), Error> {
        let data_dir = TempDir::new().unwrap();
        let dir = save_as_previous_release(data_dir.path(), 140_000);
        let node = start(&data_dir).await?;
        node.shared()?.delete("0").await?;
        node.stop().await;
        assert_eq!(inspect(&dir).unwrap().record("0").unwrap().value(), b"red");
        assert_eq!(start(&data_dir).await?.shared()?.status().await?.size.keys, 139_999);
        Ok(())
    }

    async fn migrate(data_dir: &TempDir) -> Result<(), Error> {
        let node = start(data_dir).await?;
        node.shared()?.set("size", "9").await?;
        node.stop().await;
        Ok(())
    }

    /// Returns whether a new node serves the key that 0.1.5 saved, and fails if it denies the key.
    async fn serves_old_key(data_dir: &TempDir) -> Result<bool, Error> {
        match start(data_dir).await?.shared()?.reader()?.get("0") {
            Err(Error::Shared(SharedError::NotReady { .. })) => Ok(false),
            result => Ok(result?.map(|_| true).expect("the key is not denied")),
        }
    }

    #[tokio::test]
    async fn damage_counts_unless_the_files_were_migrated_after_their_last_write() -> Result<(), Error> {
        let [earlier, later] = [SystemTime::UNIX_EPOCH, SystemTime::now() + Duration::from_secs(3_600)];
        for (has_migrated, written_at, is_served) in
            [(false, earlier, false), (true, earlier, true), (true, later, false)]
        {
            let data_dir = TempDir::new().unwrap();
            let dir = save_as_previous_release(data_dir.path(), 1);
            if has_migrated {
                migrate(&data_dir).await?;
            }
            for slot in STATE_SLOT_FILES {
                fs::write(dir.join(slot), "garbage").unwrap();
                fs::File::options()
                    .write(true)
                    .open(dir.join(slot))
                    .unwrap()
                    .set_modified(written_at)
                    .unwrap();
            }
            assert_eq!(serves_old_key(&data_dir).await?, is_served);
        }
        Ok(())
    }

    #[tokio::test]
    async fn old_files_do_not_stand_in_for_lost_new_ones() -> Result<(), Error> {
        let data_dir = TempDir::new().unwrap();
        let dir = save_as_previous_release(data_dir.path(), 1);
        migrate(&data_dir).await?;
        fs::remove_dir_all(dir.join("store")).unwrap();
        assert!(!serves_old_key(&data_dir).await?);
        Ok(())
    }
}
