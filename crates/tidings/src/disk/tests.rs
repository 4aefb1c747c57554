//! Tests of what a node recovers from its data directory after power cuts, damage and a full disk.

use std::fs;
use std::path::Path;

use tidings_core::{Entry, Generation, Key, SavePayload, SavedChanges, Value, Version};

use super::fake::{DiskImage, FakeDisk};
use super::file_formats::tests::{node_name, saved_state};
use super::journal::RECORD_COUNT_FILE;
use super::*;

fn open_fake_disk(fake_disk: &FakeDisk) -> (Disk, RecoveredState) {
    <Disk>::from_files(Box::new(fake_disk.clone()), Path::new(""), &node_name(), None, None)
        .expect("the disk opens whatever its contents")
}

/// Returns a state with the given generation and version, and one value of `value_len` bytes.
fn sample_state(generation: u64, version: u64, value_len: usize) -> SavedState {
    let value = Value::from("x".repeat(value_len).into_bytes());
    let entries = vec![(Key::new("key").unwrap(), Entry::new(Some(value), Version(version)))];
    SavedState {
        generation: Generation(generation),
        max: Version(version),
        gc: Version(0),
        entries,
        ..saved_state()
    }
}

/// Returns successive states of three incarnations of a node, whose sizes grow and shrink.
fn states_of_three_incarnations(large_value_len: usize) -> Vec<SavedState> {
    let writes = [
        (5, 1, 9),
        (5, 2, large_value_len),
        (5, 3, 2),
        (6, 3, 2),
        (6, 4, large_value_len),
        (9, 5, 30),
        (9, 6, 31),
    ];
    writes.map(|(generation, version, value_len)| sample_state(generation, version, value_len)).to_vec()
}

#[test]
fn reopening_recovers_the_saved_state_and_peers() {
    let dir = tempfile::tempdir().unwrap();
    let peers = vec!["10.0.0.7:8434".parse().unwrap(), "[::1]:9".parse().unwrap()];
    {
        let (disk, recovered) = <Disk>::open(dir.path(), &node_name(), None).unwrap();
        assert!(recovered.saved_state.is_none() && recovered.peers.addresses.is_empty());
        for saved in states_of_three_incarnations(20_000) {
            disk.save(&saved).unwrap();
        }
        disk.save_addresses(PEER_ADDRESSES_FILE, &peers).unwrap();
        assert!(matches!(<Disk>::open(dir.path(), &node_name(), None), Err(Error::DataDirInUse { .. })));
    }
    let (_disk, recovered) = <Disk>::open(dir.path(), &node_name(), None).unwrap();
    assert_eq!(
        (recovered.saved_state, recovered.peers.addresses),
        (states_of_three_incarnations(0).pop(), peers)
    );
    assert!(recovered.damage.quarantined_files.is_empty() && recovered.damage.recoverable_damage.is_empty());
}

#[test]
fn different_node_name_is_rejected_without_a_declared_rename() {
    let dir = tempfile::tempdir().unwrap();
    <Disk>::open(dir.path(), &node_name(), None).unwrap().0.save(&saved_state()).unwrap();
    let other_name = NodeName::new("api-2").unwrap();
    assert!(
        matches!(<Disk>::open(dir.path(), &other_name, None), Err(Error::DataDirOfAnother { owner, .. }) if owner == "api-1")
    );
    let (disk, recovered) = <Disk>::open(dir.path(), &other_name, Some(&node_name())).unwrap();
    assert_eq!(recovered.saved_state.as_ref().map(|saved| saved.generation), Some(saved_state().generation));
    disk.save(&saved_state()).unwrap();
    drop(disk);
    assert!(<Disk>::open(dir.path(), &other_name, None).is_ok(), "it is its own from then on");
}

/// Cuts the power after every disk operation, with torn sectors, NULs in place of unsynced bytes, and lost
/// renames. The node must recover either the last acknowledged state or the state that it was saving, and
/// must be able to save again.
#[test]
fn recovers_the_old_or_new_state_after_a_power_cut() {
    let make_peers =
        |count: u16| -> Vec<SocketAddr> { (1..=count).map(|port| ([10, 0, 0, 7], port).into()).collect() };
    let mut power_cut_count = 0;
    let mut damaged_slot_count = 0;
    for large_value_len in [300, 9_000] {
        let fake_disk = FakeDisk::default();
        let first_operation = fake_disk.operation_count();
        let (mut disk, recovered) = open_fake_disk(&fake_disk);
        // Each entry is the operation count at which a state was acknowledged, and that state.
        let mut acknowledged_states = vec![(first_operation, recovered.saved_state)];
        let mut acknowledged_peers = vec![(first_operation, recovered.peers.addresses)];
        for (step, saved) in (1..).zip(states_of_three_incarnations(large_value_len)) {
            if acknowledged_states
                .last()
                .unwrap()
                .1
                .as_ref()
                .is_some_and(|previous| previous.generation < saved.generation)
            {
                disk = open_fake_disk(&fake_disk).0;
            }
            disk.save(&saved).unwrap();
            acknowledged_states.push((fake_disk.operation_count(), Some(saved)));
            disk.save_addresses(PEER_ADDRESSES_FILE, &make_peers(10 - step)).unwrap();
            acknowledged_peers.push((fake_disk.operation_count(), make_peers(10 - step)));
        }
        for cut_point in first_operation..=fake_disk.operation_count() {
            let last_acknowledged = acknowledged_states
                .iter()
                .rposition(|(acknowledged_at, _)| *acknowledged_at <= cut_point)
                .unwrap();
            let allowed_states: Vec<_> =
                acknowledged_states[last_acknowledged..].iter().take(2).map(|(_, saved)| saved).collect();
            let last_peers_index = acknowledged_peers
                .iter()
                .rposition(|(acknowledged_at, _)| *acknowledged_at <= cut_point)
                .unwrap();
            for image in fake_disk.images_after_power_cut(cut_point) {
                let surviving_disk = FakeDisk::from_image(&image);
                let (disk, recovered) = open_fake_disk(&surviving_disk);
                assert!(
                    allowed_states.contains(&&recovered.saved_state),
                    "{cut_point}: {:?} in the place of {allowed_states:?}",
                    recovered.saved_state
                );
                assert!(
                    acknowledged_peers[last_peers_index..]
                        .iter()
                        .take(2)
                        .any(|(_, peers)| *peers == recovered.peers.addresses),
                    "{cut_point}"
                );
                power_cut_count += 1;
                damaged_slot_count +=
                    u32::from(recovered.damage.recoverable_damage == [RecoverableDamage::DamagedStateSlot]);
                let next_state = sample_state(4_000_000_000_000, 7, 40);
                disk.save(&next_state).unwrap();
                assert_eq!(
                    open_fake_disk(&surviving_disk).1.saved_state,
                    Some(next_state),
                    "it goes on from there"
                );
            }
        }
    }
    println!("{power_cut_count} power cuts; one slot was not whole in {damaged_slot_count}");
    assert!(power_cut_count > 5_000 && damaged_slot_count > 2_000, "{power_cut_count}, {damaged_slot_count}");
}

/// Flips each bit of each of the two state files (slots) in turn, and expects the state from the other slot.
/// If both slots are damaged, both are moved aside.
#[test]
fn one_damaged_state_file_loses_no_data() {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    let states = states_of_three_incarnations(40);
    for saved in &states {
        disk.save(saved).unwrap();
        let image = fake_disk.images_after_power_cut(fake_disk.operation_count()).pop().unwrap();
        for slot in STATE_SLOT_FILES {
            let slot_len =
                file_formats::decode_state_slot(&image[slot]).map_or(0, |(_, body)| body.len() + 24);
            for bit in 0..8 * slot_len {
                let mut image = image.clone();
                image.get_mut(slot).unwrap()[bit / 8] ^= 1 << (bit % 8);
                let (_, recovered) = open_fake_disk(&FakeDisk::from_image(&image));
                let recovered_state = recovered.saved_state.expect("the other one is whole");
                assert!(
                    recovered.damage.recoverable_damage == [RecoverableDamage::DamagedStateSlot]
                        && recovered.damage.quarantined_files.is_empty()
                );
                assert_eq!(&recovered_state, saved, "{slot}, bit {bit}");
            }
        }
        let damaged_image: DiskImage =
            image.into_iter().map(|(file, bytes)| (file, bytes[..10].to_vec())).collect();
        let surviving_disk = FakeDisk::from_image(&damaged_image);
        let (disk, recovered) = open_fake_disk(&surviving_disk);
        assert_eq!(
            (
                recovered.saved_state,
                recovered.damage.quarantined_files.len(),
                recovered.damage.recoverable_damage
            ),
            (None, 2, vec![])
        );
        assert_eq!(
            surviving_disk.read(recovered.damage.quarantined_files[0].to_str().unwrap()).unwrap(),
            Some(damaged_image[STATE_SLOT_FILES[0]].clone())
        );
        disk.save(saved).unwrap();
        assert_eq!(open_fake_disk(&surviving_disk).1.saved_state.as_ref(), Some(saved));
    }
}

/// If one of the two state files (slots) is unreadable, the other is used. If both are unreadable, the node
/// refuses to start and moves no file aside.
#[test]
fn open_fails_only_if_both_state_files_are_unreadable() {
    for slot in [0, 1] {
        let fake_disk = FakeDisk::default();
        let disk = open_fake_disk(&fake_disk).0;
        for saved in &states_of_three_incarnations(40)[..2] {
            disk.save(saved).unwrap();
        }
        fake_disk.set_unreadable(STATE_SLOT_FILES[slot]);
        let (_, recovered) = open_fake_disk(&fake_disk);
        assert!(
            recovered.damage.recoverable_damage == [RecoverableDamage::DamagedStateSlot]
                && states_of_three_incarnations(40)[..2].contains(&recovered.saved_state.unwrap())
        );
        fake_disk.set_unreadable(STATE_SLOT_FILES[1 - slot]);
        let open_result = <Disk>::from_files(Box::new(fake_disk), Path::new(""), &node_name(), None, None);
        assert!(matches!(open_result, Err(Error::DataDir { .. })));
    }
}

/// Lets the disk run out of space at various points during a save. The save fails, the previous state
/// survives, and the node can save again once there is free space.
#[test]
fn a_save_on_a_full_disk_keeps_the_previous_state() {
    let states = states_of_three_incarnations(700);
    for free_bytes in (0..1_500).step_by(17) {
        let fake_disk = FakeDisk::default();
        let disk = open_fake_disk(&fake_disk).0;
        fake_disk.set_free_space(Some(free_bytes));
        let mut last_saved = None;
        for saved in &states {
            let result = disk.save(saved);
            for image in fake_disk.images_after_power_cut(fake_disk.operation_count()) {
                let recovered = open_fake_disk(&FakeDisk::from_image(&image)).1.saved_state;
                // A save that failed at its second slot may have written the first one.
                assert!(
                    recovered == last_saved || recovered.as_ref() == Some(saved),
                    "room for {free_bytes}"
                );
                assert!(result.is_err() || recovered.as_ref() == Some(saved));
            }
            if result.is_err() {
                fake_disk.set_free_space(None);
                disk.save(saved).expect("there is room again");
                fake_disk.set_free_space(Some(free_bytes));
            }
            last_saved = Some(saved.clone());
        }
        fake_disk.set_free_space(Some(0));
        for _ in 0..4 {
            disk.save(&states[6]).expect("what had room once needs no more");
        }
    }
}

/// A node can start and save on a full disk, as long as its state does not grow.
#[test]
fn node_starts_on_a_full_disk() {
    let fake_disk = FakeDisk::default();
    open_fake_disk(&fake_disk).0.save(&states_of_three_incarnations(40)[1]).unwrap();
    fake_disk.set_free_space(Some(0));
    let (disk, recovered) = open_fake_disk(&fake_disk);
    assert_eq!(recovered.saved_state.as_ref(), Some(&states_of_three_incarnations(40)[1]));
    let next_state = SavedState { generation: Generation(6), ..states_of_three_incarnations(40)[1].clone() };
    disk.save(&next_state).unwrap();
    assert_eq!(open_fake_disk(&fake_disk).1.saved_state, Some(next_state));
}

/// Returns changes that set `key` to a value of `value_len` bytes at `version`.
fn sample_changes(key: &str, version: u64, value_len: usize) -> SavedChanges {
    let value = Value::from("y".repeat(value_len).into_bytes());
    let entries = vec![(Key::new(key).unwrap(), Entry::new(Some(value), Version(version)))];
    SavedChanges {
        state: SavedState { max: Version(version), entries, ..sample_state(5, 1, 9) },
        dropped: Vec::new(),
    }
}

/// Cuts the power while changes are appended to the journal, and while a full save replaces the journal.
#[test]
fn recovers_all_acknowledged_changes_after_a_power_cut() {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    let mut saved = sample_state(5, 1, 9);
    disk.save(&saved).unwrap();
    let mut acknowledged_states = vec![(fake_disk.operation_count(), saved.clone())];
    let mut full_save_count = 0;
    for version in 2..9 {
        let changes =
            sample_changes(&format!("key-{}", version % 3), version, 5_000 * usize::from(version == 4));
        saved = saved.with_changes([changes.clone()]);
        if disk.remaining_journal_bytes() > 5_100 {
            disk.save_changes(&changes).unwrap();
        } else {
            full_save_count += 1;
            disk.save(&saved).unwrap();
        }
        acknowledged_states.push((fake_disk.operation_count(), saved.clone()));
    }
    assert_eq!(full_save_count, 1);
    for cut_point in acknowledged_states[0].0..=fake_disk.operation_count() {
        let last_acknowledged = acknowledged_states
            .iter()
            .rposition(|(acknowledged_at, _)| *acknowledged_at <= cut_point)
            .unwrap();
        let allowed_states =
            &acknowledged_states[last_acknowledged..acknowledged_states.len().min(last_acknowledged + 2)];
        for image in fake_disk.images_after_power_cut(cut_point) {
            let recovered = open_fake_disk(&FakeDisk::from_image(&image)).1;
            assert!(
                allowed_states.iter().any(|(_, saved)| Some(saved) == recovered.saved_state.as_ref()),
                "{cut_point}"
            );
            assert!(recovered.damage.lost_write_warnings().is_empty(), "{cut_point}: {:?}", recovered.damage);
        }
    }
}

/// Returns the files that a crash leaves on the fake disk: a state snapshot at version 1, and one journal
/// record for each of the versions 2 to 4.
fn image_with_journal_records() -> DiskImage {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    for version in 2..5 {
        disk.save_changes(&sample_changes("key", version, 9)).unwrap();
    }
    fake_disk.images_after_power_cut(fake_disk.operation_count()).pop().unwrap()
}

/// Opens a fake disk that holds the files in `image`. Returns the version of the recovered state, and the
/// non-fatal file damage that recovery reported.
fn recover_version_and_damage(image: &DiskImage) -> (u64, Vec<RecoverableDamage>) {
    let recovered = open_fake_disk(&FakeDisk::from_image(image)).1;
    (recovered.saved_state.unwrap().max.0, recovered.damage.recoverable_damage)
}

#[test]
fn reports_damage_to_any_byte_of_a_journal_record() {
    let image = image_with_journal_records();
    for record in 0..3 {
        let start = 4_096 * record;
        let (_, _, body_len) = file_formats::decode_record_header(&image[JOURNAL_FILE][start..]).unwrap();
        for byte in start..start + file_formats::RECORD_OVERHEAD_BYTES + body_len as usize {
            let mut image = image.clone();
            image.get_mut(JOURNAL_FILE).unwrap()[byte] ^= 1;
            assert_eq!(
                recover_version_and_damage(&image),
                (1 + record as u64, vec![RecoverableDamage::LostJournalRecords]),
                "byte {byte}"
            );
        }
    }
}

/// The file with the journal's record count can be missing, because earlier releases do not write it and a
/// power cut can lose it.
#[test]
fn detects_journal_damage_when_the_count_file_is_missing() {
    let mut image = image_with_journal_records();
    image.remove(RECORD_COUNT_FILE).unwrap();
    let recover_after = |edit: fn(&mut Vec<u8>)| {
        let mut image = image.clone();
        edit(image.get_mut(JOURNAL_FILE).unwrap());
        recover_version_and_damage(&image)
    };
    assert_eq!(recover_after(|_| {}), (4, vec![]));
    assert_eq!(
        recover_after(|journal| journal[4_096 + 40] ^= 1),
        (2, vec![RecoverableDamage::LostJournalRecords])
    );
    assert_eq!(
        recover_after(|journal| journal[2 * 4_096 + 40] ^= 1),
        (3, vec![RecoverableDamage::DamagedJournalEnd])
    );
    assert_eq!(
        recover_after(|journal| journal.truncate(4_096)),
        (2, vec![RecoverableDamage::DamagedJournalEnd])
    );
}

#[test]
fn reports_a_journal_that_is_truncated_or_deleted_with_its_count() {
    let edits: [fn(PathBuf); 2] =
        [|path| fs::write(path, "").unwrap(), |path| fs::remove_file(path).unwrap()];
    for edit in edits {
        let dir = tempfile::tempdir().unwrap();
        let open = || <Disk>::open(dir.path(), &node_name(), None).unwrap();
        let disk = open().0;
        disk.save(&sample_state(5, 1, 9)).unwrap();
        disk.save_changes(&sample_changes("key", 2, 9)).unwrap();
        drop(disk);
        edit(dir.path().join(JOURNAL_FILE));
        edit(dir.path().join(RECORD_COUNT_FILE));
        assert!(<Disk>::inspect_completed_writes(dir.path(), node_name()).is_err());
        let (disk, recovered) = open();
        assert_eq!(recovered.damage.recoverable_damage, [RecoverableDamage::LostJournalRecords]);
        disk.save(&sample_state(6, 1, 9)).unwrap();
        drop(disk);
        // A power cut can lose the count, which leaves only a blank journal.
        edit(dir.path().join(RECORD_COUNT_FILE));
        assert_eq!(open().1.damage.recoverable_damage, []);
    }
}

/// A disk that was full at the first start leaves the journal and its count empty.
#[test]
fn reports_no_damage_for_a_journal_that_was_never_preallocated() {
    let mut image = image_with_journal_records();
    image.extend([JOURNAL_FILE, RECORD_COUNT_FILE].map(|file| (file.to_owned(), Vec::new())));
    image.insert(LOCK_FILE.to_owned(), vec![0]);
    assert_eq!(recover_version_and_damage(&image), (1, vec![]));
}

#[test]
fn reports_snapshots_that_are_older_than_the_journal_or_its_count() {
    let old_image = image_with_journal_records();
    let fake_disk = FakeDisk::from_image(&old_image);
    let disk = open_fake_disk(&fake_disk).0;
    for version in 5..8 {
        disk.save(&sample_state(5, version, 9)).unwrap();
    }
    disk.save_changes(&sample_changes("key", 8, 9)).unwrap();
    for newer_file in [JOURNAL_FILE, RECORD_COUNT_FILE] {
        let mut image = old_image.clone();
        image.insert(newer_file.to_owned(), fake_disk.read(newer_file).unwrap().unwrap());
        let restored_disk = FakeDisk::from_image(&image);
        let (disk, recovered) = open_fake_disk(&restored_disk);
        assert_eq!(recovered.damage.recoverable_damage, [RecoverableDamage::LostJournalRecords]);
        disk.save(&sample_state(6, 9, 9)).unwrap();
        // A power cut undoes the unsynced write of the count.
        restored_disk.write(RECORD_COUNT_FILE, 0, &image[RECORD_COUNT_FILE]).unwrap();
        assert_eq!(open_fake_disk(&restored_disk).1.damage.recoverable_damage, [], "{newer_file}");
    }
}

#[test]
fn reports_no_damage_for_a_directory_without_a_journal() {
    let mut image = image_with_journal_records();
    image.retain(|file, _| STATE_SLOT_FILES.contains(&file.as_str()));
    let fake_disk = FakeDisk::from_image(&image);
    // The second start finds the empty journal that the first one created.
    for _ in 0..2 {
        assert_eq!(open_fake_disk(&fake_disk).1.damage.recoverable_damage, []);
    }
}

/// After a downgrade, the older release writes newer state snapshots, but leaves the journal's outdated
/// record count in place.
#[test]
fn ignores_a_stale_journal_record_count() {
    let mut image = image_with_journal_records();
    for slot in STATE_SLOT_FILES {
        let body = file_formats::encode_state(&node_name(), &sample_state(6, 9, 9));
        image.insert(
            slot.to_owned(),
            file_formats::encode_state_slot(2, body.len(), [body]).flatten().collect(),
        );
    }
    assert_eq!(recover_version_and_damage(&image), (9, vec![]));
}

/// `kill -9` can interrupt a long write, because the kernel checks for fatal signals between pages.
#[test]
fn interrupted_multi_block_append_is_not_reported_as_damage() {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    let mut image = fake_disk.images_after_power_cut(fake_disk.operation_count()).pop().unwrap();
    disk.save_changes(&sample_changes("key", 2, 5_000)).unwrap();
    let journal_bytes = fake_disk.read(JOURNAL_FILE).unwrap().unwrap();
    image.get_mut(JOURNAL_FILE).unwrap()[..4_096].copy_from_slice(&journal_bytes[..4_096]);
    assert_eq!(recover_version_and_damage(&image), (1, vec![]));
}

#[test]
fn failed_journal_preallocation_is_not_reported_as_damage() {
    let mut image = image_with_journal_records();
    image.get_mut(JOURNAL_FILE).unwrap().truncate(4_096);
    let fake_disk = FakeDisk::from_image(&image);
    let disk = open_fake_disk(&fake_disk).0;
    fake_disk.set_free_space(Some(0));
    disk.save(&sample_state(6, 1, 9)).unwrap();
    disk.save_changes(&sample_changes("key", 2, 9)).unwrap();
    assert_eq!(disk.remaining_journal_bytes(), 0);
    assert_eq!(open_fake_disk(&fake_disk).1.damage.recoverable_damage, []);
}

/// A permission error on the journal must fail the start. Starting without the journal would lose its writes,
/// although the operator could keep them with a simple `chown`.
#[test]
fn refuses_to_start_without_permission_to_read_the_journal() {
    let fake_disk = FakeDisk::from_image(&image_with_journal_records());
    fake_disk.fail_reads(JOURNAL_FILE, io::ErrorKind::PermissionDenied);
    let error = <Disk>::from_files(Box::new(fake_disk.clone()), Path::new("data"), &node_name(), None, None)
        .unwrap_err();
    assert_eq!(error.to_string(), "cannot use the data directory data: journal: permission denied");
    assert_eq!(fake_disk.images_after_power_cut(fake_disk.operation_count()), [image_with_journal_records()]);
}

#[test]
fn retries_a_failed_read_of_the_journal() {
    let fake_disk = FakeDisk::from_image(&image_with_journal_records());
    fake_disk.fail_next_read(JOURNAL_FILE);
    let recovered = open_fake_disk(&fake_disk).1;
    assert_eq!(recovered.saved_state.unwrap().max, Version(4));
    assert!(matches!(
        recovered.damage.recoverable_damage[..],
        [RecoverableDamage::JournalReadRetried { .. }]
    ));
}

#[test]
fn a_damaged_member_list_is_reported_once() {
    let mut image = image_with_journal_records();
    image.insert(MEMBER_NAMES_FILE.to_owned(), b"damage".to_vec());
    let fake_disk = FakeDisk::from_image(&image);
    assert!(matches!(
        open_fake_disk(&fake_disk).1.damage.recoverable_damage[..],
        [RecoverableDamage::UnusableNodeListFile { file: MEMBER_NAMES_FILE, .. }]
    ));
    assert_eq!(open_fake_disk(&fake_disk).1.damage.recoverable_damage, []);
}

#[test]
fn journal_records_of_an_older_snapshot_are_not_replayed() {
    let fake_disk = FakeDisk::from_image(&image_with_journal_records());
    open_fake_disk(&fake_disk).0.save(&sample_state(5, 9, 9)).unwrap();
    let recovered = open_fake_disk(&fake_disk).1;
    assert_eq!(
        (recovered.saved_state, recovered.damage.recoverable_damage),
        (Some(sample_state(5, 9, 9)), vec![])
    );
}

/// A nearly full disk can still fit a small state, although it cannot fit one journal block.
#[test]
fn saves_full_snapshots_when_the_journal_does_not_fit() {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    fake_disk.set_free_space(Some(300));
    disk.save(&sample_state(5, 1, 9)).unwrap();
    assert_eq!(disk.remaining_journal_bytes(), 0);
    assert!(disk.save_changes(&sample_changes("key", 2, 9)).is_err());
    disk.save(&sample_state(5, 2, 9)).unwrap();
    assert_eq!(open_fake_disk(&fake_disk).1.saved_state, Some(sample_state(5, 2, 9)));
}

/// The sequence numbers of state snapshots restart when both state files are damaged. Old journal records
/// must not be applied to a later snapshot that reuses their number.
#[test]
fn journal_is_ignored_after_both_state_files_are_lost() {
    let fake_disk = FakeDisk::default();
    let disk = open_fake_disk(&fake_disk).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    for version in 2..5 {
        disk.save_changes(&sample_changes("lost", version, 9)).unwrap();
    }
    let mut image = fake_disk.images_after_power_cut(fake_disk.operation_count()).pop().unwrap();
    for slot in STATE_SLOT_FILES {
        image.get_mut(slot).unwrap().truncate(10);
    }
    let surviving_disk = FakeDisk::from_image(&image);
    let (disk, recovered) = open_fake_disk(&surviving_disk);
    assert_eq!((recovered.saved_state, recovered.damage.quarantined_files.len()), (None, 2));
    disk.save(&sample_state(9, 1, 9)).unwrap();
    assert_eq!(open_fake_disk(&surviving_disk).1.saved_state, Some(sample_state(9, 1, 9)));
}

#[test]
fn missing_state_files_are_reported_if_any_other_file_shows_use() {
    for survivor in [LOCK_FILE, JOURNAL_FILE, RECORD_COUNT_FILE, PEER_ADDRESSES_FILE] {
        let dir = tempfile::tempdir().unwrap();
        let open = || <Disk>::open(dir.path(), &node_name(), None).unwrap();
        // A start that saves nothing leaves the directory new.
        drop(open());
        let (disk, recovered) = open();
        assert_eq!(recovered.damage.recoverable_damage, []);
        disk.save(&saved_state()).unwrap();
        disk.save_addresses(PEER_ADDRESSES_FILE, &[]).unwrap();
        drop(disk);
        for entry in fs::read_dir(&dir).unwrap().flatten().filter(|entry| entry.file_name() != survivor) {
            fs::remove_file(entry.path()).unwrap();
        }
        drop(open());
        let (disk, recovered) = open();
        assert_eq!(recovered.damage.recoverable_damage, [RecoverableDamage::MissingState], "{survivor}");
        disk.save(&saved_state()).unwrap();
        drop(disk);
        assert_eq!(open().1.damage.recoverable_damage, [], "{survivor}");
    }
}

#[test]
fn a_save_restores_each_vanished_file_and_survives_a_power_cut() {
    for file in STATE_SLOT_FILES.into_iter().chain([JOURNAL_FILE]) {
        let fake_disk = FakeDisk::default();
        let disk = open_fake_disk(&fake_disk).0;
        let changes = [sample_changes("before", 2, 9), sample_changes("after", 3, 9)];
        disk.save_own_state(SavePayload::Whole(sample_state(5, 1, 9))).unwrap();
        disk.save_own_state(SavePayload::Changes(changes[0].clone())).unwrap();
        fake_disk.remove(file).unwrap();
        let removed_at = fake_disk.operation_count();
        disk.save_own_state(SavePayload::Changes(changes[1].clone())).unwrap();
        for cut_point in removed_at..fake_disk.operation_count() {
            for image in fake_disk.images_after_power_cut(cut_point) {
                let (version, damage) = recover_version_and_damage(&image);
                assert!(version >= 2 || damage.contains(&RecoverableDamage::LostJournalRecords), "{file}");
            }
        }
        for image in fake_disk.images_after_power_cut(fake_disk.operation_count()) {
            let recovered = open_fake_disk(&FakeDisk::from_image(&image)).1;
            assert_eq!(recovered.saved_state, Some(sample_state(5, 1, 9).with_changes(changes.clone())));
            assert_eq!(recovered.damage.recoverable_damage, [], "{file}");
        }
    }
}

/// Opens `dir` and saves a state in it, and then deletes all its files.
#[cfg(unix)]
fn open_and_empty(dir: &Path) -> Disk {
    let disk = <Disk>::open(dir, &node_name(), None).unwrap().0;
    disk.save_own_state(SavePayload::Whole(sample_state(5, 1, 9))).unwrap();
    for entry in fs::read_dir(dir).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    disk
}

#[test]
#[cfg(unix)]
fn an_emptied_directory_is_locked_again() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open_and_empty(dir.path());
    disk.restore_own_state().unwrap();
    assert!(matches!(<Disk>::open(dir.path(), &node_name(), None), Err(Error::DataDirInUse { .. })));
    assert!(!disk.has_vanished_files());
}

#[test]
#[cfg(unix)]
fn saves_fail_while_another_node_has_taken_the_emptied_directory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open_and_empty(dir.path());
    let changes = sample_changes("key", 2, 9);
    let other_disk = <Disk>::open(dir.path(), &node_name(), None).unwrap().0;
    let error = disk.save_own_state(SavePayload::Changes(changes.clone())).unwrap_err();
    assert!(error.to_string().contains("another node"), "{error}");

    drop(other_disk);
    disk.save_own_state(SavePayload::Changes(changes.clone())).unwrap();
    drop(disk);
    let recovered = <Disk>::open(dir.path(), &node_name(), None).unwrap().1;
    assert_eq!(recovered.saved_state, Some(sample_state(5, 1, 9).with_changes([changes])));
}
