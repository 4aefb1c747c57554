//! Tests that ordinary input works or is refused with its cause, and that likely mistakes get a warning.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;

use crate::harness::{Agent, CommandOutput, run_tidings, wait_for_log};
use crate::process::config::{ConfigFile, show_config, value_and_origin};

const SHOW_FLAGS: [&str; 6] = ["--name", "a", "--encryption", "off", "-o", "json"];

fn show_file(text: &str) -> CommandOutput {
    ConfigFile::new(text).show_config(&SHOW_FLAGS, &[])
}

/// Runs `config show` with one setting as a flag, as a variable and in a file.
fn show_from_each_source(key: &str, value: &str) -> [CommandOutput; 3] {
    let flag = format!("--{}", key.replace('_', "-"));
    [
        show_config(&[&SHOW_FLAGS[..], &[&flag, value]].concat(), &[]),
        show_config(&SHOW_FLAGS, &[(&format!("TIDINGS_{}", key.to_uppercase()), value)]),
        show_file(&format!("{key} = \"{value}\"")),
    ]
}

#[test]
fn common_spellings_are_accepted_without_a_warning() {
    for (key, text, expected) in [
        ("max_bytes", "8MB", json!("8000000B")),
        ("max_bytes", "8 mib", json!("8MiB")),
        ("max_bytes", "8388608", json!("8MiB")),
        ("dns", "OFF", json!("off")),
        ("ui", "false", json!("off")),
        ("log_format", "JSON", json!("json")),
        ("allow_requests", "config/*", json!(["config/*"])),
        ("zone", "上海（一）", json!("上海（一）")),
        ("seed", "10.0.0.7,[::1]:1", json!(["10.0.0.7", "[::1]:1"])),
    ] {
        for output in show_from_each_source(key, text) {
            assert_eq!(value_and_origin(&output, key).0, expected);
            assert_eq!(output.stderr, "");
        }
    }
    let output = show_file("max_bytes = 8388608\n[[service]]\nname = 'web'\nport = 80\nweight = '2'");
    assert_eq!(value_and_origin(&output, "max_bytes").0, "8MiB");
    assert_eq!(value_and_origin(&output, "service").0[0]["weight"], 2);
}

#[test]
fn neighbor_is_another_spelling_of_neighbour() {
    let flags = [&SHOW_FLAGS[..], &["--neighbor", "b"]].concat();
    for output in [show_file("neighbor = ['b']"), show_config(&flags, &[])] {
        assert_eq!(value_and_origin(&output, "neighbour").0, json!(["b"]));
    }
    show_file("neighbor = ['b']\nneighbour = ['c']").assert_failed(2, "neighbour is set twice");
}

#[test]
fn likely_mistakes_are_accepted_with_a_warning() {
    for (key, text, expected, warning) in [
        ("data_dir", "$HOME/data", json!("$HOME/data"), "variables are not expanded"),
        ("forget_after", "1M", json!("730h 33m 36s"), "means months"),
        ("cluster", "“shop”", json!("“shop”"), "typographic quote"),
        ("allow_requests", "a，b", json!(["a，b"]), "type `,` instead"),
        ("max_bytes", "8", json!("8B"), "is in bytes"),
    ] {
        for output in show_from_each_source(key, text) {
            assert_eq!(value_and_origin(&output, key).0, expected);
            assert!(output.stderr.contains(warning), "{key}: {}", output.stderr);
        }
    }
    for output in show_from_each_source("seed", "10.0.0.777:1") {
        output.assert_failed(2, "not a valid IP address");
    }
}

#[test]
fn a_port_without_an_address_means_loopback() {
    let agent = Agent::start("a", &["--api", ":0", "--dns", ":0", "--consul", ":0"]);
    for address in [Some(agent.api_address), agent.dns_address, agent.consul_address] {
        assert!(address.is_some_and(|address| address.ip().is_loopback()), "{address:?}");
    }
    let api = format!(":{}", agent.api_address.port());
    assert_eq!(run_tidings(&["members", "--api", &api]).exit_code, Some(0));
    assert!(show_file("dns = ':8600'").stderr.contains("loopback only"));

    let output = ConfigFile::new("api = '0.0.0.0:1'\napi_token_for = 'none'")
        .show_config(&SHOW_FLAGS, &[("TIDINGS_API", ":1")]);
    assert_eq!(value_and_origin(&output, "api").0, "0.0.0.0:1");
}

#[test]
fn refusals_name_their_cause() {
    for (key, text, cause) in [
        ("seed", "a：1", "type `:` instead"),
        ("seed", "a:1，b:1", "type `,` instead"),
        ("listen", ":8434", "needs an address before the port"),
        ("max_bytes", "8M", "MB or MiB"),
        ("rumor_bytes", "1kB", "1000 bytes is out of range"),
        ("interval", "1M", "means months"),
    ] {
        for output in show_from_each_source(key, text) {
            output.assert_failed(2, cause);
        }
    }
    for (text, cause) in [
        ("fanout\u{a0}= 2", "no-break space"),
        ("zone = \"a”", "typographic quote"),
        ("\u{feff}seed = ['，', b] # ，", "with text in double quotes"),
        ("[[service]]\nname = 'web'\naddress = '：80'", "type `:` instead"),
    ] {
        show_file(text).assert_failed(2, cause);
    }
    run_tidings(&["members", "--api", "127.0.0.1：1"]).assert_failed(2, "type `:` instead");
    let scenario = ConfigFile::new("nodes\u{a0}= 3");
    run_tidings(&["sim", "run", &scenario.path]).assert_failed(2, "no-break space");
}

#[test]
fn writes_that_are_likely_mistakes_succeed_with_a_warning() {
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = dir.path().join("log");
    let agent = Agent::start_with_log_file("a", &[], &log_path);
    for (key, value, has_warning) in [
        ("service/web/1", r#"{"port": "8080"}"#, true),
        ("service/web/1", r#"{"port": 0}"#, true),
        ("service/Web/1", r#"{"port": 8080}"#, true),
        ("service/web/1", r#"{"port": 8080}"#, false),
        ("service/web/1/load", "3", false),
        ("service/web/_pending", "yes", false),
        ("service/web", "10.0.0.7:8080", false),
    ] {
        let output = agent.run_cli(&["set", key, value]);
        assert_eq!(output.exit_code, Some(0));
        assert_eq!(output.stderr.contains("registers no service instance"), has_warning, "{key} {value}");
        let receipt = agent.request("PUT", &format!("/v1/kv/@self/{key}"), value.as_bytes()).json();
        assert_eq!(receipt.get("warning").is_some(), has_warning, "{receipt}");
    }
    wait_for_log(&log_path, &["registers no service instance"]);
    assert!(agent.run_cli(&["set", "k", "v", "--ttl", "1M"]).stderr.contains("means months"));
    assert!(agent.request("PUT", "/v1/kv/@self/k?ttl=1M", b"v").json()["warning"].is_string());
}

#[test]
fn tags_that_map_to_one_prometheus_label_are_all_kept() {
    let agent = Agent::start("a", &[]);
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80", "--tag", "a.b=1", "--tag", "a_b=2"]);
    let labels = &agent.get_json("/v1/sd/prometheus?service=web")[0]["labels"];
    assert_eq!(labels["__meta_tidings_tag_a_b"], "2");
    assert_eq!(labels["__meta_tidings_tag_a_b_conflict1"], "1");
}

#[test]
fn doctor_trusts_the_given_certificate_authority() {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "authority");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    let certificate = params.signed_by(&key, &authority).expect("a certificate");
    let dir = tempfile::tempdir().expect("a directory");
    let write_file = |name: &str, pem: String| {
        let path = dir.path().join(name);
        fs::write(&path, pem).expect("the file is written");
        path.display().to_string()
    };
    let ca_file = write_file("ca.pem", authority.pem());
    let certificate_file = write_file("cert.pem", certificate.pem());
    let key_file = write_file("key.pem", key.serialize_pem());
    let tls_flags = ["--api-cert", &certificate_file, "--api-key", &key_file];
    let agent = Agent::start("a", &tls_flags);

    let listen = agent.gossip_address.to_string();
    let api = format!("0.0.0.0:{}", agent.api_address.port());
    let command = ["doctor", "--name", "a", "--listen", &listen, "--api", &api, "--api-ca", &ca_file];
    let output = run_tidings(&[&command[..], &tls_flags].concat());
    assert!(output.stdout.contains(", running"), "{}{}", output.stdout, output.stderr);
    assert!(!output.stdout.contains("the certificate of"), "{}", output.stdout);
}
