//! Loads generated definition files, and compares the services and checks with those of a real Consul.

mod document;
mod syntax;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use fastrand::Rng;
use serde_json::{Value, json};

use self::syntax::Syntax;
use super::definition_files::ConfigDir;
use super::migration::RealConsul;
use crate::harness::{Agent, http_request, reserve_address};

/// Returns the name and the text of one file for each seed. All IDs in a file contain `s{seed}-`.
fn generate_files(seeds: Range<u64>) -> Vec<(String, String)> {
    let closed_port = reserve_address();
    let generate = |seed| {
        let rng = &mut Rng::with_seed(seed);
        let syntax = rng.choice([Syntax::Hcl, Syntax::Hcl, Syntax::Json, Syntax::JsonAsHcl]).unwrap();
        let document = document::generate(rng, &format!("s{seed}"), closed_port);
        let extension = if syntax == Syntax::Json { "json" } else { "hcl" };
        (format!("s{seed}-file.{extension}"), syntax::write(rng, syntax, &document))
    };
    seeds.map(generate).collect()
}

fn as_strs(files: &[(String, String)]) -> Vec<(&str, &str)> {
    files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect()
}

fn definitions(api: SocketAddr) -> BTreeMap<String, Value> {
    let mut definitions = BTreeMap::new();
    for (path, fields) in [
        ("services", "Service Address Port Tags Meta Weights EnableTagOverride TaggedAddresses/other"),
        ("checks", "ServiceID Name Notes Status Type"),
    ] {
        let items =
            http_request(api, &format!("GET /v1/agent/{path} HTTP/1.0"), &["Host: localhost"], b"").json();
        for (id, item) in items.as_object().unwrap() {
            // Consul 1.7 gives a top-level check no type.
            let fields = fields.split(' ').filter(|field| *field != "Type" || !id.contains("-top-"));
            let values = fields.map(|field| (field, json!(item.pointer(&format!("/{field}")))));
            definitions.insert(format!("{path}/{id}"), values.collect());
        }
    }
    definitions
}

#[test]
fn no_generated_file_is_skipped() {
    let dir = ConfigDir::new(&as_strs(&generate_files(0..100)));
    let output = dir.show_config();
    assert!(output.exit_code == Some(0) && !output.stderr.contains("skipping"), "{}", output.stderr);
}

#[test]
#[ignore = "needs the consul command"]
fn real_consul_reads_the_same_from_2000_generated_files() {
    for first_seed in (0..2_000).step_by(200) {
        let files = generate_files(first_seed..first_seed + 200);
        let files = as_strs(&files);
        let expected = definitions(RealConsul::with_files(&files).address);
        let dir = ConfigDir::new(&files);
        let actual = definitions(Agent::start("a", &dir.flags()).consul_address.unwrap());
        assert!(expected.len() > 2 * files.len());
        for id in expected.keys().chain(actual.keys()) {
            let file =
                || files.iter().find(|(name, _)| id.contains(name.split("file").next().unwrap())).unwrap();
            assert_eq!(actual.get(id), expected.get(id), "{id} in {}:\n{}", file().0, file().1);
        }
    }
}
