//! Runs the examples of the README and of `docs/`, page by page, and compares their output with the output
//! that the page shows. The crate `tidings-manual` compiles the Rust examples.
//!
//! Run with `cargo test -p tidings-agent --test it -- --ignored docs`.

use std::fmt::Write as _;

use crate::manual::doc_example_parser::{self, ConsoleCommand, DocCodeBlock};
use crate::manual::simulated_machines::{MACHINE_NAMES, SimulatedMachines};

/// The prefixes of commands that cannot run in this test, each with the reason. Only their syntax is checked.
const UNRUNNABLE_COMMANDS: [(&str, &str); 7] = [
    ("cargo ", "builds the project"),
    ("ssh ", "needs an SSH server"),
    ("scp ", "needs an SSH server"),
    ("systemctl ", "needs systemd"),
    ("install ", "writes into the system"),
    ("pip ", "needs the internet"),
    ("openapi-python-client ", "is a third-party program"),
];

/// The shell command that starts an agent without seeds.
const START_SINGLE_AGENT: &str = "tidings agent >agent.log 2>&1 & tidings wait --at-least 1";
/// The shell command that starts one agent of a three-node cluster.
const START_CLUSTER_AGENT: &str = "tidings agent --seed 10.0.0.7 --seed 10.0.0.8 --seed 10.0.0.9 --key-file keys --allow-requests '*' >agent.log 2>&1 &";
/// The shell command that waits until the three-node cluster has converged.
const WAIT_FOR_CLUSTER: &str = "tidings wait --at-least 3 --converged";
/// The shell command that starts a web server on port 8080.
const START_WEB_SERVER: &str = "mkdir site; echo fine >site/health; hostname >site/index.html
    python3 -m http.server --directory site 8080 >web.log 2>&1 &
    curl -s --retry 9 --retry-connrefused http://127.0.0.1:8080/";
/// The shell command that registers an instance of `web` on port 8080.
const REGISTER_WEB_SERVICE: &str = "tidings service register web --address :8080";
/// The shell command that copies the simulator's scenario files into the working directory. A reader of the
/// documentation has them in a checkout of the repository.
const COPY_SCENARIOS: &str = concat!("cp -r '", env!("CARGO_MANIFEST_DIR"), "/../../scenarios' .");

/// The setup steps that documentation pages assume without showing them, as
/// `(page, command prefix, machines, script)`.
///
/// Each script runs on the listed machines just before the page's first command that starts with the prefix.
const IMPLICIT_SETUP_STEPS: &[(&str, &str, &[&str], &str)] = &[
    ("docs/command-line.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/command-line.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/command-line.md", "tidings wait", &["api-1"], "tidings set color green"),
    ("docs/configuration.md", "", &["api-1"], "echo 'cluster = \"shop\"' >tidings.toml"),
    ("docs/counters.md", "", &["api-1"], START_SINGLE_AGENT),
    ("docs/dns.md", "", &["api-1"], "export TIDINGS_DNS=127.0.0.1:8600"),
    ("docs/dns.md", "", &["api-1"], START_SINGLE_AGENT),
    ("docs/dns.md", "", &["api-1"], REGISTER_WEB_SERVICE),
    ("docs/draining.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/draining.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/draining.md", "", &["api-1"], REGISTER_WEB_SERVICE),
    ("docs/failure-detection.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/failure-detection.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/getting-started.md", "scp ", &["api-2", "api-3"], "cp ../api-1/keys ."),
    // A reader takes longer to reach the other machine than the write does.
    (
        "docs/getting-started.md",
        "tidings shared get",
        &["api-2"],
        "until tidings shared get flags/dark-mode; do :; done",
    ),
    ("docs/health-checks.md", "", &["api-1"], START_SINGLE_AGENT),
    ("docs/health-checks.md", "", &["api-1"], START_WEB_SERVER),
    ("docs/how-gossip-works.md", "", &["api-1"], COPY_SCENARIOS),
    ("docs/http.md", "", &["api-1"], START_SINGLE_AGENT),
    ("docs/keys.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/keys.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/load-balancing.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/load-balancing.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/load-balancing.md", "", &["api-1"], START_WEB_SERVER),
    ("docs/load-balancing.md", "", &["api-1"], REGISTER_WEB_SERVICE),
    ("docs/messages.md", "", &["api-1"], START_SINGLE_AGENT),
    // The subscriber that the page has just started must be running before the query is sent.
    (
        "docs/messages.md",
        "tidings query load",
        &["api-1"],
        "until tidings query load --wait 1m | grep '^1 reply'; do :; done",
    ),
    ("docs/shared-keys.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/shared-keys.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/monitoring.md", "", &["api-1"], START_SINGLE_AGENT),
    ("docs/readiness.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/security.md", "tidings agent --key-file keys --api-token-file", &["api-1"], "tidings leave; wait"),
    (
        "docs/security.md",
        "tidings agent --key-file keys --api 0.0.0.0",
        &["api-1"],
        "tidings leave --api-token-file token; wait",
    ),
    (
        "docs/security.md",
        "tidings status --api unix:",
        &["api-1"],
        "tidings agent --name other --key-file keys --listen 127.0.0.1:8436 --api unix:/run/tidings/api.sock >agent.log 2>&1 &
         tidings wait --at-least 1 --api unix:/run/tidings/api.sock",
    ),
    ("docs/services.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/services.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
    ("docs/services.md", "", &["api-1"], START_WEB_SERVER),
    ("docs/simulator.md", "", &["api-1"], COPY_SCENARIOS),
    (
        "docs/troubleshooting.md",
        "tidings status | head",
        &["api-1"],
        r#"printf '%s\n' 'seed = ["node-1.example", "node-2.example", "node-3.example"]' 'key_file = "keys"' >tidings.toml
         tidings agent --config tidings.toml >agent.log 2>&1 &
         until tidings status | grep 'no seed has answered'; do :; done"#,
    ),
    ("docs/troubleshooting.md", "tidings doctor", &["api-1"], "tidings leave; wait"),
    ("docs/troubleshooting.md", "tidings doctor", &["api-2", "api-3"], START_CLUSTER_AGENT),
    ("docs/troubleshooting.md", "tidings doctor", &["api-2", "api-3"], "tidings wait --at-least 2"),
    (
        "docs/troubleshooting.md",
        "tidings doctor",
        &["api-2"],
        "nft 'table ip way { chain i { type filter hook input priority 0; iifname eth0 meta l4proto udp drop; }; }'",
    ),
    ("docs/upgrading.md", "", &MACHINE_NAMES, START_CLUSTER_AGENT),
    ("docs/upgrading.md", "", &MACHINE_NAMES, WAIT_FOR_CLUSTER),
];

/// The made-up values in the documentation's examples, each with a shell expression that yields the real
/// value in this test.
const PLACEHOLDER_SUBSTITUTIONS: [(&str, &str); 2] = [
    ("1f007390", "$(tidings keyring list | awk 'END { print $4 }')"),
    (
        "1795493770604:7",
        r#"$(tidings get api-2 lease/job -o json | sed 's/.*"version":\([0-9]*\),"generation":\([0-9]*\).*/\2:\1/')"#,
    ),
];

/// The Python examples, as `(text that identifies the example, command that runs it, expected output)`.
const PYTHON_PROGRAMS: [(&str, &str, &str); 4] = [
    // The Python package's tests run this example.
    ("tidings.Node(", "python3 -m py_compile program.py", ""),
    (
        "ttl:15s",
        "python3 program.py >program.log 2>&1 & tidings wait --service web",
        "1 live instance of web, after 395 ms",
    ),
    // This example is only compiled, because it needs a generated client.
    ("tidings_client", "python3 -m py_compile program.py", ""),
    (
        "Last-Event-ID",
        "tidings set config/color green >set.log; head -n 1 < <(python3 -u program.py)",
        "{'api-1': {'config/color': 'green'}}",
    ),
];

/// Commands whose output varies at random. Each command is paired with a list of words that are treated as
/// equal when its output is compared.
const INTERCHANGEABLE_WORDS: [(&str, &[&str]); 2] = [
    ("tidings trace", &["api-2", "api-3", "rumor", "periodic gossip"]),
    ("$(tidings pick", &["api-2", "api-3"]),
];

/// Returns `text`, the output of `command`, without the parts that vary between runs: measured numbers,
/// column widths and the [`INTERCHANGEABLE_WORDS`].
fn normalise_output(command: &str, text: &str) -> String {
    let fixed_names = ["10.0.0.7", "10.0.0.8", "10.0.0.9", "127.0.0.1", "api-1", "api-2", "api-3"];
    let exact_count_suffixes = [" live", " unreachable", " departed", " instance", " repl"];
    let mut normalised = String::new();
    let mut rest = text.trim_end();
    while let Some(next_char) = rest.chars().next() {
        let name_len = fixed_names.iter().find(|name| rest.starts_with(**name)).map_or(0, |name| name.len());
        let is_number_char = |c: char| c.is_ascii_digit() || c == '.';
        let number_len = if next_char.is_ascii_digit() {
            rest.find(|c| !is_number_char(c)).unwrap_or(rest.len())
        } else {
            0
        };
        let (token, remainder) =
            rest.split_at(if name_len > 0 { name_len } else { number_len.max(next_char.len_utf8()) });
        let is_measured = name_len == 0
            && number_len > 0
            && !exact_count_suffixes.iter().any(|suffix| remainder.starts_with(suffix));
        if next_char != ' ' || !normalised.ends_with([' ', '\n']) {
            normalised.push_str(if is_measured { "N" } else { token });
        }
        rest = remainder;
    }
    normalised = normalised.replace(" \n", "\n");
    for (command_part, words) in INTERCHANGEABLE_WORDS {
        if command.contains(command_part) {
            for word in words {
                normalised = normalised.replace(word, "?");
            }
        }
    }
    normalised
}

/// Returns whether `quoted` is an exact excerpt of `output`. A line of three dots stands for omitted lines.
fn is_excerpt(quoted: &[&str], output: &[&str]) -> bool {
    match quoted {
        [] => output.is_empty(),
        ["...", rest @ ..] => (1..=output.len()).any(|omitted| is_excerpt(rest, &output[omitted..])),
        [line, rest @ ..] => output.first() == Some(line) && is_excerpt(rest, &output[1..]),
    }
}

/// Returns how many output lines to read from a command that runs until it is interrupted, or `None` if the
/// command exits by itself.
fn streaming_line_limit(ConsoleCommand { text, expected_output: output }: &ConsoleCommand) -> Option<usize> {
    let runs_until_interrupted =
        text.starts_with("tidings agent") && !text.ends_with('&') || text.ends_with("--watch");
    runs_until_interrupted.then(|| output.lines().count().max(1))
}

/// Runs a documented command on `machine`. Returns a transcript if the result differs from the page, and
/// `None` otherwise.
///
/// If the page shows no output for the command, the command only has to succeed.
fn run_and_compare_output(
    machines: &mut SimulatedMachines,
    machine: &str,
    command: &ConsoleCommand,
    is_output_shown: bool,
) -> Option<String> {
    let ConsoleCommand { text, expected_output: output } = command;
    let is_syntax_checked = UNRUNNABLE_COMMANDS.iter().any(|(prefix, _)| text.starts_with(prefix));
    let command_line = if is_syntax_checked {
        format!("bash -nc '{}'", text.replace('\'', "'\\''"))
    } else {
        PLACEHOLDER_SUBSTITUTIONS
            .iter()
            .fold(text.clone(), |text, (placeholder, value)| text.replace(placeholder, value))
    };
    let result = machines.run(machine, &command_line, streaming_line_limit(command));
    let is_as_documented = if output.is_empty() || is_syntax_checked || !is_output_shown {
        result.exit_code == "0"
    } else if text.starts_with("tidings sim ") {
        // The simulator is deterministic, so the numbers have to match as well.
        result.exit_code == "0"
            && is_excerpt(&Vec::from_iter(output.lines()), &Vec::from_iter(result.stdout.lines()))
    } else {
        normalise_output(text, &result.stdout) == normalise_output(text, output)
    };
    (!is_as_documented).then(|| {
        format!("{machine}$ {text}\n{}{}exit code {}\n", result.stdout, result.stderr, result.exit_code)
    })
}

/// Returns the commands that test a documentation example. If the example shows the contents of a file, this
/// function writes the file to all machines and returns a command that reads it.
fn commands_for_example(
    machines: &SimulatedMachines,
    DocCodeBlock { language: kind, text, .. }: &DocCodeBlock,
) -> Vec<ConsoleCommand> {
    let (file_name, command, output) = match kind.as_str() {
        "console" => return doc_example_parser::parse_commands(text),
        "toml" if text.contains("[package]") => {
            toml::from_str::<toml::Table>(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
            return Vec::new();
        }
        "toml" if text.contains("[[step]]") => ("scenario.toml", "tidings sim run scenario.toml", ""),
        "toml" => ("tidings.toml", "tidings config show --config tidings.toml --data-dir off", ""),
        // `consul_api/spring.rs` runs Spring with these settings.
        "properties" => return Vec::new(),
        "yaml" => ("prometheus.yaml", "promtool check config --syntax-only prometheus.yaml", ""),
        "json" => ("example.json", "python3 -m json.tool example.json", ""),
        // JavaScript examples need a browser, so only their syntax is checked.
        "js" => ("page.js", "node --check page.js", ""),
        // `exec_handlers.rs` runs the shell scripts against nginx.
        "sh" => ("script.sh", "sh -n script.sh", ""),
        "python" => {
            let program = PYTHON_PROGRAMS.iter().find(|(marker, ..)| text.contains(marker));
            let (_, command, output) = program.unwrap_or_else(|| panic!("how does this run?\n{text}"));
            ("program.py", *command, *output)
        }
        // `third_party_tools/dns_resolvers.rs` tests these configuration files.
        "ini" | "conf" | "corefile" => return Vec::new(),
        _ if doc_example_parser::is_rust(kind) => return Vec::new(),
        _ => panic!("how do examples in {kind:?} run?\n{text}"),
    };
    for machine in MACHINE_NAMES {
        machines.write_file(machine, file_name, text);
    }
    vec![ConsoleCommand { text: command.to_owned(), expected_output: output.to_owned() }]
}

/// Runs all examples of `page` in order, and panics if any of them differs from the page.
fn assert_page_examples_work(page: &str) {
    let mut machines = SimulatedMachines::new(page.rsplit('/').next().unwrap());
    let mut mismatches = String::new();
    let mut pending_setup: Vec<_> =
        IMPLICIT_SETUP_STEPS.iter().filter(|(setup_page, ..)| *setup_page == page).collect();
    for example in doc_example_parser::parse_examples(&doc_example_parser::read_page(page)) {
        for command in commands_for_example(&machines, &example) {
            pending_setup.retain(|(_, prefix, setup_machines, script)| {
                if !command.text.starts_with(prefix) {
                    return true;
                }
                for machine in *setup_machines {
                    let result = machines.run(machine, script, None);
                    assert_eq!(
                        result.exit_code, "0",
                        "{machine}: {script}\n{}{}",
                        result.stdout, result.stderr
                    );
                }
                false
            });
            for (index, machine) in example.machines.iter().enumerate() {
                // The page shows what the first machine prints.
                if let Some(mismatch) = run_and_compare_output(&mut machines, machine, &command, index == 0) {
                    writeln!(mismatches, "{mismatch}").unwrap();
                }
            }
        }
    }
    assert!(pending_setup.is_empty(), "{page} has no such commands any more: {pending_setup:?}");
    assert!(mismatches.is_empty(), "{page} does not say what this prints:\n\n{mismatches}");
}

/// Defines one test for each page, and the list of those pages.
macro_rules! page_tests {
    ($($name:ident $page:literal)*) => {
        /// The pages whose examples are run by a test.
const TESTED_PAGES: &[&str] = &[$($page),*];

        $(#[test]
        #[ignore = "needs root, ip and nft"]
        fn $name() {
                assert_page_examples_work($page);
        })*
    };
}

page_tests! {
    readme_examples_work "README.md"
    command_line_examples_work "docs/command-line.md"
    configuration_examples_work "docs/configuration.md"
    consul_examples_work "docs/consul.md"
    counter_examples_work "docs/counters.md"
    dns_examples_work "docs/dns.md"
    draining_examples_work "docs/draining.md"
    failure_detection_examples_work "docs/failure-detection.md"
    getting_started_examples_work "docs/getting-started.md"
    gossip_introduction_examples_work "docs/how-gossip-works.md"
    health_check_examples_work "docs/health-checks.md"
    http_examples_work "docs/http.md"
    install_examples_work "docs/install.md"
    key_examples_work "docs/keys.md"
    library_examples_work "docs/library.md"
    load_balancing_examples_work "docs/load-balancing.md"
    messages_examples_work "docs/messages.md"
    monitoring_examples_work "docs/monitoring.md"
    networking_examples_work "docs/networking.md"
    readiness_examples_work "docs/readiness.md"
    proxy_examples_work "docs/proxies.md"
    web_page_examples_work "docs/page.md"
    shared_keys_examples_work "docs/shared-keys.md"
    security_examples_work "docs/security.md"
    services_examples_work "docs/services.md"
    simulator_examples_work "docs/simulator.md"
    troubleshooting_examples_work "docs/troubleshooting.md"
    upgrading_examples_work "docs/upgrading.md"
}

#[test]
fn page_and_special_case_lists_are_up_to_date() {
    let mut examples = Vec::new();
    for page in doc_example_parser::all_doc_page_paths() {
        let mut page_examples = doc_example_parser::parse_examples(&doc_example_parser::read_page(&page));
        page_examples.retain(|example| !doc_example_parser::is_rust(&example.language));
        // `recipes.rs`, the Python package's tests and `.ci/containers` run the examples of their pages.
        let is_tested = TESTED_PAGES.contains(&&*page)
            || [
                crate::manual::recipes::PAGE,
                "docs/consul-migration.md",
                "docs/python.md",
                "docs/containers.md",
            ]
            .contains(&&*page);
        assert_eq!(is_tested, !page_examples.is_empty(), "{page}");
        examples.extend(page_examples);
    }
    let console_examples = examples.iter().filter(|example| example.language == "console");
    let commands: Vec<_> =
        console_examples.flat_map(|example| doc_example_parser::parse_commands(&example.text)).collect();
    for (prefix, reason) in UNRUNNABLE_COMMANDS {
        assert!(commands.iter().any(|command| command.text.starts_with(prefix)), "{prefix}: {reason}");
    }
    let placeholders = PLACEHOLDER_SUBSTITUTIONS.map(|(placeholder, _)| placeholder);
    let command_parts = INTERCHANGEABLE_WORDS.map(|(command_part, _)| command_part);
    let program_markers = PYTHON_PROGRAMS.map(|(marker, ..)| marker);
    for marker in placeholders.into_iter().chain(command_parts).chain(program_markers) {
        assert!(examples.iter().any(|example| example.text.contains(marker)), "{marker}");
    }
}

#[test]
fn output_normalisation_masks_only_nondeterministic_values() {
    let is_equivalent =
        |command, left, right| normalise_output(command, left) == normalise_output(command, right);
    assert!(is_equivalent(
        "",
        "live  api-1  0.1  12\n2 live, after 9 ms",
        "live  api-1  10.0     7  \n2 live, after 1.5 ms\n"
    ));
    assert!(!is_equivalent("", "2 live, after 9 ms", "3 live, after 9 ms"));
    assert!(!is_equivalent("", "api-2 at 10.0.0.8:8080", "api-3 at 10.0.0.8:8080"));
    assert!(!is_equivalent("", "api-2 at 10.0.0.8:8080", "api-2 at 10.0.0.9:8080"));
    assert!(is_equivalent("curl $(tidings pick web)", "api-2", "api-3"));
    assert!(!is_equivalent("curl $(tidings pick web)", "api-2", "api-1"));
}

#[test]
fn excerpt_may_omit_lines_only_at_an_ellipsis() {
    let output = ["a", "b", "c"];
    assert!(is_excerpt(&["a", "b", "c"], &output));
    assert!(is_excerpt(&["a", "..."], &output));
    assert!(is_excerpt(&["...", "b", "..."], &output));
    assert!(!is_excerpt(&["a", "b"], &output));
    assert!(!is_excerpt(&["b", "..."], &output));
    assert!(!is_excerpt(&["a", "b", "c", "..."], &output));
}

#[test]
fn gossip_introduction_page_has_no_skipped_commands() {
    let examples =
        doc_example_parser::parse_examples(&doc_example_parser::read_page("docs/how-gossip-works.md"));
    let commands: Vec<_> =
        examples.iter().flat_map(|example| doc_example_parser::parse_commands(&example.text)).collect();
    assert!(!commands.is_empty());
    for ConsoleCommand { text, .. } in commands {
        assert!(
            !UNRUNNABLE_COMMANDS.iter().any(|(prefix, _)| text.starts_with(prefix)),
            "{text} is only parsed"
        );
    }
}
