use std::collections::BTreeMap;
use std::time::Duration;

use tidings::services::{Health, Registration};

use super::*;
use crate::services::check::{CheckSchedule, HealthCheck};
use crate::services::definition::RegistrationSource;
use crate::services::heartbeat::{HeartbeatState, TtlHeartbeat};
use crate::services::restart_detection::DrainState;
use crate::services::store::InstanceStore;

fn own(id: &str, check: &str) -> LocalInstance {
    LocalInstance {
        service: Label::new("web").expect("a label"),
        id: Label::new(id).expect("a label"),
        registration: Registration::new(8080),
        check_schedule: Some(CheckSchedule {
            check: HealthCheck::parse(check).expect("a check"),
            interval: Duration::from_secs(7),
            timeout: Duration::from_secs(1),
            remove_after: Some(Duration::from_secs(600)),
        }),
        heartbeat: None,
        drain_state: None,
        source: RegistrationSource::Api,
        consul_instance: None,
    }
}

fn changes(all: &[LocalInstance]) -> BTreeMap<(Label, Label), Option<LocalInstance>> {
    all.iter().map(|own| (own.key(), Some(own.clone()))).collect()
}

/// Saves two instances in `services`, and two more in the journal.
fn save_four(dir: &Path) -> (ServiceFiles, [LocalInstance; 4]) {
    let saved = ServiceFiles::in_data_dir(dir);
    let all = ["1", "2", "3", "4"].map(|id| own(id, "tcp://:8080"));
    let mut store = InstanceStore::new(saved.clone(), false);
    store.save(changes(&all[..2])).expect("the directory takes a file");
    store.save(changes(&all[2..])).expect("the directory takes a file");
    (saved, all)
}

fn set_aside(dir: &Path, prefix: &str) -> PathBuf {
    let mut paths = fs::read_dir(dir).expect("a directory").flatten();
    paths.find(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).expect(prefix).path()
}

#[test]
fn what_was_saved_is_there_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let saved = ServiceFiles::in_data_dir(dir.path());
    assert_eq!((saved.load().disk_health(), saved.load().instances), (DiskHealth::Well, vec![]));
    let beating = LocalInstance {
        heartbeat: Some(TtlHeartbeat { at_ms: 7, state: HeartbeatState::Passing }),
        drain_state: Some(DrainState::capture(([127, 0, 0, 1], 9).into(), true)),
        ..own("2", "ttl:15s")
    };
    for all in [vec![own("1", "http://:8080/"), beating], vec![]] {
        saved.write_snapshot(all.iter()).expect("the directory takes a file");
        assert_eq!((saved.load().disk_health(), saved.load().instances), (DiskHealth::Well, all));
    }
}

#[test]
fn commands_are_never_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    let saved = ServiceFiles::in_data_dir(dir.path());
    let of_file = LocalInstance { source: RegistrationSource::File, ..own("1", "cmd:true") };
    saved.write_snapshot([of_file.clone(), own("2", "cmd:true")].iter()).expect("the directory takes a file");
    let loaded = saved.load();
    assert_eq!(
        (loaded.disk_health(), loaded.instances),
        (DiskHealth::Damaged, vec![LocalInstance { check_schedule: None, ..of_file }])
    );
}

#[test]
fn a_flipped_bit_anywhere_is_reported_and_costs_only_nearby_lines() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, all) = save_four(dir.path());
    for path in [saved.0.clone(), saved.journal_path()] {
        let intact = fs::read(&path).expect("it was written");
        for (offset, byte) in intact.iter().enumerate() {
            let mut damaged = intact.clone();
            damaged[offset] ^= 1;
            fs::write(&path, &damaged).expect("the directory takes a file");
            let loaded = saved.load();
            let place = format!("byte {offset} of {}", path.display());
            assert!(loaded.instances.iter().all(|own| all.contains(own)), "{place} changed an instance");
            let lost = all.len() - loaded.instances.len();
            // Damage to a newline joins two lines.
            assert!(lost <= if *byte == b'\n' { 2 } else { 1 }, "{place} cost {lost} instances");
            assert!(lost == 0 || loaded.disk_health() != DiskHealth::Well, "{place} went unnoticed");
        }
        fs::write(&path, &intact).expect("the directory takes a file");
    }
}

#[test]
fn an_empty_or_missing_file_is_damage() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, all) = save_four(dir.path());
    fs::write(&saved.0, "").expect("the directory takes a file");
    assert_eq!(
        (saved.load().disk_health(), saved.load().instances),
        (DiskHealth::Damaged, all[2..].to_vec())
    );
    fs::remove_file(&saved.0).expect("it is there");
    assert_eq!(
        (saved.load().disk_health(), saved.load().instances),
        (DiskHealth::Damaged, all[2..].to_vec())
    );
}

#[test]
fn a_journal_that_lost_acknowledged_changes_is_damage() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, all) = save_four(dir.path());
    let whole = fs::read(saved.journal_path()).expect("it was written");
    for len in 0..whole.len() {
        fs::write(saved.journal_path(), &whole[..len]).expect("the directory takes a file");
        assert_eq!(saved.load().disk_health(), DiskHealth::Damaged, "after {len} of {} bytes", whole.len());
    }
    fs::remove_file(saved.journal_path()).expect("it is there");
    assert_eq!(
        (saved.load().disk_health(), saved.load().instances),
        (DiskHealth::Damaged, all[..2].to_vec())
    );
}

#[test]
fn a_damaged_count_costs_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, all) = save_four(dir.path());
    let intact = fs::read(saved.count_path()).expect("it was written");
    for offset in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        fs::write(saved.count_path(), damaged).expect("the directory takes a file");
        assert_eq!((saved.load().disk_health(), saved.load().instances), (DiskHealth::Well, all.to_vec()));
    }
}

#[test]
fn a_file_that_cannot_be_read_is_set_aside_instead_of_overwritten() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, all) = save_four(dir.path());
    let journal = fs::read(saved.journal_path()).expect("it was written");
    // Reading a directory fails for every user.
    fs::remove_file(&saved.0).and_then(|()| fs::create_dir(&saved.0)).expect("it is replaced");
    let loaded = saved.load();
    assert!(loaded.damage_reports[0].starts_with("`services` can't be read"), "{:?}", loaded.damage_reports);
    InstanceStore::new(saved.clone(), true)
        .save(changes(&loaded.instances))
        .expect("the directory takes a file");
    assert!(set_aside(dir.path(), "services.damaged-").is_dir());
    assert_eq!(fs::read(set_aside(dir.path(), "services.journal.damaged-")).ok(), Some(journal));
    assert_eq!((saved.load().disk_health(), saved.load().instances), (DiskHealth::Well, all[2..].to_vec()));
}

/// `services` as the releases without checksums wrote it. The first of them did not write the line with `written`.
const LEGACY_FILE: &str = r#"{
  "format": 1,
  "written": 1798278321118404,
  "services": [
    {
      "service": "job",
      "id": "7",
      "port": 7,
      "health": "passing",
      "check": "cmd:true",
      "every_ms": 5000,
      "timeout_ms": 2000,
      "from": "file"
    },
    {
      "service": "old",
      "id": "1",
      "port": 1,
      "health": "passing",
      "every_ms": 0,
      "timeout_ms": 0,
      "from": "api"
    },
    {
      "service": "web",
      "id": "8080",
      "port": 8080,
      "tags": {
        "version": "2"
      },
      "health": "maintenance",
      "check": "http://:8080/health",
      "every_ms": 7000,
      "timeout_ms": 2000,
      "from": "api"
    }
  ]
}"#;

const LEGACY_JOURNAL: &str = r#"1798278321118404
{"registered":{"service":"worker","id":"9000","port":9000,"health":"passing","check":"ttl:1h","every_ms":5000,"timeout_ms":2000,"from":"api"}}
{"deregistered":{"service":"old","id":"1"}}
"#;

fn load_literal(file: &str, journal: Option<&str>) -> LoadedInstances {
    let dir = tempfile::tempdir().expect("a directory");
    let saved = ServiceFiles::in_data_dir(dir.path());
    fs::write(&saved.0, file).expect("the directory takes a file");
    if let Some(journal) = journal {
        fs::write(saved.journal_path(), journal).expect("the directory takes a file");
    }
    saved.load()
}

fn services(loaded: &LoadedInstances) -> (DiskHealth, Vec<&str>) {
    (loaded.disk_health(), loaded.instances.iter().map(|own| own.service.as_str()).collect())
}

#[test]
fn files_of_earlier_releases_open_whole() {
    let loaded = load_literal(LEGACY_FILE, Some(LEGACY_JOURNAL));
    assert_eq!(services(&loaded), (DiskHealth::Well, vec!["job", "web", "worker"]));
    let mut web = own("8080", "http://:8080/health");
    web.registration = web.registration.with_tag("version", "2");
    web.registration.health = Health::Maintenance;
    web.check_schedule = web.check_schedule.map(|checked| CheckSchedule {
        timeout: Duration::from_secs(2),
        remove_after: None,
        ..checked
    });
    assert_eq!(loaded.instances[1], web);
    assert_eq!(loaded.instances[2].ttl(), Some(Duration::from_secs(3_600)));

    let before_journals = LEGACY_FILE.replace("  \"written\": 1798278321118404,\n", "");
    assert_eq!(
        services(&load_literal(&before_journals, None)),
        (DiskHealth::Well, vec!["job", "old", "web"])
    );
}

#[test]
fn damage_to_the_journal_of_an_earlier_release_is_reported() {
    let loaded = load_literal(LEGACY_FILE, Some(&LEGACY_JOURNAL.replace("{\"registered", "#\"registered")));
    assert_eq!(services(&loaded), (DiskHealth::Damaged, vec!["job", "web"]), "the next line still applies");
    let loaded = load_literal(LEGACY_FILE, Some(&LEGACY_JOURNAL.replace("ttl:1h", "ttl:1#")));
    assert_eq!(services(&loaded), (DiskHealth::Damaged, vec!["job", "web"]), "no instance without its check");
}

/// Earlier releases parse `services` as one JSON document, and each line of the journal as an object with one field.
#[test]
fn the_files_keep_the_shape_that_earlier_releases_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, _) = save_four(dir.path());
    let file: serde_json::Value = serde_json::from_slice(&fs::read(&saved.0).expect("a file")).expect("JSON");
    assert_eq!((&file["format"], &file["services"][1]["check"]), (&1.into(), &"tcp://:8080".into()));
    let journal = fs::read_to_string(saved.journal_path()).expect("a file");
    let lines: Vec<_> = journal.lines().collect();
    assert_eq!(lines[0], file["written"].to_string());
    let change: BTreeMap<String, serde_json::Value> = serde_json::from_str(lines[1]).expect("JSON");
    assert_eq!((change.len(), &change["registered"]["id"]), (1, &"3".into()));
}
