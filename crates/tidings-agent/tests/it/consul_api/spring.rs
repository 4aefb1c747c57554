//! Runs a real Spring Cloud Consul application against the KV store.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::kv::KV_FLAGS;
use crate::harness::Agent;
use crate::harness::process::Process;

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
    let args = ["-cp", class_path, "Shop", "--spring.application.name=shop", &import];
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
