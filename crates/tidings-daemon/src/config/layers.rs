//! Reads settings from flags, variables and the file, and decides which of them counts.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::builder::{self, PossibleValue, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, ValueHint, value_parser};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tidings_api::address::{ApiAddress, add_missing_ipv6_brackets};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::input::decode_text_file;
use tidings_api::instance::DefinitionError;
use tidings_api::text::TYPO_SIMILARITY_THRESHOLD;
use toml::Spanned;

use crate::config::AgentConfig;
use crate::config::normalise::{describe_invalid_name, is_container_platform_variable, normalise_value};
use crate::config::settings::{SETTINGS, SettingSpec};
use crate::services::parse_service_tables;

/// A configuration, and where each of its settings came from.
pub struct ResolvedConfig {
    pub config: AgentConfig,
    /// Where the file says to serve the API, if `TIDINGS_API` says something else. Other commands read that variable, too,
    /// so it may name another agent.
    pub(crate) fallback_api_address: Option<ApiAddress>,
    /// The configuration file, if one was given.
    pub(crate) config_file: Option<PathBuf>,
    /// Where those settings come from that are not at their defaults, by key.
    origins: BTreeMap<&'static str, SettingOrigin>,
    warnings: Vec<String>,
}

/// What the flags of an agent give. A variable counts if its flag is missing.
#[derive(Debug, Clone)]
pub struct AgentFlags {
    config_file: Option<PathBuf>,
    values: ConfigLayer,
}

/// A layer: what the flags and variables give, or what the file gives. It has a value for each setting that is given,
/// by key.
type ConfigLayer = BTreeMap<&'static str, RawSetting>;

/// What a layer gives for a setting.
#[derive(Debug, Clone)]
struct RawSetting {
    value: Value,
    /// The value as the user wrote it.
    source_text: String,
    origin: SettingOrigin,
    /// In which lines of the file its tables begin, if it is a list of them.
    table_start_lines: Vec<usize>,
}

/// Where a setting came from.
#[derive(Debug, Clone)]
pub enum SettingOrigin {
    Flag(String),
    Environment(String),
    File { path: PathBuf, line: usize },
}

impl ResolvedConfig {
    /// Takes each setting from the highest layer that gives it. An unknown key in the file is an error. An unknown
    /// variable only gives a warning, since container platforms set some.
    pub fn resolve(flags: &AgentFlags) -> Result<Self, CliError> {
        let file = flags.config_file.as_deref().map(read_config_file).transpose()?.unwrap_or_default();
        let mut settings = Self {
            config: AgentConfig::default(),
            fallback_api_address: None,
            config_file: flags.config_file.clone(),
            origins: BTreeMap::new(),
            warnings: unknown_variable_warnings(),
        };
        // The API comes last: with a certificate, its address may be https://.
        let (last, first): (Vec<_>, Vec<_>) =
            SETTINGS.iter().partition(|setting| setting.key == API_SETTING_KEY);
        for setting in first.into_iter().chain(last) {
            let above = flags.values.get(setting.key);
            let below = file.get(setting.key);
            let above = with_override_variable(setting.key, above);
            let Some(given) = above.as_ref().or(below) else { continue };
            let is_shared =
                setting.key == API_SETTING_KEY && given.origin.is_variable(&setting.env_var_name());
            let taken = match below.filter(|_| is_shared) {
                Some(own) => settings.apply_shared_api_variable(setting, given, own)?,
                None => {
                    given.apply(setting, &mut settings.config)?;
                    given
                }
            };
            settings.origins.insert(setting.key, taken.origin.clone());
        }
        let AgentConfig { services, zone, .. } = &mut settings.config;
        for own in services {
            own.registration.zone = own.registration.zone.take().or_else(|| zone.clone());
        }
        Ok(settings)
    }

    /// Takes the API from the variable that other commands read, too. It may name another agent, or one of several places
    /// where this one serves. Then the file counts. Returns what counts.
    fn apply_shared_api_variable<'a>(
        &mut self,
        setting: &SettingSpec,
        shared: &'a RawSetting,
        own: &'a RawSetting,
    ) -> Result<&'a RawSetting, CliError> {
        let mut config = AgentConfig { api_cert: self.config.api_cert.clone(), ..AgentConfig::default() };
        own.apply(setting, &mut config)?;
        if shared.apply(setting, &mut self.config).is_err() {
            let names = format!("{} names no address to serve", setting.env_var_name());
            self.warnings.push(format!("{names}: {} is served, as the file says", config.api));
        } else if config.api == self.config.api || !config.api.includes(&self.config.api) {
            self.fallback_api_address = Some(config.api);
            return Ok(shared);
        }
        self.config.api = config.api;
        Ok(own)
    }

    /// Prints the warnings on stderr.
    pub fn print_warnings(&self) {
        for warning in &self.warnings {
            // With stderr closed there is nobody to warn.
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
    }

    /// Returns the layer that gave the setting `key`, or `None` if the setting has its default.
    pub(crate) fn setting_origin(&self, key: &str) -> Option<&SettingOrigin> {
        self.origins.get(key)
    }

    /// Where the setting `key` came from.
    pub fn describe_origin(&self, key: &str) -> String {
        self.setting_origin(key).map_or_else(|| "default".to_owned(), SettingOrigin::to_string)
    }
}

impl ResolvedConfig {
    /// Where the seeds or the neighbours came from, in words. `None` if there are none.
    pub(crate) fn describe_seeds_origin(&self) -> Option<String> {
        let key = if self.config.neighbours.is_empty() { "seed" } else { "neighbour" };
        self.origins.get(key).map(|origin| match origin {
            SettingOrigin::Flag(flag) => format!("the flag --{flag}"),
            SettingOrigin::Environment(variable) => format!("the variable {variable}"),
            SettingOrigin::File { path, line } => format!("the file {}, line {line}", path.display()),
        })
    }
}

impl clap::Args for AgentFlags {
    fn augment_args(command: Command) -> Command {
        let default = AgentConfig::default();
        let file = Arg::new("config").long("config").value_name("FILE").value_parser(value_parser!(PathBuf));
        let help = format!(
            "A TOML file for what neither flags nor variables give. Its keys: {}",
            toml_paths().join(", ")
        );
        let by_flag = SETTINGS.iter().filter(|setting| !setting.is_file_only());
        command.args(by_flag.map(|setting| build_clap_arg(setting, &default))).arg(file.help(help))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for AgentFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |setting: &SettingSpec| {
            raw_setting_from_matches(setting, matches).map(|given| (setting.key, given))
        };
        Ok(Self {
            config_file: matches.get_one::<PathBuf>("config").cloned(),
            values: SETTINGS.iter().filter(|setting| !setting.is_file_only()).filter_map(given).collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Some settings have a second variable, which counts before the usual one and after the flag. Returns what it gives
/// for the setting `key`, or otherwise `given`.
fn with_override_variable(key: &str, given: Option<&RawSetting>) -> Option<RawSetting> {
    let is_flag = given.is_some_and(|given| matches!(given.origin, SettingOrigin::Flag(_)));
    let own = OVERRIDE_VARIABLES.iter().find(|(setting, _)| *setting == key && !is_flag);
    let own = own.and_then(|(_, variable)| Some((*variable, std::env::var(variable).ok()?)));
    let own = own.filter(|(_, text)| normalise_value(json!(text)) != json!(""));
    let own = own.map(|(variable, text)| RawSetting {
        source_text: format!("{text:?}"),
        value: text.into(),
        origin: SettingOrigin::Environment(variable.to_owned()),
        table_start_lines: Vec::new(),
    });
    own.or_else(|| given.cloned())
}

impl SettingOrigin {
    fn is_variable(&self, name: &str) -> bool {
        matches!(self, Self::Environment(variable) if variable == name)
    }
}

impl RawSetting {
    /// Puts what was given into `config`.
    fn apply(&self, setting: &SettingSpec, config: &mut AgentConfig) -> Result<(), CliError> {
        (setting.parse_into)(config, &normalise_value(self.value.clone()))
            .ok_or_else(|| self.invalid_value_error(setting))
    }

    /// The error that says what was given where, and what is accepted.
    fn invalid_value_error(&self, setting: &SettingSpec) -> CliError {
        if setting.is_file_only() {
            return self.invalid_table_error();
        }
        let wrong = if setting.is_repeatable { self.invalid_list_items(setting) } else { Vec::new() };
        let written = if wrong.is_empty() {
            self.source_text.clone()
        } else {
            wrong.iter().map(Value::to_string).collect::<Vec<_>>().join(", ")
        };
        let texts = if wrong.is_empty() { std::slice::from_ref(&self.value) } else { &wrong };
        let fault = if setting.key == "name" {
            self.value.as_str().and_then(describe_invalid_name)
        } else {
            let bare = texts.iter().find_map(|text| add_missing_ipv6_brackets(text.as_str()?.trim()));
            bare.map(|address| format!("an IPv6 address needs brackets before its port: {address}"))
        };
        let fault = fault.map_or_else(String::new, |fault| format!(": {fault}"));
        let fact = format!("{} can't be {written} ({}){fault}", setting.key, self.origin);
        CliError::new(ExitKind::Usage, fact, format!("give {}", setting.accepted_values))
    }

    /// The items of a list that are not accepted, each by itself.
    fn invalid_list_items(&self, setting: &SettingSpec) -> Vec<Value> {
        let items = self.value.as_array().cloned().unwrap_or_else(|| vec![self.value.clone()]);
        let parts = |item: Value| match item.as_str() {
            Some(text) => text.split(',').map(|part| normalise_value(json!(part))).collect(),
            None => vec![item],
        };
        let is_wrong = |item: &Value| {
            (setting.parse_into)(&mut AgentConfig::default(), &json!([item.clone()])).is_none()
        };
        items.into_iter().flat_map(parts).filter(is_wrong).collect()
    }

    /// The error that says which table of the file is wrong, and why.
    fn invalid_table_error(&self) -> CliError {
        let Err((place, DefinitionError { message: fact, fix })) = parse_service_tables(&self.value) else {
            // A host that was not found just now is found.
            return CliError::new(ExitKind::Failed, format!("{} was refused", self.origin), "try again");
        };
        let from = match (&self.origin, self.table_start_lines.get(place)) {
            (SettingOrigin::File { path, .. }, Some(line)) => {
                SettingOrigin::File { path: path.clone(), line: *line }
            }
            (from, _) => from.clone(),
        };
        CliError::new(ExitKind::Usage, format!("{from} is wrong: {fact}"), fix)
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

/// The flag of a setting, and the variable that counts if the flag is missing.
fn build_clap_arg(setting: &SettingSpec, default: &AgentConfig) -> Arg {
    let help = match (setting.to_json)(default) {
        Value::String(text) => format!("{} [default: {text}]", setting.help),
        number @ Value::Number(_) => format!("{} [default: {number}]", setting.help),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => setting.help.to_owned(),
    };
    Arg::new(setting.key)
        .long(setting.flag_name())
        .env(setting.env_var_name())
        .hide_env_values(true)
        .value_name(setting.value_name)
        .value_parser(CompletionValueParser(setting.possible_values()))
        .value_hint(match setting.value_name {
            "FILE" => ValueHint::FilePath,
            "DIR" => ValueHint::DirPath,
            _ => ValueHint::Other,
        })
        .hide_possible_values(true)
        // The documentation has it, for those who study the protocol.
        .hide(setting.key == "mode")
        .action(if setting.is_repeatable { ArgAction::Append } else { ArgAction::Set })
        .help(help)
}

/// Takes any text, which the setting checks later. Completions offer these values.
#[derive(Clone)]
struct CompletionValueParser(Vec<String>);

impl TypedValueParser for CompletionValueParser {
    type Value = String;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        builder::StringValueParser::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let all = || Box::new(self.0.iter().map(PossibleValue::new)) as Box<dyn Iterator<Item = _>>;
        (!self.0.is_empty()).then(all)
    }
}

/// What the flag of a setting gives, or its variable if the flag is missing. An empty variable gives nothing, since
/// compose files and unit files leave out a variable that way.
fn raw_setting_from_matches(setting: &SettingSpec, matches: &ArgMatches) -> Option<RawSetting> {
    let texts: Vec<_> = matches.get_many::<String>(setting.key)?.cloned().collect();
    let by_variable = matches.value_source(setting.key) == Some(ValueSource::EnvVariable);
    if by_variable && texts.iter().all(|text| normalise_value(json!(text)) == json!("")) {
        return None;
    }
    let from = if by_variable {
        SettingOrigin::Environment(setting.env_var_name())
    } else {
        SettingOrigin::Flag(setting.flag_name())
    };
    let written = texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(", ");
    let value = if setting.is_repeatable && !by_variable { texts.into() } else { texts.concat().into() };
    Some(RawSetting { value, source_text: written, origin: from, table_start_lines: Vec::new() })
}

fn read_config_file(path: &Path) -> Result<ConfigLayer, CliError> {
    let refuse = |fact: String, fix: String| CliError::new(ExitKind::Usage, fact, fix);
    let bytes = std::fs::read(path).map_err(|error| {
        let fact = format!("the configuration {} can't be read: {error}", path.display());
        refuse(fact, "give --config a TOML file that this user may read".to_owned())
    })?;
    let text = decode_text_file(bytes)
        .map_err(|why| refuse(format!("the configuration {} is not text", path.display()), why))?;
    let line = |at: usize| text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    let table: BTreeMap<Spanned<String>, Spanned<Value>> = toml::from_str(&text).map_err(|error| {
        let at = line(error.span().map_or(0, |span| span.start));
        let fact = format!("{}:{at} is not valid TOML: {}", path.display(), error.message());
        refuse(fact, "write one `key = value` per line, with text in double quotes".to_owned())
    })?;
    let tables = service_table_offsets(&text);
    let mut layer = ConfigLayer::new();
    for (key, value) in table {
        let at = line(key.span().start);
        let written = text.get(value.span()).unwrap_or_default().to_owned();
        for (place, value, written) in flatten_table(key.into_inner(), value.into_inner(), written) {
            let Some(setting) = SETTINGS.iter().find(|setting| setting.toml_path() == place) else {
                let fact = format!("{}:{at} has the unknown key {place:?}", path.display());
                let (nearest, likeness) = closest_setting(&place);
                let fix = if likeness < TYPO_SIMILARITY_THRESHOLD {
                    format!("the keys are {}", toml_paths().join(", "))
                } else {
                    format!("did you mean {}? `tidings config show` lists all keys", nearest.toml_path())
                };
                return Err(refuse(fact, fix));
            };
            let from = SettingOrigin::File { path: path.to_owned(), line: at };
            let tables =
                if setting.is_file_only() { tables.iter().copied().map(line).collect() } else { Vec::new() };
            layer.insert(
                setting.key,
                RawSetting { value, source_text: written, origin: from, table_start_lines: tables },
            );
        }
    }
    Ok(layer)
}

/// Where each table `[[service]]` begins in the text of a file.
fn service_table_offsets(text: &str) -> Vec<usize> {
    #[derive(Deserialize)]
    struct ServiceTables {
        service: Vec<Spanned<IgnoredAny>>,
    }
    let tables = toml::from_str::<ServiceTables>(text).map(|tables| tables.service).unwrap_or_default();
    tables.into_iter().map(|table| table.span().start).collect()
}

/// The settings under a key of the file. If the key is a table of settings, these are the entries of the table.
fn flatten_table(key: String, value: Value, written: String) -> Vec<(String, Value, String)> {
    let is_table =
        toml_paths().iter().any(|place| place.split_once('.').is_some_and(|(table, _)| table == key));
    if let (true, Value::Object(table)) = (is_table, &value) {
        let entry =
            |(inner, value): (&String, &Value)| (format!("{key}.{inner}"), value.clone(), value.to_string());
        return table.iter().map(entry).collect();
    }
    vec![(key, value, written)]
}

/// The places of all settings in the file.
fn toml_paths() -> Vec<&'static str> {
    SETTINGS.iter().map(SettingSpec::toml_path).collect()
}

/// Warnings about variables that begin like settings and are none.
fn unknown_variable_warnings() -> Vec<String> {
    let known = |name: &str| {
        OVERRIDE_VARIABLES.iter().any(|(_, variable)| *variable == name)
            || name == CLIENT_ONLY_VARIABLE
            || SETTINGS.iter().any(|setting| !setting.is_file_only() && setting.env_var_name() == name)
    };
    let mut unknown: Vec<_> = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    unknown
        .retain(|name| name.starts_with(ENV_PREFIX) && !known(name) && !is_container_platform_variable(name));
    unknown.sort_unstable();
    let say = |name: String| {
        let (nearest, likeness) = closest_setting(&name[ENV_PREFIX.len()..].to_lowercase());
        let hint = if likeness < TYPO_SIMILARITY_THRESHOLD {
            String::new()
        } else {
            format!("; did you mean {}?", nearest.env_var_name())
        };
        format!("{name} is not a setting, and has no effect{hint}")
    };
    unknown.into_iter().map(say).collect()
}

/// The setting whose key, or place in the file, is most like `text`. The number says how alike they are, from 0 to 1.
fn closest_setting(text: &str) -> (&'static SettingSpec, f64) {
    let alike = |setting: &SettingSpec| {
        [setting.key, setting.toml_path()]
            .map(|name| strsim::jaro_winkler(name, text))
            .into_iter()
            .fold(0.0, f64::max)
    };
    let all = SETTINGS.iter().map(|setting| (setting, alike(setting)));
    all.max_by(|a, b| a.1.total_cmp(&b.1)).expect("there are settings")
}

/// The beginning of the names of all variables.
const ENV_PREFIX: &str = "TIDINGS_";

/// The setting whose variable other commands read, too.
const API_SETTING_KEY: &str = "api";

/// Variables that count before the usual one of their setting. Only agents read `TIDINGS_API_LISTEN`, and `TIDINGS_LOG`
/// is a short name.
const OVERRIDE_VARIABLES: [(&str, &str); 2] =
    [(API_SETTING_KEY, "TIDINGS_API_LISTEN"), ("log_level", "TIDINGS_LOG")];

/// A variable that other commands read, and agents don't.
const CLIENT_ONLY_VARIABLE: &str = "TIDINGS_API_CA";
