//! Reads the shared keys that releases up to 0.1.5 saved. Their files stay in place for a rollback.

use std::path::Path;
use std::{fs, io};

use tidings_core::{SavedState, SharedRecord, SharedStore};

use crate::disk::state_format::store_owner;
use crate::disk::{Disk, FileSystem as _, JOURNAL_FILE, LOCK_FILE, OsDirectory, STATE_SLOT_FILES};
use crate::error::Error;

/// The file that has the checksum of the old files, as the new ones have taken them in.
const MIGRATION_MARKER: &str = "migrated";

/// Returns whether an earlier release has used the `shared-` directory `dir`.
pub(super) fn exist(dir: &Path) -> bool {
    STATE_SLOT_FILES.into_iter().chain([LOCK_FILE, JOURNAL_FILE]).any(|file| dir.join(file).exists())
}

/// Returns a checksum of the old files, or `None` if there are none.
pub(super) fn checksum(dir: &Path) -> Option<[u8; 4]> {
    let mut hasher = crc32fast::Hasher::new();
    for file in STATE_SLOT_FILES.into_iter().chain([JOURNAL_FILE]) {
        hasher.update(&fs::read(dir.join(file)).unwrap_or_default());
    }
    exist(dir).then(|| hasher.finalize().to_be_bytes())
}

/// Records that the new files have all that was intact in the old ones with this `checksum`.
pub(super) fn mark_as_migrated(dir: &Path, checksum: [u8; 4]) -> io::Result<()> {
    OsDirectory(dir.to_owned()).write(MIGRATION_MARKER, 0, &checksum)
}

/// Returns whether the old files are outdated without the new ones.
pub(super) fn were_migrated(dir: &Path) -> bool {
    dir.join(MIGRATION_MARKER).exists()
}

/// Returns whether the old files may have writes that the new ones lack, as they do after a rollback.
pub(super) fn may_have_unmigrated_writes(dir: &Path) -> bool {
    checksum(dir).is_some_and(|checksum| {
        fs::read(dir.join(MIGRATION_MARKER)).ok().is_none_or(|marker| marker != checksum)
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
    use std::path::PathBuf;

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
        let node = start(data_dir).await?;
        let result = node.shared()?.reader()?.get("0");
        node.stop().await;
        match result {
            Err(Error::Shared(SharedError::NotReady { .. })) => Ok(false),
            result => Ok(result?.map(|_| true).expect("the key is not denied")),
        }
    }

    #[tokio::test]
    async fn damage_counts_until_it_is_accepted_because_a_rollback_may_have_written() -> Result<(), Error> {
        for (has_migrated, content) in [(false, "garbage"), (true, "garbage"), (true, "")] {
            let data_dir = TempDir::new().unwrap();
            let dir = save_as_previous_release(data_dir.path(), 1);
            if has_migrated {
                migrate(&data_dir).await?;
            }
            for slot in STATE_SLOT_FILES {
                fs::write(dir.join(slot), content).unwrap();
            }
            assert!(!serves_old_key(&data_dir).await?);
            if has_migrated {
                fs::remove_file(dir.join("damaged")).unwrap();
                assert!(serves_old_key(&data_dir).await?);
            }
        }
        Ok(())
    }

    #[tokio::test]
    async fn old_files_do_not_stand_in_for_lost_new_ones() -> Result<(), Error> {
        for files in
            [&["journal", "journal.count"][..], &["journal", "journal.count", "state-0", "state-1", "lock"]]
        {
            let data_dir = TempDir::new().unwrap();
            let dir = save_as_previous_release(data_dir.path(), 1);
            migrate(&data_dir).await?;
            for file in files {
                fs::remove_file(dir.join("store").join(file)).unwrap();
            }
            assert!(!serves_old_key(&data_dir).await?);
        }
        Ok(())
    }
}
