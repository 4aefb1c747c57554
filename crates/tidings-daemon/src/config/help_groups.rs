//! The headings and order of the options in `tidings agent --help`.

/// The ID of the `--config` flag, which is listed among the settings although it is not one.
pub(super) const CONFIG_FLAG_ID: &str = "config";

/// The sections of `tidings agent --help` in display order, each as its heading and the keys of its settings.
/// The most commonly used options have no heading, so that clap lists them first, under "Options".
///
/// A setting has a command-line flag only if it is listed here. Keys of settings that are not compiled into
/// this build are ignored.
pub(super) const HELP_GROUPS: &[(Option<&str>, &[&str])] = &[
    (None, &["name", "listen", "seed", "data_dir", CONFIG_FLAG_ID, "api"]),
    (Some("Cluster membership"), &["cluster", "advertise", "neighbour", "renamed_from", "wait_for_name"]),
    (Some("HTTP API"), &["ui", "api_host", "metrics", "ready_alone_after"]),
    (
        Some("Security"),
        &[
            "key_file",
            "encryption",
            "adopt_key",
            "api_token_file",
            "api_read_token_file",
            "api_token_for",
            "api_cert",
            "api_key",
            "allow_requests",
            "shared_writes",
        ],
    ),
    (
        Some("Service discovery"),
        &[
            "zone",
            "weight",
            "dns",
            "consul",
            "consul_datacenter",
            "consul_kv",
            "consul_config_dir",
            "consul_local_script_checks",
        ],
    ),
    (Some("Logging"), &["log_level", "log_format"]),
    (Some("Failure detection"), &["interval", "patience", "crash_watch", "forget_after"]),
    (Some("Stopping"), &["leave_on_interrupt", "leave_on_terminate"]),
    (Some("Storage limits"), &["max_keys", "max_bytes", "grace", "retention"]),
    (
        Some("Observing a Cassandra cluster"),
        &[
            "cassandra_seed",
            "cassandra_cluster",
            "cassandra_partitioner",
            "cassandra_listen",
            "cassandra_advertise",
        ],
    ),
    (
        Some("Advanced gossip tuning"),
        &[
            "fanout",
            "mode",
            "datagram",
            "compression",
            "hold",
            "flow_control",
            "rumors",
            "push_datagrams",
            "rumor_datagrams",
            "rumor_bytes",
            "topic_keys",
            "topic_bytes",
            "topic_overflow",
            "topic_datagrams",
            "topic_rate",
        ],
    ),
];

#[cfg(test)]
mod tests {
    use clap::{Args, Command};

    use crate::config::AgentFlags;
    use crate::config::settings_table::SETTINGS;

    fn agent_command() -> Command {
        AgentFlags::augment_args(Command::new("agent"))
    }

    #[test]
    fn every_setting_has_exactly_one_flag() {
        let command = agent_command();
        for setting in SETTINGS {
            let flag_count = command.get_arguments().filter(|arg| arg.get_id() == setting.key).count();
            assert_eq!(flag_count, usize::from(!setting.is_file_only()), "{}", setting.key);
        }
    }

    #[test]
    fn help_starts_with_the_usual_options_and_ends_with_the_advanced_ones() {
        let help = agent_command().render_long_help().to_string();
        let flags_in = |text: &str| -> Vec<String> {
            let flag_lines = text.lines().filter_map(|line| line.strip_prefix("      --"));
            flag_lines.filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
        };
        assert_eq!(flags_in(&help)[..6], ["name", "listen", "seed", "data-dir", "config", "api"]);

        let last_heading = help.lines().rfind(|line| !line.starts_with(' ') && line.ends_with(':')).unwrap();
        assert_eq!(last_heading, "Advanced gossip tuning:");
        let (earlier_groups, advanced_group) = help.split_once(last_heading).unwrap();
        let is_advanced = |flag: &String| flag.starts_with("rumor") || flag.starts_with("topic-");
        assert!(!flags_in(earlier_groups).iter().any(is_advanced));
        assert_eq!(flags_in(advanced_group).into_iter().filter(is_advanced).count(), 8);
        assert!(!help.contains("1day"), "{help}");
    }
}
