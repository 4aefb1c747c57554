//! Fuzzes the readers of Consul's definition files and filter expressions.

use std::hint::black_box;

use tidings_consul::{ApiRequest, DefinitionOptions, Definitions, Directory, Host};

/// Treats `bytes` as an HCL file and as a JSON file, and returns whether they define a service as either.
pub fn fuzz_definitions(bytes: &[u8]) -> bool {
    let mut options = DefinitionOptions::default();
    options.allows_scripts = true;
    let defines_service = |name: &str| {
        let files = [(name.to_owned(), String::from_utf8_lossy(bytes).into_owned())].into();
        Definitions::parse(&files, &options).is_ok_and(|definitions| !definitions.instances.is_empty())
    };
    ["a.hcl", "a.json"].map(defines_service).contains(&true)
}

/// Treats `bytes` as the `filter` of several reads, answers them, and returns whether any accepts the filter.
pub fn fuzz_filter(bytes: &[u8]) -> bool {
    let mut directory = Directory::new("ann", "dc1", 0);
    directory.set_hosts([("ann".to_owned(), Host { address: [10, 0, 0, 1].into(), is_up: true })].into(), 0);
    let registration = br#"{"port": 80, "tags": {"env": "prod", "canary": ""}}"#;
    directory.apply_key_update("ann", "service/web/1", 1, Some(registration), 0);
    let query = [("filter".to_owned(), String::from_utf8_lossy(bytes).into_owned())];
    let is_answered = |path: &str| {
        let path: Vec<_> = path.split('/').map(str::to_owned).collect();
        let Ok(ApiRequest::Question(request)) = ApiRequest::parse("GET", &path, &query, b"", "dc1") else {
            return false;
        };
        black_box(directory.answer_text(&request)).is_some()
    };
    ["health/service/web", "health/state/any", "catalog/service/web", "agent/services"]
        .map(is_answered)
        .contains(&true)
}
