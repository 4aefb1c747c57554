//! Tests the agent's configuration: the precedence of flags, environment variables and the file, the errors
//! for invalid settings, and the output of `tidings config show`.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Agent, CommandOutput, run_failing_agent, run_tidings, tidings_command};

/// A temporary configuration file, which is deleted on drop.
pub(crate) struct ConfigFile {
    _dir: TempDir,
    pub(crate) path: String,
}

impl ConfigFile {
    pub(crate) fn new(text: &str) -> Self {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("tidings.toml").to_str().expect("a path in UTF-8").to_owned();
        fs::write(&path, text).expect("the file is written");
        Self { _dir: dir, path }
    }

    /// Runs `config show` with this file.
    pub(crate) fn show_config(&self, args: &[&str], environment: &[(&str, &str)]) -> CommandOutput {
        show_config(&[&["--config", &self.path], args].concat(), environment)
    }

    /// Returns `file PATH:LINE`, which `config show` prints as the source of a setting on line
    /// `origin_of_line` of this file.
    fn setting_origin_for_line(&self, origin_of_line: usize) -> String {
        format!("file {}:{origin_of_line}", self.path)
    }
}

/// Runs `tidings config show` with these arguments and environment variables.
pub(crate) fn show_config(args: &[&str], environment: &[(&str, &str)]) -> CommandOutput {
    let environment = environment.iter().copied();
    // The harness sets the log level and the cluster name, which would hide their defaults.
    tidings_command()
        .env_remove("TIDINGS_LOG")
        .env_remove("TIDINGS_CLUSTER")
        .args(["config", "show"])
        .args(args)
        .envs(environment)
        .output()
        .expect("the binary runs")
        .into()
}

/// Returns the value of the setting `key`, and where it came from, in the output of `config show -o json`.
pub(crate) fn value_and_origin(output: &CommandOutput, key: &str) -> (Value, String) {
    assert_eq!(output.exit_code, Some(0), "{}", output.stderr);
    let rows: Vec<Value> = serde_json::from_str(&output.stdout).expect("an array");
    let row =
        rows.iter().find(|row| row["key"] == key).unwrap_or_else(|| panic!("no {key} in {}", output.stdout));
    (row["value"].clone(), row["from"].as_str().expect("text").to_owned())
}

#[test]
fn precedence_is_flags_then_environment_then_file_then_defaults() {
    let file = ConfigFile::new(
        "name = \"file\"\ninterval = \"2m\"\nseed = [\"a:1\", \"b:2\"]\nfanout = 3\nencryption = \"off\"\n",
    );
    let environment =
        [("TIDINGS_INTERVAL", "1500ms"), ("TIDINGS_SEED", "c:3, d:4"), ("TIDINGS_DATA_DIR", "")];
    let json_flags = ["-o", "json"];

    let all_layers = file.show_config(
        &[&json_flags[..], &["--interval", "100ms", "--seed", "e:5", "--seed", "f:6"]].concat(),
        &environment,
    );
    assert_eq!(value_and_origin(&all_layers, "interval"), (json!("100ms"), "flag --interval".to_owned()));
    assert_eq!(value_and_origin(&all_layers, "seed"), (json!(["e:5", "f:6"]), "flag --seed".to_owned()));
    let without_flags = file.show_config(&json_flags, &environment);
    assert_eq!(
        value_and_origin(&without_flags, "interval"),
        (json!("1s 500ms"), "environment TIDINGS_INTERVAL".to_owned())
    );
    assert_eq!(
        value_and_origin(&without_flags, "seed"),
        (json!(["c:3", "d:4"]), "environment TIDINGS_SEED".to_owned())
    );
    assert_eq!(value_and_origin(&without_flags, "data_dir").1, "default", "an empty variable is none");
    let only_file = file.show_config(&json_flags, &[]);
    assert_eq!(value_and_origin(&only_file, "interval"), (json!("2m"), file.setting_origin_for_line(2)));
    assert_eq!(
        value_and_origin(&only_file, "seed"),
        (json!(["a:1", "b:2"]), file.setting_origin_for_line(3))
    );
    assert_eq!(value_and_origin(&only_file, "fanout"), (json!(3), file.setting_origin_for_line(4)));
    let defaults = show_config(&["--name", "a", "-o", "json"], &[]);
    assert_eq!(value_and_origin(&defaults, "interval"), (json!("1s"), "default".to_owned()));
    assert_eq!(value_and_origin(&defaults, "seed"), (json!([]), "default".to_owned()));
}

#[test]
fn flags_environment_and_file_each_support_every_setting() {
    let empty_dir = tempfile::tempdir().expect("a directory");
    let settings = [
        ("name", "api-1"),
        ("listen", "127.0.0.1:1"),
        ("advertise", "127.0.0.1:2"),
        ("seed", "a:3"),
        ("neighbour", "n:3"),
        ("api", "127.0.0.1:4"),
        ("api_host", "tidings.example"),
        ("api_token_file", "tokens"),
        ("api_read_token_file", "read-tokens"),
        ("api_token_for", "all"),
        ("api_cert", "cert.pem"),
        ("api_key", "key.pem"),
        ("shared_writes", "off"),
        ("ui", "off"),
        ("cluster", "blue"),
        ("key_file", "keys"),
        ("encryption", "accept"),
        ("adopt_key", "1f007390"),
        ("data_dir", "d"),
        ("zone", "rack-7"),
        ("weight", "3"),
        ("dns", "127.0.0.1:5"),
        ("metrics", "127.0.0.1:7"),
        ("cassandra_seed", "db:7000"),
        ("cassandra_cluster", "orders"),
        ("cassandra_partitioner", "RandomPartitioner"),
        ("cassandra_listen", "127.0.0.1:6"),
        ("cassandra_advertise", "127.0.0.1:8"),
        ("consul", "127.0.0.1:7"),
        ("consul_kv", "on"),
        ("consul_datacenter", "south"),
        ("consul_config_dir", empty_dir.path().to_str().expect("UTF-8")),
        ("consul_local_script_checks", "on"),
        ("renamed_from", "api-0"),
        ("wait_for_name", "1m"),
        ("interval", "250ms"),
        ("mode", "pull"),
        ("fanout", "5"),
        ("rumors", "blind-coin-2x3"),
        ("hold", "5ms"),
        ("push_datagrams", "6"),
        ("rumor_datagrams", "7"),
        ("rumor_bytes", "8KiB"),
        ("retention", "30s"),
        ("topic_keys", "9"),
        ("topic_bytes", "32KiB"),
        ("topic_overflow", "refuse"),
        ("topic_datagrams", "10"),
        ("topic_rate", "16KiB"),
        ("flow_control", "off"),
        ("patience", "3"),
        ("crash_watch", "off"),
        ("leave_on_interrupt", "off"),
        ("leave_on_terminate", "off"),
        ("compression", "off"),
        ("datagram", "1400B"),
        ("max_keys", "60"),
        ("max_bytes", "64KiB"),
        ("grace", "1m"),
        ("forget_after", "2h"),
        ("ready_alone_after", "never"),
        ("log_level", "debug"),
        ("log_format", "json"),
        ("allow_requests", "config/*"),
    ];
    // Seeds and neighbours exclude each other.
    for omitted_key in ["seed", "neighbour"] {
        let given_settings: Vec<_> = settings.into_iter().filter(|(key, _)| *key != omitted_key).collect();
        for (layer, output) in show_config_per_source(&given_settings) {
            // None of the files exists.
            assert!(output.stderr.starts_with("error: the token file"), "{}", output.stderr);
            let lines = output.stdout.lines().skip(1);
            let rows = lines.map(|line| line.split_whitespace().take(3).collect::<Vec<_>>());
            // Services and named tokens can be defined only in the file.
            let rows: Vec<_> = rows.filter(|row| !["service", "token"].contains(&row[0])).collect();
            let expected_row = |(key, value)| {
                if key == omitted_key { vec![key, "-", "default"] } else { vec![key, value, layer] }
            };
            assert_eq!(rows, settings.into_iter().map(expected_row).collect::<Vec<_>>());
        }
    }
}

/// Runs `config show` three times, passing `settings` as flags, as environment variables and in a file.
/// Returns the name of each of these sources with the command's output.
fn show_config_per_source(settings: &[(&str, &str)]) -> [(&'static str, CommandOutput); 3] {
    let mut flags = vec![];
    let mut variables = vec![];
    let mut file_text = String::new();
    for &(key, value) in settings {
        flags.extend([format!("--{}", key.replace('_', "-")), value.to_owned()]);
        variables.push((format!("TIDINGS_{}", key.to_uppercase()), value.to_owned()));
        file_text += &match key {
            "seed" | "neighbour" => format!("{key} = [\"{value}\"]\n"),
            "cassandra_seed" => format!("cassandra.seed = [\"{value}\"]\n"),
            _ if key.starts_with("cassandra_") => format!("{} = \"{value}\"\n", key.replace('_', ".")),
            // A TOML table extends to the end of the file, so this setting must come last.
            "allow_requests" => format!("[requests]\nallow = [\"{value}\"]\n"),
            "fanout" | "patience" | "max_keys" | "push_datagrams" | "rumor_datagrams" | "topic_keys"
            | "topic_datagrams" => {
                format!("{key} = {value}\n")
            }
            _ => format!("{key} = \"{value}\"\n"),
        };
    }
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    [
        ("flag", show_config(&flags, &[])),
        ("environment", show_config(&[], &variables)),
        ("file", ConfigFile::new(&file_text).show_config(&[], &[])),
    ]
}

#[test]
fn config_table_shows_the_origin_of_each_value() {
    let output = show_config(
        &["--name", "api-1", "--key-file", "keys", "--data-dir", "off"],
        &[("TIDINGS_SEED", "a:1,b:2")],
    );
    expect_test::expect![[r#"
        KEY                         VALUE               FROM
        name                        api-1               flag --name
        listen                      auto                default
        advertise                   -                   default
        seed                        a:1,b:2             environment TIDINGS_SEED
        neighbour                   -                   default
        api                         127.0.0.1:8435      default
        api_host                    -                   default
        api_token_file              -                   default
        api_read_token_file         -                   default
        token                       -                   default
        api_token_for               all                 default
        api_cert                    -                   default
        api_key                     -                   default
        shared_writes               on                  default
        ui                          on                  default
        cluster                     tidings             default
        key_file                    keys                flag --key-file
        encryption                  on                  default
        adopt_key                   -                   default
        data_dir                    off                 flag --data-dir
        zone                        -                   default
        weight                      1                   default
        dns                         off                 default
        metrics                     off                 default
        service                     -                   default
        cassandra_seed              -                   default
        cassandra_cluster           Test Cluster        default
        cassandra_partitioner       Murmur3Partitioner  default
        cassandra_listen            -                   default
        cassandra_advertise         -                   default
        consul                      off                 default
        consul_kv                   off                 default
        consul_datacenter           dc1                 default
        consul_config_dir           -                   default
        consul_local_script_checks  off                 default
        renamed_from                -                   default
        wait_for_name               0s                  default
        interval                    1s                  default
        mode                        push-pull           default
        fanout                      1                   default
        rumors                      ring                default
        hold                        20ms                default
        push_datagrams              2500                default
        rumor_datagrams             512                 default
        rumor_bytes                 512KiB              default
        retention                   1m                  default
        topic_keys                  8192                default
        topic_bytes                 2MiB                default
        topic_overflow              drop-oldest         default
        topic_datagrams             2048                default
        topic_rate                  2MiB                default
        flow_control                on                  default
        patience                    2                   default
        crash_watch                 on                  default
        leave_on_interrupt          on                  default
        leave_on_terminate          on                  default
        compression                 on                  default
        datagram                    1200B               default
        max_keys                    16384               default
        max_bytes                   8MiB                default
        grace                       1h                  default
        forget_after                24h                 default
        ready_alone_after           30s                 default
        log_level                   info                default
        log_format                  text                default
        allow_requests              -                   default
    "#]]
    .assert_eq(&output.stdout);
    let jsonl = show_config(&["--name", "api-1", "-o", "jsonl"], &[]).stdout;
    assert_eq!(jsonl.lines().next(), Some(r#"{"key":"name","value":"api-1","from":"flag --name"}"#));
    assert_eq!(jsonl.lines().count(), output.stdout.lines().count() - 1);
}

#[test]
fn agent_applies_config_file_settings() {
    let file = ConfigFile::new("cluster = \"blue\"\nmax_keys = 2\nmax_bytes = \"512B\"\nfanout = 99\n");
    let script = "unset TIDINGS_CLUSTER; exec \"$0\" \"$@\"";
    let agent = Agent::start_via_shell(script, "api-1", &["--config", &file.path, "--fanout", "1"]);
    assert_eq!(agent.get_json("/v1/status")["cluster"], "blue");
    agent.run_cli(&["set", "k", &"v".repeat(600)]).assert_failed(1, "512");
    agent.run_cli_ok(&["set", "a", "1"]);
    agent.run_cli_ok(&["set", "b", "2"]);
    agent.run_cli(&["set", "c", "3"]).assert_failed(1, "2 keys");
}

/// Clients also use `TIDINGS_API` to find their agent. If the variable holds an address that this machine
/// cannot listen on, the agent must still listen on the API address from its configuration file.
#[test]
fn agent_ignores_a_remote_address_in_the_api_env_var() {
    let file = ConfigFile::new("api = \"127.0.0.1:4\"\n");
    let api_setting = |environment: &[(&str, &str)]| {
        value_and_origin(&file.show_config(&["--name", "a", "-o", "json"], environment), "api")
    };
    let origin_of_variable = |name: &str| format!("environment {name}");
    assert_eq!(
        api_setting(&[("TIDINGS_API", "127.0.0.1:5")]),
        (json!("127.0.0.1:5"), origin_of_variable("TIDINGS_API"))
    );
    assert_eq!(
        api_setting(&[("TIDINGS_API", "http://tidings.example:80")]),
        (json!("127.0.0.1:4"), file.setting_origin_for_line(1))
    );
    let both_variables = [("TIDINGS_API", "127.0.0.1:5"), ("TIDINGS_API_LISTEN", "127.0.0.1:6")];
    assert_eq!(
        api_setting(&both_variables),
        (json!("127.0.0.1:6"), origin_of_variable("TIDINGS_API_LISTEN"))
    );

    // If the variable names one of the file's endpoints, the agent still serves all of them.
    let two_endpoint_file =
        ConfigFile::new("api = [\"127.0.0.1:4\", \"unix:/run/t.sock\"]\nencryption = \"off\"");
    let api_setting_with_variable = |api: &str| {
        value_and_origin(
            &two_endpoint_file.show_config(&["--name", "a", "-o", "json"], &[("TIDINGS_API", api)]),
            "api",
        )
    };
    let both_endpoints = json!(["127.0.0.1:4", "unix:/run/t.sock"]);
    assert_eq!(
        api_setting_with_variable("unix:/run/t.sock"),
        (both_endpoints, two_endpoint_file.setting_origin_for_line(1))
    );
    assert_eq!(
        api_setting_with_variable("unix:/run/u.sock"),
        (json!("unix:/run/u.sock"), origin_of_variable("TIDINGS_API"))
    );

    let file = ConfigFile::new("api = \"127.0.0.1:0\"\nlisten = \"127.0.0.1:0\"\n");
    // This address is reserved for documentation, so no machine has it.
    let script = "TIDINGS_API=http://192.0.2.1:80 exec \"$0\" \"$@\"";
    let agent = Agent::start_with_config_file(script, "a", &file.path);
    assert_eq!(agent.get_json("/v1/status")["name"], "a");
}

#[test]
fn log_level_comes_from_a_flag_or_environment_variables() {
    let log_level = |args: &[&str], environment: &[(&str, &str)]| {
        value_and_origin(
            &show_config(&[&["--name", "a", "-o", "json"], args].concat(), environment),
            "log_level",
        )
        .0
    };
    let variables = [("TIDINGS_LOG", "warn,tidings=debug"), ("TIDINGS_LOG_LEVEL", "trace")];
    assert_eq!(log_level(&[], &variables), "warn,tidings=debug");
    assert_eq!(log_level(&["--log-level", "error"], &variables), "error");
    assert_eq!(log_level(&[], &[("TIDINGS_LOG", ""), ("TIDINGS_LOG_LEVEL", "trace")]), "trace");
    assert_eq!(log_level(&[], &[("TIDINGS_LOG", " ")]), "info");
    for (args, variable, expected_message) in [
        (&["--log-level", "loud"][..], "info", "invalid value \"loud\" for log_level (flag --log-level)"),
        (&[], "tidings=loud", "invalid value \"tidings=loud\" for log_level (environment TIDINGS_LOG)"),
    ] {
        let output = show_config(&[&["--name", "a"], args].concat(), &[("TIDINGS_LOG", variable)]);
        output.assert_failed(2, expected_message);
        output.assert_failed(
            2,
            "\nfix: use a log level (error, warn, info, debug or trace), \
         or module=level pairs separated by commas\n",
        );
    }
}

#[test]
fn rejects_an_unknown_key_and_suggests_the_closest_match() {
    for (key, suggestion) in [("intervall", "interval"), ("data-dir", "data_dir"), ("seeds", "seed")] {
        let file = ConfigFile::new(&format!("# mine\nname = \"a\"\n{key} = \"x\"\n"));
        for output in [file.show_config(&[], &[]), run_failing_agent(&["--config", &file.path])] {
            output.assert_failed(2, &format!("unknown setting {key:?} at {}:3", file.path));
            output.assert_failed(
                2,
                &format!("fix: did you mean {suggestion}? `tidings config show` lists all settings"),
            );
            assert_eq!(output.stdout, "");
        }
    }
    let file = ConfigFile::new("name = \"a\"\n[requests]\nallows = [\"*\"]\n");
    file.show_config(&[], &[]).assert_failed(
        2,
        &format!(
            "unknown setting \"requests.allows\" at {}:2\nfix: did you mean requests.allow? ",
            file.path
        ),
    );
    let file = ConfigFile::new("[agent]\nname = \"a\"\n");
    file.show_config(&[], &[]).assert_failed(2, &format!("unknown setting \"agent\" at {}:1", file.path));
}

#[test]
fn warns_about_an_unknown_environment_variable() {
    let show_with_variable = |name| show_config(&["--name", "a"], &[(name, "x")]);
    let output = show_with_variable("TIDINGS_INTERVALL");
    assert_eq!(output.exit_code, Some(0));
    let warning = "warning: ignoring the environment variable TIDINGS_INTERVALL, because \
         it is not a Tidings setting; did you mean TIDINGS_INTERVAL?\n";
    assert_eq!(output.stderr, warning);
    assert_eq!(
        show_with_variable("TIDINGS_SERVICE_HOST").stderr,
        "",
        "a platform sets it, for a service of that name"
    );
    let known_variables_output =
        show_config(&["--name", "a"], &[("TIDINGS_API", "http://127.0.0.1:1"), ("TIDINGS_LOG", "info")]);
    assert_eq!((known_variables_output.exit_code, known_variables_output.stderr.as_str()), (Some(0), ""));
    let api_row = known_variables_output.stdout.lines().find(|line| line.starts_with("api ")).expect("a row");
    let cells: Vec<_> = api_row.split_whitespace().collect();
    assert_eq!(cells, ["api", "127.0.0.1:1", "environment", "TIDINGS_API"]);
}

#[test]
fn invalid_setting_error_shows_origin_and_accepted_values() {
    let file = ConfigFile::new("name = \"a\"\n\nmax_bytes = 8_388_608_000\n");
    let expected_message =
        format!("invalid value 8_388_608_000 for max_bytes ({})", file.setting_origin_for_line(3));
    file.show_config(&[], &[]).assert_failed(2, &expected_message);
    file.show_config(&[], &[])
        .assert_failed(2, "\nfix: use a size such as 1200B, 64KiB or 8MiB, from 1B to 4GiB\n");
    assert_eq!(
        file.show_config(&["--max-bytes", "1KiB"], &[]).exit_code,
        Some(0),
        "only what counts is read"
    );
    for (variable, value, expected_message, expected_fix) in [
        ("TIDINGS_INTERVAL", "5", "invalid value \"5\" for interval", "a duration such as 500ms, 1s or 2m"),
        ("TIDINGS_FANOUT", "99", "invalid value \"99\" for fanout", "a number from 1 to 32"),
        ("TIDINGS_RUMORS", "loud", "invalid value \"loud\" for rumors", "off, ring, ring+N"),
        ("TIDINGS_MODE", "both", "invalid value \"both\" for mode", "push, pull or push-pull"),
        ("TIDINGS_NEIGHBOUR", "a b", "invalid value \"a b\" for neighbour", "a list of HOST:PORT"),
        ("TIDINGS_SEED", "a:1,b:x", "invalid value \"b:x\" for seed", "a list of HOST:PORT"),
        (
            "TIDINGS_API",
            "https://127.0.0.1:1",
            "invalid value \"https://127.0.0.1:1\" for api",
            "an address such as 127.0.0.1:8435 or http://",
        ),
    ] {
        let output = show_config(&["--name", "a"], &[(variable, value)]);
        output.assert_failed(2, expected_message);
        output.assert_failed(2, &format!("(environment {variable})\nfix: use {expected_fix}"));
    }
    show_config(&["--name", "a", "--datagram", "1MB"], &[])
        .assert_failed(2, "invalid value \"1MB\" for datagram (flag --datagram)");
    show_config(&["--name", "a", "--seed", "::1", "--seed", "::1:8434", "--seed", "[::1]"], &[])
        .assert_failed(
            2,
            "invalid value \"::1\", \"::1:8434\" for seed (flag --seed): \
         an IPv6 address with a port must be in brackets: [::1]:8434\n",
        );
}

#[test]
fn invalid_service_error_shows_line_number_and_fix() {
    let valid_service = "name = \"a\"\n[[service]]\nname = \"web\"\naddress = \":8080\"\n";
    for (table, expected_message, expected_fix) in [
        (
            "name = \"db\"\nport = 1\ncheck = \"htp://:1\"",
            "(db): invalid health check \"htp://:1\"",
            "use http://HOST:PORT/PATH",
        ),
        (
            "name = \"db\"\nport = 1\nchek = \"tcp://:1\"",
            "(db): unknown field \"chek\" in the service definition",
            "did you mean check?",
        ),
        (
            "name = \"web\"\nport = 8080",
            "(web): the instance ID 8080 is used twice for this service",
            "give each instance its own `id`",
        ),
    ] {
        let file = ConfigFile::new(&format!("{valid_service}\n[[service]]\n{table}\n"));
        let output = file.show_config(&[], &[]);
        output.assert_failed(
            2,
            &format!(
                "invalid service definition ({}): [[service]] number 2 {expected_message}\nfix: {expected_fix}",
                file.setting_origin_for_line(6)
            ),
        );
    }
    ConfigFile::new("service = 5\n").show_config(&[], &[]).assert_failed(
        2,
        "each service must be a TOML table\nfix: start each service with a [[service]] line\n",
    );
}

/// The table of `tidings config show` abbreviates services so that the `FROM` column stays readable.
#[test]
fn services_are_abbreviated_in_the_table_and_complete_in_json() {
    let file = ConfigFile::new(
        "name = \"a\"\n[[service]]\nname = \"web\"\naddress = \":8080\"\n[[service]]\nname = \"db\"\naddress = \":5432\"\n",
    );
    let table = file.show_config(&[], &[]).stdout;
    let row = table.lines().find(|line| line.starts_with("service ")).expect("a row");
    let row: Vec<_> = row.split_whitespace().take(3).collect();
    assert_eq!(row, ["service", "web/8080,db/5432", "file"]);
    assert_eq!(value_and_origin(&file.show_config(&["-o", "json"], &[]), "service").0[1]["address"], ":5432");
}

#[test]
fn rejects_a_missing_or_malformed_config_file() {
    let file = ConfigFile::new("name = \"a\"\ninterval = 1s\n");
    file.show_config(&[], &[]).assert_failed(2, &format!("invalid TOML at {}:2: ", file.path));
    let file = ConfigFile::new("name = \"a\"\nname = \"b\"\n");
    file.show_config(&[], &[]).assert_failed(2, &format!("invalid TOML at {}:2: ", file.path));
    show_config(&["--config", "/nowhere/tidings.toml"], &[])
        .assert_failed(2, "cannot read the configuration file /nowhere/tidings.toml");
}

/// If the hostname is not a valid node name, `config show` prints no name and exits with code 2.
#[test]
fn node_name_defaults_to_the_hostname() {
    let output = run_tidings(&["config", "show"]);
    let name_row = output.stdout.lines().find(|line| line.starts_with("name ")).expect("a row");
    assert!(
        name_row.ends_with("default") && name_row.contains(" - ") == (output.exit_code == Some(2)),
        "{}",
        output.stdout
    );
}

/// Docker Compose, Windows and templates can add quotes, carriage returns, empty list items and brackets to a
/// value.
#[test]
fn strips_quotes_and_carriage_returns_from_environment_variables() {
    let environment = [
        ("TIDINGS_NAME", "\"a\""),
        ("TIDINGS_CLUSTER", "'prod'\r"),
        ("TIDINGS_SEED", "a:1, ,b:2,"),
        ("TIDINGS_DATA_DIR", "\"~/tidings\""),
        ("TIDINGS_ADVERTISE", "[10.0.0.7]:8434"),
        ("TIDINGS_ENCRYPTION", "'off'"),
        ("HOME", "/home/ann"),
    ];
    let output = show_config(&["-o", "json"], &environment);
    for (key, value) in [
        ("name", json!("a")),
        ("cluster", json!("prod")),
        ("seed", json!(["a:1", "b:2"])),
        ("data_dir", json!("/home/ann/tidings")),
        ("advertise", json!("10.0.0.7:8434")),
    ] {
        assert_eq!(value_and_origin(&output, key).0, value, "{key}");
    }
    show_config(&["--name", "a", "--data-dir", ""], &[]).assert_failed(2, "invalid value \"\" for data_dir");
}

#[test]
fn wildcard_listen_address_requires_an_advertise_address() {
    show_config(&["--name", "a", "--listen", "0.0.0.0:0"], &[])
        .assert_failed(2, "cannot advertise 0.0.0.0:0: other nodes cannot connect");
    let advertise_flags =
        ["--name", "a", "--listen", "0.0.0.0:0", "--advertise", "127.0.0.1:0", "--encryption", "off"];
    assert_eq!(show_config(&advertise_flags, &[]).exit_code, Some(0));
}

#[test]
fn rejects_incomplete_tls_and_token_settings() {
    for (args, expected_message, expected_fix) in [
        (
            &["--api-cert", "c"][..],
            "api_cert is set, but api_key is not",
            "set api_key to the file that contains the certificate's private key",
        ),
        (
            &["--api-key", "k"],
            "api_key is set, but api_cert is not",
            "set api_cert to the file that contains the HTTPS certificate",
        ),
        (
            &["--api-token-for", "all"],
            "api_token_for is set to \"all\", but api_token_file is not set",
            "set api_token_file to a file that contains a token",
        ),
        (
            &["--api-token-for", "reads"],
            "invalid value \"reads\" for api_token_for",
            "use all, writes or none",
        ),
        (&["--api", "127.0.0.1:1", "--api", "127.0.0.1:2"], "for api (flag --api)", "use an address such as"),
    ] {
        let args = [&["--name", "a"], args].concat();
        for output in [show_config(&args, &[]), run_failing_agent(&args)] {
            output.assert_failed(2, expected_message);
            output.assert_failed(2, &format!("\nfix: {expected_fix}"));
        }
    }
    let https_flags = ["--name", "a", "--api", "https://127.0.0.1:1", "--api-cert", "c", "--api-key", "k"];
    assert!(show_config(&https_flags, &[]).stderr.starts_with("error: the certificate file c"));
    assert_eq!(
        show_config(&["--name", "a"], &[("TIDINGS_API_CA", "ca.pem")]).stderr,
        "",
        "the variable is for other commands"
    );
}

#[test]
fn rejects_seeds_together_with_neighbours() {
    let expected_fix = "fix: configure only seeds if this node may gossip with any node, or \
         only neighbours to restrict gossip to those addresses\n";
    let conflicting_flags = ["--name", "a", "--seed", "a:1", "--neighbour", "b:2"];
    for output in [show_config(&conflicting_flags, &[]), run_failing_agent(&conflicting_flags)] {
        output.assert_failed(2, "seeds and neighbours cannot both be configured");
        assert!(output.stderr.ends_with(expected_fix), "{}", output.stderr);
    }
    let mixed_layers_output = show_config(&["--name", "a", "--seed", "a:1"], &[("TIDINGS_NEIGHBOUR", "b:2")]);
    mixed_layers_output.assert_failed(2, "seeds and neighbours cannot both be configured");
}
