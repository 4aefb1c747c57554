//! Fuzzes the readers of Consul's definition files and filter expressions.

use std::hint::black_box;

use tidings_consul::{
    ApiRequest, DefinitionDirectory, DefinitionOptions, Directory, Host, LatestCheckOutputs,
};
use tidings_core::Key;

/// Treats `bytes` as an HCL file and as a JSON file, and returns whether they define a service as either.
pub fn fuzz_definitions(bytes: &[u8]) -> bool {
    let options = DefinitionOptions { allows_scripts: true, ..DefinitionOptions::default() };
    let defines_service = |name: &str| {
        let files = [(name.to_owned(), String::from_utf8_lossy(bytes).into_owned())].into();
        DefinitionDirectory::parse(files, [].into(), &options)
            .is_ok_and(|directory| !directory.instances([]).is_empty())
    };
    ["a.hcl", "a.json"].map(defines_service).contains(&true)
}

/// Treats `bytes` as the `filter` of several reads, answers them, and returns whether any accepts the filter.
pub fn fuzz_filter(bytes: &[u8]) -> bool {
    let mut directory = Directory::new("ann", "dc1", 0);
    directory.set_hosts([("ann".to_owned(), Host { address: [10, 0, 0, 1].into(), is_up: true })].into(), 0);
    let registration = br#"{"port": 80, "tags": {"env": "prod", "canary": ""}}"#;
    let key = Key::new("service/web/1").expect("a valid key");
    directory.apply_write("ann", &key, 1, Some(&registration.as_slice().into()), 0);
    let query = [("filter".to_owned(), String::from_utf8_lossy(bytes).into_owned())];
    let is_answered = |path: &str| {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        let Ok(ApiRequest::Question(request)) = ApiRequest::parse("GET", &path, &query, b"", "dc1") else {
            return false;
        };
        black_box(directory.respond(&request, &LatestCheckOutputs::default())).status == 200
    };
    ["health/service/web", "health/state/any", "catalog/service/web", "agent/services"]
        .map(is_answered)
        .contains(&true)
}
