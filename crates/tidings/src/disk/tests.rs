//! What a node finds in its data directory after anything that may happen to a disk.

use std::path::Path;

use tidings_core::{Entry, Generation, Key, Value, Version};

use super::fake::{DiskImage, FakeDisk};
use super::format::tests::{name, saved};
use super::journal::RECORD_COUNT_FILE;
use super::*;

fn open_fake_disk(fake: &FakeDisk) -> (Disk, RecoveredState) {
    Disk::from_files(Box::new(fake.clone()), Path::new(""), &name(), None, None)
        .expect("it opens, whatever is there")
}

/// A state of `generation` at `version`, with a value of `len` bytes.
fn sample_state(generation: u64, version: u64, len: usize) -> SavedState {
    let value = Value::from("x".repeat(len).into_bytes());
    let entries = vec![(Key::new("key").unwrap(), Entry::new(Some(value), Version(version)))];
    SavedState {
        generation: Generation(generation),
        max: Version(version),
        gc: Version(0),
        entries,
        ..saved()
    }
}

/// The states of three lives, which grow and shrink.
fn states_of_three_incarnations(len: usize) -> Vec<SavedState> {
    let writes = [(5, 1, 9), (5, 2, len), (5, 3, 2), (6, 3, 2), (6, 4, len), (9, 5, 30), (9, 6, 31)];
    writes.map(|(generation, version, len)| sample_state(generation, version, len)).to_vec()
}

#[test]
fn what_was_saved_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let peers = vec!["10.0.0.7:8434".parse().unwrap(), "[::1]:9".parse().unwrap()];
    {
        let (disk, found) = Disk::open(dir.path(), &name(), None).unwrap();
        assert!(found.saved.is_none() && found.peers.is_empty());
        for saved in states_of_three_incarnations(20_000) {
            disk.save(&saved).unwrap();
        }
        disk.save_peers(&peers).unwrap();
        assert!(matches!(Disk::open(dir.path(), &name(), None), Err(Error::DataDirInUse { .. })));
    }
    let (_disk, found) = Disk::open(dir.path(), &name(), None).unwrap();
    assert_eq!((found.saved, found.peers), (states_of_three_incarnations(0).pop(), peers));
    assert!(found.damage.quarantined_files.is_empty() && found.damage.recoveries.is_empty());
}

#[test]
fn another_nodes_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Disk::open(dir.path(), &name(), None).unwrap().0.save(&saved()).unwrap();
    let other = NodeName::new("api-2").unwrap();
    assert!(
        matches!(Disk::open(dir.path(), &other, None), Err(Error::DataDirOfAnother { owner, .. }) if owner == "api-1")
    );
    let (disk, found) = Disk::open(dir.path(), &other, Some(&name())).unwrap();
    assert_eq!(found.saved.as_ref().map(|saved| saved.generation), Some(saved().generation));
    disk.save(&saved()).unwrap();
    drop(disk);
    assert!(Disk::open(dir.path(), &other, None).is_ok(), "it is its own from then on");
}

/// R69: the power fails at any moment. Sectors are torn, NULs stand where bytes were not safe, or a change of names is
/// not there. The node finds the old state or the new one, with a generation that was not passed yet, and can save
/// again.
#[test]
fn r69_after_a_power_cut_the_state_of_before_or_the_new_one_is_found() {
    let peers = |n: u16| -> Vec<SocketAddr> { (1..=n).map(|port| ([10, 0, 0, 7], port).into()).collect() };
    let mut cuts = 0;
    let mut halves = 0;
    for len in [300, 9_000] {
        let fake = FakeDisk::default();
        let begins = fake.operation_count();
        let (mut disk, found) = open_fake_disk(&fake);
        // What may be found after this many deeds: the last acknowledged state, or the next one.
        let mut found_before = vec![(begins, found.saved)];
        let mut known = vec![(begins, found.peers)];
        for (turn, saved) in (1..).zip(states_of_three_incarnations(len)) {
            if found_before.last().unwrap().1.as_ref().is_some_and(|last| last.generation < saved.generation)
            {
                disk = open_fake_disk(&fake).0;
            }
            disk.save(&saved).unwrap();
            found_before.push((fake.operation_count(), Some(saved)));
            disk.save_peers(&peers(10 - turn)).unwrap();
            known.push((fake.operation_count(), peers(10 - turn)));
        }
        for moment in begins..=fake.operation_count() {
            let acknowledged = found_before.iter().rposition(|(at, _)| *at <= moment).unwrap();
            let may_be: Vec<_> =
                found_before[acknowledged..].iter().take(2).map(|(_, saved)| saved).collect();
            let at = known.iter().rposition(|(at, _)| *at <= moment).unwrap();
            for image in fake.images_after_power_cut(moment) {
                let left = FakeDisk::from_image(&image);
                let (disk, found) = open_fake_disk(&left);
                assert!(
                    may_be.contains(&&found.saved),
                    "{moment}: {:?} in the place of {may_be:?}",
                    found.saved
                );
                assert!(known[at..].iter().take(2).any(|(_, peers)| *peers == found.peers), "{moment}");
                cuts += 1;
                halves += u32::from(found.damage.recoveries == [Recovery::DamagedSlot]);
                let next = sample_state(4_000_000_000_000, 7, 40);
                disk.save(&next).unwrap();
                assert_eq!(open_fake_disk(&left).1.saved, Some(next), "it goes on from there");
            }
        }
    }
    println!("{cuts} power cuts; one slot was not whole in {halves}");
    assert!(cuts > 5_000 && halves > 2_000, "{cuts}, {halves}");
}

/// R69: any bit of a slot flips. The other slot has the same state. If no slot is whole, both are set aside.
#[test]
fn r69_a_damaged_slot_costs_nothing() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    let lives = states_of_three_incarnations(40);
    for saved in &lives {
        disk.save(saved).unwrap();
        let image = fake.images_after_power_cut(fake.operation_count()).pop().unwrap();
        for slot in SLOT_FILES {
            let used = format::decode_slot(&image[slot]).map_or(0, |(_, body)| body.len() + 24);
            for bit in 0..8 * used {
                let mut image = image.clone();
                image.get_mut(slot).unwrap()[bit / 8] ^= 1 << (bit % 8);
                let (_, found) = open_fake_disk(&FakeDisk::from_image(&image));
                let found_saved = found.saved.expect("the other one is whole");
                assert!(
                    found.damage.recoveries == [Recovery::DamagedSlot]
                        && found.damage.quarantined_files.is_empty()
                );
                assert_eq!(&found_saved, saved, "{slot}, bit {bit}");
            }
        }
        let damaged: DiskImage =
            image.into_iter().map(|(file, bytes)| (file, bytes[..10].to_vec())).collect();
        let left = FakeDisk::from_image(&damaged);
        let (disk, found) = open_fake_disk(&left);
        assert_eq!(
            (found.saved, found.damage.quarantined_files.len(), found.damage.recoveries),
            (None, 2, vec![])
        );
        assert_eq!(
            left.read(found.damage.quarantined_files[0].to_str().unwrap()).unwrap(),
            Some(damaged[SLOT_FILES[0]].clone())
        );
        disk.save(saved).unwrap();
        assert_eq!(open_fake_disk(&left).1.saved.as_ref(), Some(saved));
    }
}

/// R69: a slot cannot be read. The other one counts. If neither can be read, the node does not start, and nothing is
/// set aside.
#[test]
fn r69_a_slot_that_cannot_be_read_is_done_without() {
    for slot in [0, 1] {
        let fake = FakeDisk::default();
        let disk = open_fake_disk(&fake).0;
        states_of_three_incarnations(40)[..2].iter().for_each(|saved| disk.save(saved).unwrap());
        fake.set_unreadable(SLOT_FILES[slot]);
        let (_, found) = open_fake_disk(&fake);
        assert!(
            found.damage.recoveries == [Recovery::DamagedSlot]
                && states_of_three_incarnations(40)[..2].contains(&found.saved.unwrap())
        );
        fake.set_unreadable(SLOT_FILES[1 - slot]);
        let refused = Disk::from_files(Box::new(fake), Path::new(""), &name(), None, None);
        assert!(matches!(refused, Err(Error::DataDir { .. })));
    }
}

/// R70: there is no more room at some byte of a save. The save fails, the state before it is still there, and the node
/// can save again once there is room.
#[test]
fn r70_a_full_disk_keeps_what_was_saved_and_recovers() {
    let lives = states_of_three_incarnations(700);
    for more in (0..1_500).step_by(17) {
        let fake = FakeDisk::default();
        let disk = open_fake_disk(&fake).0;
        fake.set_free_space(Some(more));
        let mut last = None;
        for saved in &lives {
            let result = disk.save(saved);
            for image in fake.images_after_power_cut(fake.operation_count()) {
                let found = open_fake_disk(&FakeDisk::from_image(&image)).1.saved;
                // A save that failed at its second slot may have written the first one.
                assert!(found == last || found.as_ref() == Some(saved), "room for {more}");
                assert!(result.is_err() || found.as_ref() == Some(saved));
            }
            if result.is_err() {
                fake.set_free_space(None);
                disk.save(saved).expect("there is room again");
                fake.set_free_space(Some(more));
            }
            last = Some(saved.clone());
        }
        fake.set_free_space(Some(0));
        for _ in 0..4 {
            disk.save(&lives[6]).expect("what had room once needs no more");
        }
    }
}

/// A node can start on a full disk, as long as it needs no more room.
#[test]
fn r70_a_full_disk_is_read_at_the_start() {
    let fake = FakeDisk::default();
    open_fake_disk(&fake).0.save(&states_of_three_incarnations(40)[1]).unwrap();
    fake.set_free_space(Some(0));
    let (disk, found) = open_fake_disk(&fake);
    assert_eq!(found.saved.as_ref(), Some(&states_of_three_incarnations(40)[1]));
    let next = SavedState { generation: Generation(6), ..states_of_three_incarnations(40)[1].clone() };
    disk.save(&next).unwrap();
    assert_eq!(open_fake_disk(&fake).1.saved, Some(next));
}

/// Another value of `key`, of `len` bytes.
fn sample_changes(key: &str, version: u64, len: usize) -> SavedChanges {
    let value = Value::from("y".repeat(len).into_bytes());
    let entries = vec![(Key::new(key).unwrap(), Entry::new(Some(value), Version(version)))];
    SavedChanges {
        state: SavedState { max: Version(version), entries, ..sample_state(5, 1, 9) },
        dropped: Vec::new(),
    }
}

/// R69: the power fails while changes are saved, or while the whole state takes the place of the journal.
#[test]
fn r69_after_a_power_cut_all_acknowledged_changes_are_found() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    let mut saved = sample_state(5, 1, 9);
    disk.save(&saved).unwrap();
    let mut found_before = vec![(fake.operation_count(), saved.clone())];
    let mut wholes = 0;
    for version in 2..9 {
        let changes =
            sample_changes(&format!("key-{}", version % 3), version, 5_000 * usize::from(version == 4));
        saved = saved.with_changes([changes.clone()]);
        if disk.journal_capacity() > 5_100 {
            disk.save_changes(&changes).unwrap();
        } else {
            wholes += 1;
            disk.save(&saved).unwrap();
        }
        found_before.push((fake.operation_count(), saved.clone()));
    }
    assert_eq!(wholes, 1);
    for moment in found_before[0].0..=fake.operation_count() {
        let acknowledged = found_before.iter().rposition(|(at, _)| *at <= moment).unwrap();
        let may_be = &found_before[acknowledged..found_before.len().min(acknowledged + 2)];
        for image in fake.images_after_power_cut(moment) {
            let found = open_fake_disk(&FakeDisk::from_image(&image)).1;
            assert!(may_be.iter().any(|(_, saved)| Some(saved) == found.saved.as_ref()), "{moment}");
            assert!(found.damage.warnings().is_empty(), "{moment}: {:?}", found.damage);
        }
    }
}

/// The files after a crash, with the state at version 1 and a record for each of the versions 2 to 4.
fn image_with_three_records() -> DiskImage {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    (2..5).for_each(|version| disk.save_changes(&sample_changes("key", version, 9)).unwrap());
    fake.images_after_power_cut(fake.operation_count()).pop().unwrap()
}

/// The version of the state that a start finds in `image`, and what it reports.
fn recover(image: &DiskImage) -> (u64, Vec<Recovery>) {
    let found = open_fake_disk(&FakeDisk::from_image(image)).1;
    (found.saved.unwrap().max.0, found.damage.recoveries)
}

#[test]
fn damage_to_any_byte_of_any_record_is_reported() {
    let image = image_with_three_records();
    for record in 0..3 {
        let start = 4_096 * record;
        let (_, _, len) = format::decode_record_header(&image[JOURNAL_FILE][start..]).unwrap();
        for byte in start..start + format::RECORD_OVERHEAD_BYTES + len as usize {
            let mut image = image.clone();
            image.get_mut(JOURNAL_FILE).unwrap()[byte] ^= 1;
            assert_eq!(recover(&image), (1 + record as u64, vec![Recovery::LostRecords]), "byte {byte}");
        }
    }
}

/// Earlier releases write no record count, and a power cut can lose it.
#[test]
fn without_a_record_count_damage_is_reported_where_the_journal_shows_it() {
    let mut image = image_with_three_records();
    image.remove(RECORD_COUNT_FILE).unwrap();
    let after = |edit: fn(&mut Vec<u8>)| {
        let mut image = image.clone();
        edit(image.get_mut(JOURNAL_FILE).unwrap());
        recover(&image)
    };
    assert_eq!(after(|_| {}), (4, vec![]));
    assert_eq!(after(|journal| journal[4_096 + 40] ^= 1), (2, vec![Recovery::LostRecords]));
    assert_eq!(after(|journal| journal[2 * 4_096 + 40] ^= 1), (3, vec![Recovery::DamagedJournalEnd]));
    assert_eq!(after(|journal| journal.truncate(4_096)), (2, vec![Recovery::DamagedJournalEnd]));
}

#[test]
fn the_directory_of_a_release_without_a_journal_is_not_damaged() {
    let mut image = image_with_three_records();
    image.retain(|file, _| SLOT_FILES.contains(&file.as_str()));
    let fake = FakeDisk::from_image(&image);
    // The second start finds the empty journal that the first one created.
    for _ in 0..2 {
        assert_eq!(open_fake_disk(&fake).1.damage.recoveries, []);
    }
}

/// After a downgrade, the older release moves on to later slots and leaves the count behind.
#[test]
fn the_record_count_of_an_earlier_state_is_ignored() {
    let mut image = image_with_three_records();
    for slot in SLOT_FILES {
        image.insert(
            slot.to_owned(),
            format::encode_slot(2, &format::encode_state(&name(), &sample_state(6, 9, 9))),
        );
    }
    assert_eq!(recover(&image), (9, vec![]));
}

/// The kernel checks for a fatal signal between the pages of a write.
#[test]
fn a_kill_in_the_middle_of_a_long_record_is_not_damage() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    let mut image = fake.images_after_power_cut(fake.operation_count()).pop().unwrap();
    disk.save_changes(&sample_changes("key", 2, 5_000)).unwrap();
    let written = fake.read(JOURNAL_FILE).unwrap().unwrap();
    image.get_mut(JOURNAL_FILE).unwrap()[..4_096].copy_from_slice(&written[..4_096]);
    assert_eq!(recover(&image), (1, vec![]));
}

#[test]
fn a_journal_that_a_full_disk_kept_short_is_not_damaged() {
    let mut image = image_with_three_records();
    image.get_mut(JOURNAL_FILE).unwrap().truncate(4_096);
    let fake = FakeDisk::from_image(&image);
    let disk = open_fake_disk(&fake).0;
    fake.set_free_space(Some(0));
    disk.save(&sample_state(6, 1, 9)).unwrap();
    disk.save_changes(&sample_changes("key", 2, 9)).unwrap();
    assert_eq!(disk.journal_capacity(), 0);
    assert_eq!(open_fake_disk(&fake).1.damage.recoveries, []);
}

/// Starting without the journal would lose writes that a `chown` brings back.
#[test]
fn a_journal_that_this_process_may_not_read_stops_the_start() {
    let fake = FakeDisk::from_image(&image_with_three_records());
    fake.fail_reads(JOURNAL_FILE, io::ErrorKind::PermissionDenied);
    let refused =
        Disk::from_files(Box::new(fake.clone()), Path::new("data"), &name(), None, None).unwrap_err();
    assert_eq!(refused.to_string(), "cannot use the data directory data: journal: permission denied");
    assert_eq!(fake.images_after_power_cut(fake.operation_count()), [image_with_three_records()]);
}

#[test]
fn one_failed_read_of_the_journal_loses_nothing() {
    let fake = FakeDisk::from_image(&image_with_three_records());
    fake.fail_next_read(JOURNAL_FILE);
    let found = open_fake_disk(&fake).1;
    assert_eq!(found.saved.unwrap().max, Version(4));
    assert!(matches!(found.damage.recoveries[..], [Recovery::JournalReread { .. }]));
}

#[test]
fn a_damaged_member_list_is_reported_once() {
    let mut image = image_with_three_records();
    image.insert(MEMBERS_FILE.to_owned(), b"damage".to_vec());
    let fake = FakeDisk::from_image(&image);
    assert!(matches!(
        open_fake_disk(&fake).1.damage.recoveries[..],
        [Recovery::UnusableNodeList { file: MEMBERS_FILE, .. }]
    ));
    assert_eq!(open_fake_disk(&fake).1.damage.recoveries, []);
}

#[test]
fn the_records_of_an_earlier_state_are_not_replayed() {
    let fake = FakeDisk::from_image(&image_with_three_records());
    open_fake_disk(&fake).0.save(&sample_state(5, 9, 9)).unwrap();
    let found = open_fake_disk(&fake).1;
    assert_eq!((found.saved, found.damage.recoveries), (Some(sample_state(5, 9, 9)), vec![]));
}

/// Releases without a journal read the slots alone.
#[test]
fn a_disk_that_settled_has_everything_in_its_slots() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    disk.save_changes(&sample_changes("other", 2, 9)).unwrap();
    let whole = sample_state(5, 1, 9).with_changes([sample_changes("other", 2, 9)]);
    disk.compact_journal().unwrap();
    for slot in SLOT_FILES {
        let Ok(SlotContent::Intact(_, _, saved)) = disk.read_slot(slot) else {
            panic!("{slot} is not whole")
        };
        assert_eq!(saved, whole);
    }
}

/// Where the journal has no room, there is room for the whole state.
#[test]
fn r70_a_disk_without_room_for_a_journal_takes_whole_states() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    fake.set_free_space(Some(300));
    disk.save(&sample_state(5, 1, 9)).unwrap();
    assert_eq!(disk.journal_capacity(), 0);
    assert!(disk.save_changes(&sample_changes("key", 2, 9)).is_err());
    disk.save(&sample_state(5, 2, 9)).unwrap();
    assert_eq!(open_fake_disk(&fake).1.saved, Some(sample_state(5, 2, 9)));
}

/// Sequence numbers begin anew where no slot is whole. What the journal had then belongs to no later state.
#[test]
fn changes_of_a_lost_state_do_not_return() {
    let fake = FakeDisk::default();
    let disk = open_fake_disk(&fake).0;
    disk.save(&sample_state(5, 1, 9)).unwrap();
    (2..5).for_each(|version| disk.save_changes(&sample_changes("lost", version, 9)).unwrap());
    let mut image = fake.images_after_power_cut(fake.operation_count()).pop().unwrap();
    SLOT_FILES.iter().for_each(|slot| image.get_mut(*slot).unwrap().truncate(10));
    let left = FakeDisk::from_image(&image);
    let (disk, found) = open_fake_disk(&left);
    assert_eq!((found.saved, found.damage.quarantined_files.len()), (None, 2));
    disk.save(&sample_state(9, 1, 9)).unwrap();
    assert_eq!(open_fake_disk(&left).1.saved, Some(sample_state(9, 1, 9)));
}
