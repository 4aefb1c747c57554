//! Tests the stored format of checks against what release 0.1.5 has written.

use serde::Deserialize as _;
use serde_json::{Value, json};
use tidings_consul::{DefinitionDirectory, DefinitionOptions, Instance, Status};

fn defined_instance() -> Instance {
    let files = [("definition.json".to_owned(), include_str!("stored/definition.json").to_owned())].into();
    let options = DefinitionOptions { allows_scripts: true, ..DefinitionOptions::default() };
    let mut instance =
        DefinitionDirectory::parse(files, [].into(), &options).unwrap().instances([]).remove(0);
    instance.record_check_result("grpc", Status::Passing, "serving", 7).unwrap();
    instance
}

fn stored_by_0_1_5() -> Value {
    serde_json::from_str(include_str!("stored/0.1.5.json")).unwrap()
}

#[test]
fn checks_of_0_1_5_open_whole() {
    assert_eq!(Instance::deserialize(stored_by_0_1_5()).unwrap(), defined_instance());
}

/// That release replaces each placeholder when it reads, so it finds the same checks either way.
#[test]
fn checks_are_stored_as_by_0_1_5_but_without_placeholders() {
    let mut expected = stored_by_0_1_5();
    let extended_checks = expected.as_object_mut().unwrap().remove("extended_checks").unwrap();
    for check in expected["checks"].as_array_mut().unwrap() {
        *check = extended_checks.get(check["id"].as_str().unwrap()).unwrap_or(check).clone();
    }
    assert_eq!(json!(defined_instance()), expected);
    assert_eq!(Instance::deserialize(expected).unwrap(), defined_instance());
}
