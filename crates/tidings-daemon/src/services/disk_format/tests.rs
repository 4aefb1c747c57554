//! Tests of saving and loading service instances, including damaged files and those of earlier releases.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings::services::{Health, Registration};

use super::*;
use crate::services::disk_store::InstanceStore;
use crate::services::health_check::{CheckSchedule, HealthCheck};
use crate::services::local_instance::{CheckDefinitions, Listener, RegistrationSource};
use crate::services::restart_detection::DrainedProcessState;
use crate::services::ttl_heartbeat::{TtlHeartbeat, TtlHeartbeatState};

fn instance_with_check(id: &str, check: &str) -> LocalInstance {
    LocalInstance {
        service: Label::new("web").expect("a label"),
        id: Label::new(id).expect("a label"),
        registration: Registration::new(8080),
        hostname: None,
        checks: CheckDefinitions::native(Some(CheckSchedule {
            check: HealthCheck::parse(check).expect("a check"),
            interval: Duration::from_secs(7),
            timeout: Duration::from_secs(1),
            deregister_after_failing_for: Some(Duration::from_secs(600)),
        })),
        listener: Listener::Unseen,
        drain_state: None,
        source: RegistrationSource::Api,
        is_maintenance_from_file: false,
    }
}

fn to_registration_changes(instances: &[LocalInstance]) -> BTreeMap<(Label, Label), Option<LocalInstance>> {
    instances.iter().map(|instance| (instance.key(), Some(instance.clone()))).collect()
}

/// Saves two service instances in the snapshot file `services`, and two more in its journal.
fn save_four_instances(dir: &Path) -> (SavedServiceFiles, [LocalInstance; 4]) {
    let files = SavedServiceFiles::in_data_dir(dir);
    let instances = ["1", "2", "3", "4"].map(|id| instance_with_check(id, "tcp://:8080"));
    let mut store = InstanceStore::new(files.clone(), false);
    store.save(to_registration_changes(&instances[..2])).expect("the directory takes a file");
    store.save(to_registration_changes(&instances[2..])).expect("the directory takes a file");
    (files, instances)
}

fn find_backup(dir: &Path, prefix: &str) -> PathBuf {
    let mut paths = fs::read_dir(dir).expect("a directory").flatten();
    paths.find(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).expect(prefix).path()
}

#[test]
fn snapshot_round_trips_instances() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = SavedServiceFiles::in_data_dir(dir.path());
    assert_eq!((files.load().disk_health(), files.load().instances), (DiskHealth::Well, vec![]));
    let mut with_heartbeat = LocalInstance {
        hostname: Some("web.example".to_owned()),
        is_maintenance_from_file: true,
        drain_state: Some(DrainedProcessState::capture(([127, 0, 0, 1], 9).into(), true)),
        ..instance_with_check("2", "ttl:15s")
    };
    if let CheckDefinitions::Native { last_heartbeat, .. } = &mut with_heartbeat.checks {
        *last_heartbeat = Some(TtlHeartbeat { at_ms: 7, state: TtlHeartbeatState::Passing });
    }
    for instances in [vec![instance_with_check("1", "http://:8080/"), with_heartbeat], vec![]] {
        files.write_snapshot(instances.iter()).expect("the directory takes a file");
        assert_eq!((files.load().disk_health(), files.load().instances), (DiskHealth::Well, instances));
    }
}

#[test]
fn command_checks_are_never_restored() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = SavedServiceFiles::in_data_dir(dir.path());
    let configured =
        LocalInstance { source: RegistrationSource::File, ..instance_with_check("1", "cmd:true") };
    files
        .write_snapshot([configured.clone(), instance_with_check("2", "cmd:true")].iter())
        .expect("the directory takes a file");
    let loaded = files.load();
    assert_eq!(
        (loaded.disk_health(), loaded.instances),
        (DiskHealth::Damaged, vec![LocalInstance { checks: CheckDefinitions::None, ..configured }])
    );
}

#[test]
fn flipped_bit_is_reported_and_loses_only_nearby_lines() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    for path in [files.0.clone(), files.journal_path()] {
        let intact = fs::read(&path).expect("it was written");
        for (offset, byte) in intact.iter().enumerate() {
            let mut damaged = intact.clone();
            damaged[offset] ^= 1;
            fs::write(&path, &damaged).expect("the directory takes a file");
            let loaded = files.load();
            let location = format!("byte {offset} of {}", path.display());
            assert!(
                loaded.instances.iter().all(|instance| instances.contains(instance)),
                "{location} changed an instance"
            );
            let lost_count = instances.len() - loaded.instances.len();
            // Damage to a newline joins two lines.
            assert!(
                lost_count <= if *byte == b'\n' { 2 } else { 1 },
                "{location} cost {lost_count} instances"
            );
            assert!(lost_count == 0 || loaded.disk_health() != DiskHealth::Well, "{location} went unnoticed");
        }
        fs::write(&path, &intact).expect("the directory takes a file");
    }
}

#[test]
fn reports_an_empty_or_missing_snapshot_as_damaged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    fs::write(&files.0, "").expect("the directory takes a file");
    assert_eq!(
        (files.load().disk_health(), files.load().instances),
        (DiskHealth::Damaged, instances[2..].to_vec())
    );
    fs::remove_file(&files.0).expect("it is there");
    assert_eq!(
        (files.load().disk_health(), files.load().instances),
        (DiskHealth::Damaged, instances[2..].to_vec())
    );
}

#[test]
fn reports_a_truncated_journal_as_damaged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    let full_journal = fs::read(files.journal_path()).expect("it was written");
    for len in 0..full_journal.len() {
        fs::write(files.journal_path(), &full_journal[..len]).expect("the directory takes a file");
        assert_eq!(
            files.load().disk_health(),
            DiskHealth::Damaged,
            "after {len} of {} bytes",
            full_journal.len()
        );
    }
    fs::remove_file(files.journal_path()).expect("it is there");
    assert_eq!(
        (files.load().disk_health(), files.load().instances),
        (DiskHealth::Damaged, instances[..2].to_vec())
    );
}

#[test]
fn reports_a_journal_that_is_emptied_or_deleted_with_its_count() {
    let edits: [fn(PathBuf) -> io::Result<()>; 2] = [|path| fs::write(path, ""), fs::remove_file];
    for edit in edits {
        let dir = tempfile::tempdir().expect("a directory");
        let (files, _) = save_four_instances(dir.path());
        edit(files.journal_path()).and_then(|()| edit(files.journal_len_path())).expect("they are there");
        assert_eq!(files.load().disk_health(), DiskHealth::Damaged);
        // Earlier releases have an empty mark, and a crash can leave their journal empty.
        fs::write(files.used_mark_path(), "").expect("the directory takes a file");
        assert_eq!(files.load().disk_health(), DiskHealth::Well);
    }
}

#[test]
fn reports_a_snapshot_that_is_older_than_its_journal() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, _) = save_four_instances(dir.path());
    let old_snapshot = fs::read(&files.0).expect("it was written");
    save_four_instances(dir.path());
    fs::write(&files.0, old_snapshot).expect("the directory takes a file");
    assert_eq!(files.load().disk_health(), DiskHealth::Damaged);
}

#[test]
fn crash_after_a_snapshot_is_no_damage_even_if_the_clock_has_gone_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    fs::write(files.journal_path(), "9000000000000000\n").expect("the directory takes a file");
    files.write_snapshot(instances.iter()).expect("the directory takes a file");
    assert_eq!((files.load().disk_health(), files.load().instances), (DiskHealth::Well, instances.to_vec()));
}

#[test]
fn ignores_a_damaged_journal_length_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    let intact = fs::read(files.journal_len_path()).expect("it was written");
    for offset in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        fs::write(files.journal_len_path(), damaged).expect("the directory takes a file");
        assert_eq!(
            (files.load().disk_health(), files.load().instances),
            (DiskHealth::Well, instances.to_vec())
        );
    }
}

#[test]
fn unreadable_snapshot_is_backed_up_not_overwritten() {
    let dir = tempfile::tempdir().expect("a directory");
    let (files, instances) = save_four_instances(dir.path());
    let journal = fs::read(files.journal_path()).expect("it was written");
    // Reading a directory fails for every user.
    fs::remove_file(&files.0).and_then(|()| fs::create_dir(&files.0)).expect("it is replaced");
    let loaded = files.load();
    assert!(
        loaded.damage_reports[0].starts_with("cannot read the file `services`"),
        "{:?}",
        loaded.damage_reports
    );
    InstanceStore::new(files.clone(), true)
        .save(to_registration_changes(&loaded.instances))
        .expect("the directory takes a file");
    assert!(find_backup(dir.path(), "services.damaged-").is_dir());
    assert_eq!(fs::read(find_backup(dir.path(), "services.journal.damaged-")).ok(), Some(journal));
    assert_eq!(
        (files.load().disk_health(), files.load().instances),
        (DiskHealth::Well, instances[2..].to_vec())
    );
}

/// The `services` snapshot as written by releases that had no checksums. The earliest releases also omitted
/// the `written` field.
const LEGACY_SNAPSHOT: &str = r#"{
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

fn load_from_text(snapshot: &str, journal: Option<&str>) -> LoadedInstances {
    let dir = tempfile::tempdir().expect("a directory");
    let files = SavedServiceFiles::in_data_dir(dir.path());
    fs::write(&files.0, snapshot).expect("the directory takes a file");
    if let Some(journal) = journal {
        fs::write(files.journal_path(), journal).expect("the directory takes a file");
    }
    files.load()
}

fn disk_health_and_service_names(loaded: &LoadedInstances) -> (DiskHealth, Vec<&str>) {
    (loaded.disk_health(), loaded.instances.iter().map(|instance| instance.service.as_str()).collect())
}

#[test]
fn loads_the_files_of_earlier_releases_without_loss() {
    let loaded = load_from_text(LEGACY_SNAPSHOT, Some(LEGACY_JOURNAL));
    assert_eq!(disk_health_and_service_names(&loaded), (DiskHealth::Well, vec!["job", "web", "worker"]));
    let mut web = instance_with_check("8080", "http://:8080/health");
    web.registration = web.registration.with_tag("version", "2");
    web.registration.health = Health::Maintenance;
    web.checks = CheckDefinitions::native(web.check_schedule().cloned().map(|schedule| CheckSchedule {
        timeout: Duration::from_secs(2),
        deregister_after_failing_for: None,
        ..schedule
    }));
    assert_eq!(loaded.instances[1], web);
    assert_eq!(
        loaded.instances[2].check_schedule().and_then(CheckSchedule::ttl),
        Some(Duration::from_secs(3_600))
    );

    let snapshot_without_timestamp = LEGACY_SNAPSHOT.replace("  \"written\": 1798278321118404,\n", "");
    assert_eq!(
        disk_health_and_service_names(&load_from_text(&snapshot_without_timestamp, None)),
        (DiskHealth::Well, vec!["job", "old", "web"])
    );
}

/// Returns the instance in a saved line, without its checksum, and with each Consul check in its placeholder's place.
fn row_without_placeholders(line: &str) -> Option<serde_json::Value> {
    let record: serde_json::Value = serde_json::from_str(line.trim_end_matches(',')).ok()?;
    let mut row = record.get("registered").unwrap_or(&record).clone();
    row.as_object_mut()?.remove("checksum");
    if let Some(consul) = row.get_mut("consul")
        && let Some(extended_checks) = consul.as_object_mut()?.remove("extended_checks")
    {
        for check in consul["checks"].as_array_mut()? {
            *check = extended_checks.get(check["id"].as_str()?).unwrap_or(check).clone();
        }
    }
    Some(row)
}

/// The files are those of a release 0.1.1 agent that was killed, so most changes are still in the journal.
#[test]
fn loads_and_rewrites_the_records_of_release_0_1_1_unchanged() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/0.1.1");
    let loaded = SavedServiceFiles::in_data_dir(&dir).load();
    assert_eq!(
        disk_health_and_service_names(&loaded),
        (DiskHealth::Well, vec!["db", "filed", "job", "pay-rpc", "web"])
    );
    let saved_text =
        ["services", "services.journal"].map(|name| fs::read_to_string(dir.join(name)).expect(name)).concat();
    let saved_rows: Vec<_> = saved_text.lines().filter_map(row_without_placeholders).collect();
    for instance in &loaded.instances {
        let row = serde_json::to_value(InstanceRow::new(instance)).expect("JSON");
        assert!(saved_rows.contains(&row), "{row}");
    }
    let hostnames = loaded.instances.iter().map(|instance| instance.hostname.as_deref());
    assert_eq!(Vec::from_iter(hostnames), [Some("db..invalid"), None, None, Some("localhost"), None]);
    assert!(loaded.instances[2].last_ttl_heartbeat().is_some() && loaded.instances[3].is_in_maintenance());
}

#[test]
fn reports_damage_in_a_legacy_journal() {
    let loaded =
        load_from_text(LEGACY_SNAPSHOT, Some(&LEGACY_JOURNAL.replace("{\"registered", "#\"registered")));
    assert_eq!(
        disk_health_and_service_names(&loaded),
        (DiskHealth::Damaged, vec!["job", "web"]),
        "the next line still applies"
    );
    let loaded = load_from_text(LEGACY_SNAPSHOT, Some(&LEGACY_JOURNAL.replace("ttl:1h", "ttl:1#")));
    assert_eq!(
        disk_health_and_service_names(&loaded),
        (DiskHealth::Damaged, vec!["job", "web"]),
        "no instance without its check"
    );
}
