//! Reads settings from flags, environment variables and the configuration file, and merges them in that order
//! of precedence.
//!
//! The origin of each value is recorded, so that error messages and `tidings config show` can say where it
//! came from.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::builder::{self, PossibleValue, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, ValueHint, value_parser};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tidings::diagnostics::Encryption;
use tidings::internal::net::is_local_ip;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::instance_address::InstanceDefinitionError;
use tidings_api::likely_mistakes::{describe_lookalike_in_syntax, print_warning};
use tidings_api::listen_address::{ApiAddress, parse_port_only};
use tidings_api::text_format::TYPO_SIMILARITY_THRESHOLD;
use tidings_api::user_input::{check_toml_size, decode_text_file, parse_list, read_file};
use toml::Spanned;

use crate::config::AgentConfig;
use crate::config::help_groups::{CONFIG_FLAG_ID, HELP_GROUPS};
use crate::config::ineffective_settings::describe_missing_effect;
use crate::config::misplaced_setting::{MisplacedSetting, find_misplaced_setting};
use crate::config::platform_quirks::{is_kubernetes_service_variable, trim_and_unquote_value};
use crate::config::service_tags::{SuspiciousTag, restore_tag_text};
use crate::config::settings_table::{SETTINGS, SettingSpec};
use crate::config::token_tables::parse_token_tables;
use crate::config::value_diagnostics::{collect_warnings, describe_refusal};
use crate::log::LogFormat;
use crate::services::parse_service_tables;

/// The merged configuration, with the origin of each setting and any warnings.
pub struct ResolvedConfig {
    pub config: AgentConfig,
    /// The API address from the configuration file, if `TIDINGS_API` overrode it.
    ///
    /// The agent falls back to this address if it can't bind the address in `TIDINGS_API`. Client commands
    /// also read that variable, so the variable may point to another agent.
    pub(crate) api_address_from_file: Option<ApiAddress>,
    /// The configuration file, if one was given.
    pub(crate) config_file: Option<PathBuf>,
    /// The origin of each setting that was given explicitly, by key.
    origins: BTreeMap<&'static str, SettingOrigin>,
    warnings: Vec<String>,
}

/// The command-line flags of `tidings agent`. For each missing flag, this holds the value of its environment
/// variable, if set.
#[derive(Debug, Clone)]
pub struct AgentFlags {
    pub(crate) config_file: Option<PathBuf>,
    values: ConfigLayer,
}

/// The program that will run with the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingsConsumer {
    ThisProgram,
    /// The program after a restart, which may be of another release. Unknown settings in the file are left for it
    /// to judge, and so are the `[[service]]` tables, which may have unknown settings of their own.
    NextProgram,
}

/// The settings given by one source, by key. Flags and environment variables form one layer, and the file
/// another.
type ConfigLayer = BTreeMap<&'static str, RawSetting>;

/// The value of one setting as the user gave it, before parsing and validation.
#[derive(Debug, Clone)]
struct RawSetting {
    value: Value,
    /// The value as the user wrote it.
    source_text: String,
    origin: SettingOrigin,
    /// For the setting `service`, the line of the file on which each `[[service]]` table begins. Empty for
    /// other settings.
    service_table_start_lines: Vec<usize>,
}

/// The flag, environment variable or line of the file that a setting came from.
#[derive(Debug, Clone)]
pub enum SettingOrigin {
    Flag(String),
    Environment(String),
    File { path: PathBuf, line: usize },
}

impl ResolvedConfig {
    /// Reads the configuration file, and takes each setting from the source with the highest precedence.
    ///
    /// An unknown key in the file is an error. An unknown `TIDINGS_` variable only causes a warning, because
    /// container platforms set some of those.
    pub fn resolve(flags: &AgentFlags) -> Result<Self, CliError> {
        Self::resolve_for(flags, SettingsConsumer::ThisProgram)
    }

    /// Does the same as [`resolve`](Self::resolve), for the given `consumer` of the settings.
    pub(crate) fn resolve_for(flags: &AgentFlags, consumer: SettingsConsumer) -> Result<Self, CliError> {
        let mut warnings = unknown_env_var_warnings();
        let file_layer = match &flags.config_file {
            Some(path) => read_config_file(path, consumer, &mut warnings)?,
            None => ConfigLayer::new(),
        };
        let mut settings = Self {
            config: AgentConfig::default(),
            api_address_from_file: None,
            config_file: flags.config_file.clone(),
            origins: BTreeMap::new(),
            warnings,
        };
        // Parse `api` last, because it accepts an `https://` address only if a certificate is configured.
        let (api_setting, other_settings): (Vec<_>, Vec<_>) =
            SETTINGS.iter().partition(|setting| setting.key == API_SETTING_KEY);
        for setting in other_settings.into_iter().chain(api_setting) {
            let from_flags = flags.values.get(setting.key);
            let from_file = file_layer.get(setting.key);
            let from_flags = prefer_override_env_var(setting.key, from_flags);
            let Some(raw) = from_flags.as_ref().or(from_file) else { continue };
            let is_shared_api_variable =
                setting.key == API_SETTING_KEY && raw.origin.is_env_var(&setting.env_var_name());
            let effective_value = match from_file.filter(|_| is_shared_api_variable) {
                Some(file_value) => settings.choose_api_address_source(setting, raw, file_value)?,
                None => {
                    raw.apply(setting, &mut settings.config)?;
                    raw
                }
            };
            for warning in collect_warnings(setting, &effective_value.value) {
                settings.warnings.push(format!("{} ({}): {warning}", setting.key, effective_value.origin));
            }
            settings.origins.insert(setting.key, effective_value.origin.clone());
        }
        let AgentConfig { services, zone, .. } = &mut settings.config;
        for instance in services {
            instance.registration.zone = instance.registration.zone.take().or_else(|| zone.clone());
        }
        settings.resolve_encryption()?;
        settings.resolve_data_dir();
        for (key, origin) in &settings.origins {
            let problem = describe_missing_effect(key, &settings.config);
            settings.warnings.extend(problem.map(|problem| format!("{key} ({origin}): {problem}")));
        }
        Ok(settings)
    }

    /// Turns encryption off if there is no key file, unless the user has asked for encryption.
    fn resolve_encryption(&mut self) -> Result<(), CliError> {
        self.config.is_encryption_declined = self.config.encryption == Encryption::Off;
        if self.config.encryption_key_file.is_some() {
            return Ok(());
        }
        let requested = std::mem::replace(&mut self.config.encryption, Encryption::Off);
        let Some(origin) = self.origins.get("encryption").filter(|_| requested != Encryption::Off) else {
            return Ok(());
        };
        Err(CliError::new(
            ExitKind::Usage,
            format!("encryption is set to \"{requested}\" ({origin}), but key_file is not set"),
            "set key_file to a file with a key from `tidings keyring generate`, or set `encryption` to \"off\" to \
             run without encryption",
        ))
    }

    /// Chooses the API address when both `TIDINGS_API` and the configuration file give one. Returns the value
    /// that takes effect.
    ///
    /// Client commands read that variable too, so it is not necessarily meant for the agent. The file wins if
    /// the agent cannot listen on the variable's value, or if the variable names just one of several
    /// listeners in the file. Otherwise the variable wins, and the file's address is kept as a fallback.
    fn choose_api_address_source<'a>(
        &mut self,
        setting: &SettingSpec,
        from_variable: &'a RawSetting,
        from_file: &'a RawSetting,
    ) -> Result<&'a RawSetting, CliError> {
        let mut file_config = AgentConfig {
            api_tls_cert_file: self.config.api_tls_cert_file.clone(),
            ..AgentConfig::default()
        };
        from_file.apply(setting, &mut file_config)?;
        // A client's `:PORT` must not move an API that the file opens to other machines onto loopback.
        let lacks_ip = from_variable.has_port_only_item();
        let is_elsewhere = |config: &AgentConfig| {
            config.api_address.tcp_address.is_some_and(|address| is_local_ip(address.ip()) == Some(false))
        };
        if lacks_ip || from_variable.apply(setting, &mut self.config).is_err() || is_elsewhere(&self.config) {
            let cause =
                if lacks_ip { "has no IP address" } else { "is not an address that the agent can listen on" };
            let problem = format!("{} {cause}", setting.env_var_name());
            self.warnings.push(format!(
                "{problem}, so the API uses {} from the configuration file",
                file_config.api_address
            ));
        } else if file_config.api_address == self.config.api_address
            || !file_config.api_address.includes_listeners_of(&self.config.api_address)
        {
            self.api_address_from_file = Some(file_config.api_address);
            return Ok(from_variable);
        }
        self.config.api_address = file_config.api_address;
        Ok(from_file)
    }

    /// Prints the warnings on stderr.
    pub fn print_warnings(&self) {
        for warning in &self.warnings {
            print_warning(warning);
        }
    }

    /// Returns the warnings about ignored variables, and about values that are probably mistakes.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the origin of the setting `key`, or `None` if the setting has its default value.
    pub(crate) fn setting_origin(&self, key: &str) -> Option<&SettingOrigin> {
        self.origins.get(key)
    }

    /// Describes where the setting `key` came from, for example `flag --api` or `default`.
    pub fn describe_origin(&self, key: &str) -> String {
        self.setting_origin(key).map_or_else(|| "default".to_owned(), SettingOrigin::to_string)
    }
}

impl ResolvedConfig {
    /// Describes where the `seed` setting came from, for example `the flag --seed`. If the `neighbour`
    /// setting is not empty, describes that setting instead. Returns `None` if the setting was not given.
    pub(crate) fn describe_seeds_origin(&self) -> Option<String> {
        let key = if self.config.neighbours.is_empty() { "seed" } else { "neighbour" };
        self.origins.get(key).map(|origin| match origin {
            SettingOrigin::Flag(flag) => format!("the flag --{flag}"),
            SettingOrigin::Environment(variable) => format!("the variable {variable}"),
            SettingOrigin::File { path, line } => format!("the file {}, line {line}", path.display()),
        })
    }
}

impl AgentFlags {
    /// Returns the `log_format`, even if other settings or other lines of the file are invalid.
    pub(crate) fn requested_log_format(&self) -> LogFormat {
        const KEY: &str = "log_format";
        let from_file = || {
            // A pipe can be read only once.
            let text = read_config_text(self.config_file.as_ref().filter(|path| path.is_file())?).ok()?;
            let mut lines = text.lines().filter(|line| line.contains(KEY));
            lines.find_map(|line| toml::from_str::<BTreeMap<String, Value>>(line).ok()?.remove(KEY))
        };
        let value = self.values.get(KEY).map(|raw| raw.value.clone()).or_else(from_file);
        value
            .and_then(|value| LogFormat::from_name(trim_and_unquote_value(value).as_str()?))
            .unwrap_or_default()
    }
}

impl clap::Args for AgentFlags {
    fn augment_args(mut command: Command) -> Command {
        let defaults = AgentConfig::default();
        for &(heading, keys) in HELP_GROUPS {
            for &key in keys {
                if key == CONFIG_FLAG_ID {
                    command = command.arg(build_config_file_arg());
                } else if let Some(setting) = SETTINGS.iter().find(|setting| setting.key == key) {
                    command = command.arg(build_clap_arg(setting, &defaults).help_heading(heading));
                }
            }
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for AgentFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let layer_entry =
            |setting: &SettingSpec| raw_setting_from_matches(setting, matches).map(|raw| (setting.key, raw));
        Ok(Self {
            config_file: matches.get_one::<PathBuf>(CONFIG_FLAG_ID).cloned(),
            values: SETTINGS
                .iter()
                .filter(|setting| !setting.is_file_only())
                .filter_map(layer_entry)
                .collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the value of the setting `key` from its override variable, a second environment variable that some
/// settings have, such as `TIDINGS_API_LISTEN` (see [`OVERRIDE_ENV_VARS`]). Returns `raw` if that environment
/// variable is not set.
///
/// An override variable takes precedence over the setting's usual variable, but not over the setting's flag.
fn prefer_override_env_var(key: &str, raw: Option<&RawSetting>) -> Option<RawSetting> {
    let is_flag = raw.is_some_and(|raw| matches!(raw.origin, SettingOrigin::Flag(_)));
    if is_flag {
        return raw.cloned();
    }
    read_override_env_var(key).or_else(|| raw.cloned())
}

/// Reads the environment variable that [`OVERRIDE_ENV_VARS`] lists for the setting `key`. Returns `None` if
/// no variable is listed, or if the variable is unset or empty.
fn read_override_env_var(key: &str) -> Option<RawSetting> {
    let (_, variable) = OVERRIDE_ENV_VARS.into_iter().find(|(setting_key, _)| *setting_key == key)?;
    let text = std::env::var(variable).ok()?;
    if trim_and_unquote_value(json!(text)) == json!("") {
        return None;
    }
    Some(RawSetting {
        source_text: format!("{text:?}"),
        value: text.into(),
        origin: SettingOrigin::Environment(variable.to_owned()),
        service_table_start_lines: Vec::new(),
    })
}

impl SettingOrigin {
    fn is_env_var(&self, name: &str) -> bool {
        matches!(self, Self::Environment(variable) if variable == name)
    }
}

impl RawSetting {
    /// Returns whether this list of addresses has an item of the form `:PORT`.
    fn has_port_only_item(&self) -> bool {
        let value = trim_and_unquote_value(self.value.clone());
        parse_list(&value).unwrap_or_default().into_iter().any(|item| parse_port_only(item).is_some())
    }

    /// Normalises and parses this value, and stores it in `config`.
    fn apply(&self, setting: &SettingSpec, config: &mut AgentConfig) -> Result<(), CliError> {
        (setting.parse_into)(config, &trim_and_unquote_value(self.value.clone()))
            .ok_or_else(|| self.invalid_value_error(setting))
    }

    /// Builds the error for an invalid value, which shows the value, its origin and the accepted values.
    fn invalid_value_error(&self, setting: &SettingSpec) -> CliError {
        if setting.key == "token" {
            let reason =
                parse_token_tables(&trim_and_unquote_value(self.value.clone())).err().unwrap_or_default();
            let message = format!("invalid [[token]] ({}): {reason}", self.origin);
            return CliError::new(ExitKind::Usage, message, format!("use {}", setting.valid_values_hint));
        }
        if setting.is_file_only() {
            return self.invalid_service_table_error();
        }
        let invalid_items = if setting.is_repeatable { self.invalid_list_items(setting) } else { Vec::new() };
        let source_text = if invalid_items.is_empty() {
            self.source_text.clone()
        } else {
            invalid_items.iter().map(Value::to_string).collect::<Vec<_>>().join(", ")
        };
        let suspect_values =
            if invalid_items.is_empty() { std::slice::from_ref(&self.value) } else { &invalid_items };
        let detail = suspect_values.iter().find_map(|value| describe_refusal(setting, value.as_str()?));
        let detail = detail.map_or_else(String::new, |detail| format!(": {detail}"));
        let message = format!("invalid value {source_text} for {} ({}){detail}", setting.key, self.origin);
        CliError::new(ExitKind::Usage, message, format!("use {}", setting.valid_values_hint))
    }

    /// Returns the items of a list value that are invalid when parsed individually.
    fn invalid_list_items(&self, setting: &SettingSpec) -> Vec<Value> {
        let items = self.value.as_array().cloned().unwrap_or_else(|| vec![self.value.clone()]);
        let split_item = |item: Value| match item.as_str() {
            Some(text) => text.split([',', '\n']).map(|part| trim_and_unquote_value(json!(part))).collect(),
            None => vec![item],
        };
        let is_invalid = |item: &Value| {
            (setting.parse_into)(&mut AgentConfig::default(), &json!([item.clone()])).is_none()
        };
        items.into_iter().flat_map(split_item).filter(is_invalid).collect()
    }

    /// Builds the error for an invalid `[[service]]` table, which shows its line in the file and the reason.
    fn invalid_service_table_error(&self) -> CliError {
        let Err((table_index, InstanceDefinitionError { message, suggested_fix: fix })) =
            parse_service_tables(&self.value)
        else {
            // Parsing succeeded this time, because a host name that failed to resolve a moment ago resolves
            // now.
            return CliError::new(
                ExitKind::Failed,
                format!("cannot resolve a hostname in a [[service]] table ({})", self.origin),
                "try again",
            );
        };
        let origin = match (&self.origin, self.service_table_start_lines.get(table_index)) {
            (SettingOrigin::File { path, .. }, Some(line)) => {
                SettingOrigin::File { path: path.clone(), line: *line }
            }
            (origin, _) => origin.clone(),
        };
        CliError::new(ExitKind::Usage, format!("invalid service definition ({origin}): {message}"), fix)
    }
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "flag --{flag}"),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::File { path, line } => write!(f, "file {}:{line}", path.display()),
        }
    }
}

fn build_config_file_arg() -> Arg {
    Arg::new(CONFIG_FLAG_ID).long("config").value_name("FILE").value_parser(value_parser!(PathBuf)).help(
        "Read settings from this TOML file. Settings are named like the flags, with underscores: for \
         example, --data-dir becomes data_dir. Flags and environment variables override the file",
    )
}

/// Builds the clap argument of a setting: its flag, its environment variable, and its help with the default
/// value.
fn build_clap_arg(setting: &SettingSpec, defaults: &AgentConfig) -> Arg {
    let help = match (setting.to_json)(defaults) {
        Value::String(text) => format!("{} [default: {text}]", setting.help),
        number @ Value::Number(_) => format!("{} [default: {number}]", setting.help),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => setting.help.to_owned(),
    };
    Arg::new(setting.key)
        .long(setting.flag_name())
        .aliases(setting.alias())
        .env(setting.env_var_name())
        .hide_env_values(true)
        .value_name(setting.value_name)
        .value_parser(CompletionValueParser(setting.completion_keywords()))
        .value_hint(match setting.value_name {
            "FILE" => ValueHint::FilePath,
            "DIR" => ValueHint::DirPath,
            _ => ValueHint::Other,
        })
        .hide_possible_values(true)
        // `--mode` is only of interest for studying the protocol, so only the manual describes it.
        .hide(setting.key == "mode")
        .action(if setting.is_repeatable { ArgAction::Append } else { ArgAction::Set })
        .help(help)
}

/// A clap value parser that accepts any text, but offers the listed values to shell completion. The setting
/// validates the text later.
#[derive(Clone)]
struct CompletionValueParser(Vec<String>);

impl TypedValueParser for CompletionValueParser {
    type Value = String;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        builder::StringValueParser::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let boxed_values = || Box::new(self.0.iter().map(PossibleValue::new)) as Box<dyn Iterator<Item = _>>;
        (!self.0.is_empty()).then(boxed_values)
    }
}

/// Returns the value of a setting from its flag, or else from its environment variable.
///
/// An empty variable counts as unset, because Compose files and systemd units commonly leave variables empty.
fn raw_setting_from_matches(setting: &SettingSpec, matches: &ArgMatches) -> Option<RawSetting> {
    let texts: Vec<_> = matches.get_many::<String>(setting.key)?.cloned().collect();
    let is_from_variable = matches.value_source(setting.key) == Some(ValueSource::EnvVariable);
    if is_from_variable && texts.iter().all(|text| trim_and_unquote_value(json!(text)) == json!("")) {
        return None;
    }
    let origin = if is_from_variable {
        SettingOrigin::Environment(setting.env_var_name())
    } else {
        SettingOrigin::Flag(setting.flag_name())
    };
    let source_text = texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(", ");
    let value = if setting.is_repeatable && !is_from_variable { texts.into() } else { texts.concat().into() };
    Some(RawSetting { value, source_text, origin, service_table_start_lines: Vec::new() })
}

fn read_config_text(path: &Path) -> Result<String, CliError> {
    let bytes = read_file(path).map_err(|error| {
        let message = format!("cannot read the configuration file {}: {error}", path.display());
        let fix = "check the path given to --config, and that this user is allowed to read the file";
        CliError::new(ExitKind::Usage, message, fix)
    })?;
    decode_text_file(bytes).map_err(|fix| {
        let message = format!("the configuration file {} is not a text file", path.display());
        CliError::new(ExitKind::Usage, message, fix)
    })
}

fn read_config_file(
    path: &Path,
    consumer: SettingsConsumer,
    warnings: &mut Vec<String>,
) -> Result<ConfigLayer, CliError> {
    let usage_error = |message: String, fix: String| CliError::new(ExitKind::Usage, message, fix);
    let text = read_config_text(path)?;
    check_toml_size(path, &text)?;
    let line_ends: Vec<_> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let line_of_offset = |offset: usize| line_ends.partition_point(|line_end| *line_end < offset) + 1;
    let mut table: BTreeMap<Spanned<String>, Spanned<Value>> = toml::from_str(&text).map_err(|error| {
        let line_number = line_of_offset(error.span().map_or(0, |span| span.start));
        let message = format!("invalid TOML at {}:{line_number}: {}", path.display(), error.message());
        let fix = text.lines().nth(line_number - 1).and_then(describe_lookalike_in_syntax);
        let general_fix = "write one `key = value` per line, with text in double quotes";
        usage_error(message, fix.unwrap_or_else(|| general_fix.to_owned()))
    })?;
    if let Some(MisplacedSetting { key, offset, table_header }) = find_misplaced_setting(&text) {
        let message = format!(
            "`{key}` at {}:{} is a top-level setting, but TOML reads it as part of the {table_header} table \
             above it",
            path.display(),
            line_of_offset(offset)
        );
        return Err(usage_error(message, format!("move `{key}` above the first table in the file")));
    }
    let suspicious_tags =
        table.get_mut("service").map(|services| restore_tag_text(&text, services.get_mut()));
    for SuspiciousTag { name, offset } in suspicious_tags.unwrap_or_default() {
        warnings.push(format!(
            "`{name}` at {}:{} is only a tag, not a service setting, because it follows [service.tags]: move \
             the line above [service.tags], or write the tags as `tags = {{ ... }}` if it is meant as a tag",
            path.display(),
            line_of_offset(offset)
        ));
    }
    let table_offsets = service_table_offsets(&text);
    let mut layer = ConfigLayer::new();
    for (key, value) in table {
        let line_number = line_of_offset(key.span().start);
        let source_text = text.get(value.span()).unwrap_or_default().to_owned();
        for (toml_path, value, source_text) in
            flatten_table(key.into_inner(), value.into_inner(), source_text)
        {
            let setting = SETTINGS.iter().find(|setting| setting.has_name_in_file(&toml_path));
            if consumer == SettingsConsumer::NextProgram
                && setting.is_none_or(|setting| setting.key == "service")
            {
                continue;
            }
            let Some(setting) = setting else {
                let message = format!("unknown setting {toml_path:?} at {}:{line_number}", path.display());
                let (closest, similarity) = most_similar_setting(&toml_path);
                let fix = if similarity < TYPO_SIMILARITY_THRESHOLD {
                    format!("use one of these settings: {}", toml_paths().join(", "))
                } else {
                    format!("did you mean {}? `tidings config show` lists all settings", closest.toml_path())
                };
                return Err(usage_error(message, fix));
            };
            let origin = SettingOrigin::File { path: path.to_owned(), line: line_number };
            if let Some(other) = layer.get(setting.key) {
                let message = format!(
                    "{} is set twice, under different names ({} and {origin})",
                    setting.key, other.origin
                );
                return Err(usage_error(message, "remove one of the two".to_owned()));
            }
            let table_start_lines = if setting.is_file_only() {
                table_offsets.iter().copied().map(line_of_offset).collect()
            } else {
                Vec::new()
            };
            layer.insert(
                setting.key,
                RawSetting { value, source_text, origin, service_table_start_lines: table_start_lines },
            );
        }
    }
    Ok(layer)
}

/// Returns the byte offset at which each `[[service]]` table begins in the text of a configuration file.
fn service_table_offsets(text: &str) -> Vec<usize> {
    #[derive(Deserialize)]
    struct ServiceTables {
        service: Vec<Spanned<IgnoredAny>>,
    }
    let tables = toml::from_str::<ServiceTables>(text).map(|tables| tables.service).unwrap_or_default();
    tables.into_iter().map(|table| table.span().start).collect()
}

/// Expands a top-level key of the file into settings, each as its dotted path, its value and its source text.
///
/// A table of settings such as `[cassandra]` yields one item for each entry. Any other key yields a single
/// item.
fn flatten_table(key: String, value: Value, source_text: String) -> Vec<(String, Value, String)> {
    let is_table =
        toml_paths().iter().any(|toml_path| toml_path.split_once('.').is_some_and(|(table, _)| table == key));
    if let (true, Value::Object(table)) = (is_table, &value) {
        let flatten_entry = |(inner_key, value): (&String, &Value)| {
            (format!("{key}.{inner_key}"), value.clone(), value.to_string())
        };
        return table.iter().map(flatten_entry).collect();
    }
    vec![(key, value, source_text)]
}

/// Returns the dotted TOML paths of all settings.
fn toml_paths() -> Vec<&'static str> {
    SETTINGS.iter().map(SettingSpec::toml_path).collect()
}

/// Returns a warning for each environment variable that starts with `TIDINGS_` but is not a setting.
fn unknown_env_var_warnings() -> Vec<String> {
    let is_known = |name: &str| {
        OVERRIDE_ENV_VARS.iter().any(|(_, variable)| *variable == name)
            || name == CLIENT_ONLY_ENV_VAR
            || SETTINGS.iter().any(|setting| !setting.is_file_only() && setting.env_var_name() == name)
    };
    let mut unknown_variables: Vec<_> =
        std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    unknown_variables.retain(|name| {
        name.starts_with(ENV_PREFIX) && !is_known(name) && !is_kubernetes_service_variable(name)
    });
    unknown_variables.sort_unstable();
    let format_warning = |name: String| {
        let (closest, similarity) = most_similar_setting(&name[ENV_PREFIX.len()..].to_lowercase());
        let hint = if similarity < TYPO_SIMILARITY_THRESHOLD {
            String::new()
        } else {
            format!("; did you mean {}?", closest.env_var_name())
        };
        format!("ignoring the environment variable {name}, because it is not a Tidings setting{hint}")
    };
    unknown_variables.into_iter().map(format_warning).collect()
}

/// Returns the setting whose key or TOML path is most similar to `text`, and its Jaro-Winkler similarity from
/// 0 to 1.
fn most_similar_setting(text: &str) -> (&'static SettingSpec, f64) {
    let similarity_to = |setting: &SettingSpec| {
        [setting.key, setting.toml_path()]
            .map(|name| strsim::jaro_winkler(name, text))
            .into_iter()
            .fold(0.0, f64::max)
    };
    let scored_settings = SETTINGS.iter().map(|setting| (setting, similarity_to(setting)));
    scored_settings.max_by(|a, b| a.1.total_cmp(&b.1)).expect("there are settings")
}

/// The prefix of the environment variables of all settings.
const ENV_PREFIX: &str = "TIDINGS_";

/// The key of the `api` setting, whose variable `TIDINGS_API` is also read by client commands.
const API_SETTING_KEY: &str = "api";

/// Environment variables that take precedence over a setting's usual variable, as pairs of setting key and
/// variable name.
///
/// `TIDINGS_API_LISTEN` exists because only agents read it, whereas client commands also read `TIDINGS_API`.
/// `TIDINGS_LOG` is a shorthand for `TIDINGS_LOG_LEVEL`.
const OVERRIDE_ENV_VARS: [(&str, &str); 2] =
    [(API_SETTING_KEY, "TIDINGS_API_LISTEN"), ("log_level", "TIDINGS_LOG")];

/// An environment variable that only client commands read. The agent does not warn about it.
const CLIENT_ONLY_ENV_VAR: &str = "TIDINGS_API_CA";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_below_a_service_table_is_reported_at_its_own_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tidings.toml");
        std::fs::write(&path, "[[service]]\nname = \"web\"\nport = 80\n\nseed = [\"a:1\"]\n").unwrap();
        let Err(CliError::Message { message, fix, .. }) =
            read_config_file(&path, SettingsConsumer::ThisProgram, &mut Vec::new())
        else {
            panic!("the file must be refused");
        };
        assert!(message.contains("tidings.toml:5 is a top-level setting"), "{message}");
        assert_eq!(fix, "move `seed` above the first table in the file");
    }
}
