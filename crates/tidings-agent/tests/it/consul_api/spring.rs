//! Runs a real Spring Cloud Consul application against the KV store and the catalogue.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::consul_request;
use super::kv::KV_FLAGS;
use crate::harness::Agent;
use crate::harness::process::Process;
use crate::manual::doc_example_parser::{parse_examples, read_page};
use crate::services::third_party_tools::write_temp_file;

/// How long Spring waits on one folder. A change that takes half of this has not ended such a wait.
const SPRING_WAIT: Duration = Duration::from_secs(55);

/// Compiles the application into `dir`, and returns its class path.
fn build_application(dir: &Path) -> String {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/consul/spring");
    let class_path = format!("{0}:{0}/lib/*", dir.display());
    std::fs::copy(source.join("pom.xml"), dir.join("pom.xml")).unwrap();
    let maven_args = ["-q", "dependency:copy-dependencies", "-DoutputDirectory=lib"];
    assert!(Command::new("mvn").args(maven_args).current_dir(dir).status().unwrap().success());
    let mut javac = Command::new("javac");
    javac.args(["-cp", &class_path, "-d"]).arg(dir).arg(source.join("Shop.java"));
    assert!(javac.status().unwrap().success());
    class_path
}

fn start_application(class_path: &str, agent: &Agent) -> Process {
    let import = format!("--spring.config.import=consul:{}", agent.consul_address.unwrap());
    let args = [
        "-cp",
        class_path,
        "Shop",
        "--spring.application.name=shop",
        "--spring.main.web-application-type=none",
        &import,
    ];
    Process::spawn_reading(Command::new("java").args(args))
}

fn next_color(application: &Process) -> String {
    // An application that cannot read its keys logs errors without end.
    let mut lines = application.lines().take(1_000);
    lines.find_map(|line| Some(line.strip_prefix("color=")?.trim().to_owned())).expect("a new color")
}

#[test]
#[ignore = "needs Java and Maven"]
fn real_consul_client_spring_starts_on_a_new_cluster_and_sees_each_change() {
    let dir = TempDir::new().unwrap();
    let class_path = build_application(dir.path());
    let [first_dir, second_dir] =
        ["a", "b"].map(|name| format!("--data-dir={}/{name}", dir.path().display()));
    let writer = Agent::start("a", &["--interval", "1s", &first_dir]);
    let agent =
        Agent::start_with_seed("b", &writer, &[&KV_FLAGS[..], &["--interval", "1s", &second_dir]].concat());
    let assert_sees = |application: &Process, color: &str| {
        let started_at = Instant::now();
        writer.run_cli_ok(&["shared", "set", "config/shop/color", color]);
        assert_eq!(next_color(application), color);
        println!("Spring saw {color} after {:.1?}", started_at.elapsed());
        assert!(started_at.elapsed() < SPRING_WAIT / 2);
    };
    // The first instance starts before the first write, and the second finds the keys.
    for (initial, changes) in [("unset", ["red", "green", "blue"]), ("blue", ["cyan", "pink", "grey"])] {
        let application = start_application(&class_path, &agent);
        assert_eq!(next_color(&application), initial);
        for color in changes {
            assert_sees(&application, color);
        }
    }
}

const TOKEN: &str = "the-token-of-this-test";

#[test]
fn only_the_status_routes_answer_without_a_token() {
    let (_dir, token_file) = write_temp_file("token", TOKEN);
    let agent = Agent::start("a", &[&KV_FLAGS[..], &["--api-token-file", &token_file]].concat());
    let get = |path| consul_request(&agent, "GET", path, &serde_json::Value::Null);
    assert_eq!(
        ["status/leader", "status/peers", "catalog/nodes"].map(|path| get(path).status),
        [200, 200, 403]
    );
    let refusal = get("catalog/services");
    assert_eq!(refusal.status, 403);
    assert!(refusal.body.contains("health-indicator.include-services-query=false"), "{}", refusal.body);
}

#[test]
#[ignore = "needs Java and Maven"]
fn real_consul_client_spring_becomes_live_beside_an_agent_with_a_token() {
    let dir = TempDir::new().unwrap();
    let class_path = build_application(dir.path());
    let (_token_dir, token_file) = write_temp_file("token", TOKEN);
    let agent = Agent::start("a", &[&KV_FLAGS[..], &["--api-token-file", &token_file]].concat());
    let run_cli = |args: &[&str]| agent.run_cli_ok(&[args, &["--api-token-file", &token_file]].concat());
    run_cli(&["shared", "set", "config/shop/color", "red"]);
    let examples = parse_examples(&read_page("docs/consul.md"));
    let settings = &examples.iter().find(|example| example.language == "properties").unwrap().text;
    let consul_address = agent.consul_address.unwrap().to_string();
    let settings = settings.replace("127.0.0.1:8500", &consul_address);
    std::fs::write(dir.path().join("application.properties"), settings).unwrap();
    let mut java = Command::new("java");
    java.args(["-cp", &class_path, "Shop", "--spring.application.name=shop"]).env("CONSUL_TOKEN", TOKEN);
    java.arg(format!("--server.port={}", crate::harness::reserve_address().port()));
    let application = Process::spawn_reading(java.arg("--spring.cloud.consul.discovery.hostname=127.0.0.1"));
    assert_eq!(next_color(&application), "red");
    run_cli(&["wait", "--service", "shop", "--timeout", "1m"]);
    assert!(run_cli(&["services", "shop", "--checks"]).contains("/actuator/health"));
}
