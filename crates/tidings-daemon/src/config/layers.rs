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
use tidings_api::address::{Served, with_brackets};
use tidings_api::failure::{Exit, Failure};
use tidings_api::input::decode;
use tidings_api::instance::Wrong;
use tidings_api::text::ALIKE;
use toml::Spanned;

use crate::config::AgentConfig;
use crate::config::clean::{clean, fault_of_name, is_of_platform};
use crate::config::settings::{SETTINGS, Setting};
use crate::services::listed;

/// A configuration, and where each of its settings came from.
pub struct Settings {
    pub config: AgentConfig,
    /// Where the file says to serve the API, if `TIDINGS_API` says something else. Other commands read that variable, too,
    /// so it may name another agent.
    pub(crate) api_of_file: Option<Served>,
    /// The configuration file, if one was given.
    pub(crate) file: Option<PathBuf>,
    /// Where those settings come from that are not at their defaults, by key.
    origins: BTreeMap<&'static str, Origin>,
    warnings: Vec<String>,
}

/// What the flags of an agent give. A variable counts if its flag is missing.
#[derive(Debug, Clone)]
pub struct Flags {
    file: Option<PathBuf>,
    given: Layer,
}

/// A layer: what the flags and variables give, or what the file gives. It has a value for each setting that is given,
/// by key.
type Layer = BTreeMap<&'static str, Given>;

/// What a layer gives for a setting.
#[derive(Debug, Clone)]
struct Given {
    value: Value,
    /// The value as the user wrote it.
    written: String,
    from: Origin,
    /// In which lines of the file its tables begin, if it is a list of them.
    tables: Vec<usize>,
}

/// Where a setting came from.
#[derive(Debug, Clone)]
pub enum Origin {
    Flag(String),
    Environment(String),
    File { path: PathBuf, line: usize },
}

impl Settings {
    /// Takes each setting from the highest layer that gives it. An unknown key in the file is an error. An unknown
    /// variable only gives a warning, since container platforms set some.
    pub fn resolve(flags: &Flags) -> Result<Self, Failure> {
        let file = flags.file.as_deref().map(read_file).transpose()?.unwrap_or_default();
        let mut settings = Self {
            config: AgentConfig::default(),
            api_of_file: None,
            file: flags.file.clone(),
            origins: BTreeMap::new(),
            warnings: unknown_variables(),
        };
        // The API comes last: with a certificate, its address may be https://.
        let (last, first): (Vec<_>, Vec<_>) = SETTINGS.iter().partition(|setting| setting.key == API);
        for setting in first.into_iter().chain(last) {
            let above = flags.given.get(setting.key);
            let below = file.get(setting.key);
            let above = with_own_variable(setting.key, above);
            let Some(given) = above.as_ref().or(below) else { continue };
            let is_shared = setting.key == API && given.from.is_variable(&setting.variable());
            let taken = match below.filter(|_| is_shared) {
                Some(own) => settings.take_shared(setting, given, own)?,
                None => {
                    given.take(setting, &mut settings.config)?;
                    given
                }
            };
            settings.origins.insert(setting.key, taken.from.clone());
        }
        let AgentConfig { services, zone, .. } = &mut settings.config;
        for own in services {
            own.registration.zone = own.registration.zone.take().or_else(|| zone.clone());
        }
        Ok(settings)
    }

    /// Takes the API from the variable that other commands read, too. It may name another agent, or one of several places
    /// where this one serves. Then the file counts. Returns what counts.
    fn take_shared<'a>(
        &mut self,
        setting: &Setting,
        shared: &'a Given,
        own: &'a Given,
    ) -> Result<&'a Given, Failure> {
        let mut config = AgentConfig { api_cert: self.config.api_cert.clone(), ..AgentConfig::default() };
        own.take(setting, &mut config)?;
        if shared.take(setting, &mut self.config).is_err() {
            let names = format!("{} names no address to serve", setting.variable());
            self.warnings.push(format!("{names}: {} is served, as the file says", config.api));
        } else if config.api == self.config.api || !config.api.includes(&self.config.api) {
            self.api_of_file = Some(config.api);
            return Ok(shared);
        }
        self.config.api = config.api;
        Ok(own)
    }

    /// Prints the warnings on stderr.
    pub fn warn(&self) {
        for warning in &self.warnings {
            // With stderr closed there is nobody to warn.
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
    }

    /// Returns the layer that gave the setting `key`, or `None` if the setting has its default.
    pub(crate) fn origin_of(&self, key: &str) -> Option<&Origin> {
        self.origins.get(key)
    }

    /// Where the setting `key` came from.
    pub fn origin(&self, key: &str) -> String {
        self.origin_of(key).map_or_else(|| "default".to_owned(), Origin::to_string)
    }
}

impl Settings {
    /// Where the seeds or the neighbours came from, in words. `None` if there are none.
    pub(crate) fn source_of_seeds(&self) -> Option<String> {
        let key = if self.config.neighbours.is_empty() { "seed" } else { "neighbour" };
        self.origins.get(key).map(|origin| match origin {
            Origin::Flag(flag) => format!("the flag --{flag}"),
            Origin::Environment(variable) => format!("the variable {variable}"),
            Origin::File { path, line } => format!("the file {}, line {line}", path.display()),
        })
    }
}

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        let default = AgentConfig::default();
        let file = Arg::new("config").long("config").value_name("FILE").value_parser(value_parser!(PathBuf));
        let help = format!(
            "A TOML file for what neither flags nor variables give. Its keys: {}",
            places().join(", ")
        );
        let by_flag = SETTINGS.iter().filter(|setting| !setting.is_for_files());
        command.args(by_flag.map(|setting| argument(setting, &default))).arg(file.help(help))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |setting: &Setting| given_by_flags(setting, matches).map(|given| (setting.key, given));
        Ok(Self {
            file: matches.get_one::<PathBuf>("config").cloned(),
            given: SETTINGS.iter().filter(|setting| !setting.is_for_files()).filter_map(given).collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Some settings have a second variable, which counts before the usual one and after the flag. Returns what it gives
/// for the setting `key`, or otherwise `given`.
fn with_own_variable(key: &str, given: Option<&Given>) -> Option<Given> {
    let is_flag = given.is_some_and(|given| matches!(given.from, Origin::Flag(_)));
    let own = OWN_VARIABLES.iter().find(|(setting, _)| *setting == key && !is_flag);
    let own = own.and_then(|(_, variable)| Some((*variable, std::env::var(variable).ok()?)));
    let own = own.filter(|(_, text)| clean(json!(text)) != json!(""));
    let own = own.map(|(variable, text)| Given {
        written: format!("{text:?}"),
        value: text.into(),
        from: Origin::Environment(variable.to_owned()),
        tables: Vec::new(),
    });
    own.or_else(|| given.cloned())
}

impl Origin {
    fn is_variable(&self, name: &str) -> bool {
        matches!(self, Self::Environment(variable) if variable == name)
    }
}

impl Given {
    /// Puts what was given into `config`.
    fn take(&self, setting: &Setting, config: &mut AgentConfig) -> Result<(), Failure> {
        (setting.take)(config, &clean(self.value.clone())).ok_or_else(|| self.refused(setting))
    }

    /// The error that says what was given where, and what is accepted.
    fn refused(&self, setting: &Setting) -> Failure {
        if setting.is_for_files() {
            return self.refused_table();
        }
        let wrong = if setting.many { self.wrong_items(setting) } else { Vec::new() };
        let written = if wrong.is_empty() {
            self.written.clone()
        } else {
            wrong.iter().map(Value::to_string).collect::<Vec<_>>().join(", ")
        };
        let texts = if wrong.is_empty() { std::slice::from_ref(&self.value) } else { &wrong };
        let fault = if setting.key == "name" {
            self.value.as_str().and_then(fault_of_name)
        } else {
            let bare = texts.iter().find_map(|text| with_brackets(text.as_str()?.trim()));
            bare.map(|address| format!("an IPv6 address needs brackets before its port: {address}"))
        };
        let fault = fault.map_or_else(String::new, |fault| format!(": {fault}"));
        let fact = format!("{} can't be {written} ({}){fault}", setting.key, self.from);
        Failure::new(Exit::Usage, fact, format!("give {}", setting.accepts))
    }

    /// The items of a list that are not accepted, each by itself.
    fn wrong_items(&self, setting: &Setting) -> Vec<Value> {
        let items = self.value.as_array().cloned().unwrap_or_else(|| vec![self.value.clone()]);
        let parts = |item: Value| match item.as_str() {
            Some(text) => text.split(',').map(|part| clean(json!(part))).collect(),
            None => vec![item],
        };
        let is_wrong =
            |item: &Value| (setting.take)(&mut AgentConfig::default(), &json!([item.clone()])).is_none();
        items.into_iter().flat_map(parts).filter(is_wrong).collect()
    }

    /// The error that says which table of the file is wrong, and why.
    fn refused_table(&self) -> Failure {
        let Err((place, Wrong { fact, fix })) = listed(&self.value) else {
            // A host that was not found just now is found.
            return Failure::new(Exit::Refused, format!("{} was refused", self.from), "try again");
        };
        let from = match (&self.from, self.tables.get(place)) {
            (Origin::File { path, .. }, Some(line)) => Origin::File { path: path.clone(), line: *line },
            (from, _) => from.clone(),
        };
        Failure::new(Exit::Usage, format!("{from} is wrong: {fact}"), fix)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "flag --{flag}"),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::File { path, line } => write!(f, "file {}:{line}", path.display()),
        }
    }
}

/// The flag of a setting, and the variable that counts if the flag is missing.
fn argument(setting: &Setting, default: &AgentConfig) -> Arg {
    let help = match (setting.show)(default) {
        Value::String(text) => format!("{} [default: {text}]", setting.help),
        number @ Value::Number(_) => format!("{} [default: {number}]", setting.help),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => setting.help.to_owned(),
    };
    Arg::new(setting.key)
        .long(setting.flag())
        .env(setting.variable())
        .hide_env_values(true)
        .value_name(setting.form)
        .value_parser(Offered(setting.values()))
        .value_hint(match setting.form {
            "FILE" => ValueHint::FilePath,
            "DIR" => ValueHint::DirPath,
            _ => ValueHint::Other,
        })
        .hide_possible_values(true)
        // The documentation has it, for those who study the protocol.
        .hide(setting.key == "mode")
        .action(if setting.many { ArgAction::Append } else { ArgAction::Set })
        .help(help)
}

/// Takes any text, which the setting checks later. Completions offer these values.
#[derive(Clone)]
struct Offered(Vec<String>);

impl TypedValueParser for Offered {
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
fn given_by_flags(setting: &Setting, matches: &ArgMatches) -> Option<Given> {
    let texts: Vec<_> = matches.get_many::<String>(setting.key)?.cloned().collect();
    let by_variable = matches.value_source(setting.key) == Some(ValueSource::EnvVariable);
    if by_variable && texts.iter().all(|text| clean(json!(text)) == json!("")) {
        return None;
    }
    let from =
        if by_variable { Origin::Environment(setting.variable()) } else { Origin::Flag(setting.flag()) };
    let written = texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(", ");
    let value = if setting.many && !by_variable { texts.into() } else { texts.concat().into() };
    Some(Given { value, written, from, tables: Vec::new() })
}

fn read_file(path: &Path) -> Result<Layer, Failure> {
    let refuse = |fact: String, fix: String| Failure::new(Exit::Usage, fact, fix);
    let bytes = std::fs::read(path).map_err(|error| {
        let fact = format!("the configuration {} can't be read: {error}", path.display());
        refuse(fact, "give --config a TOML file that this user may read".to_owned())
    })?;
    let text = decode(bytes)
        .map_err(|why| refuse(format!("the configuration {} is not text", path.display()), why))?;
    let line = |at: usize| text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    let table: BTreeMap<Spanned<String>, Spanned<Value>> = toml::from_str(&text).map_err(|error| {
        let at = line(error.span().map_or(0, |span| span.start));
        let fact = format!("{}:{at} is not valid TOML: {}", path.display(), error.message());
        refuse(fact, "write one `key = value` per line, with text in double quotes".to_owned())
    })?;
    let tables = starts_of_services(&text);
    let mut layer = Layer::new();
    for (key, value) in table {
        let at = line(key.span().start);
        let written = text.get(value.span()).unwrap_or_default().to_owned();
        for (place, value, written) in unfold(key.into_inner(), value.into_inner(), written) {
            let Some(setting) = SETTINGS.iter().find(|setting| setting.place() == place) else {
                let fact = format!("{}:{at} has the unknown key {place:?}", path.display());
                let (nearest, likeness) = nearest(&place);
                let fix = if likeness < ALIKE {
                    format!("the keys are {}", places().join(", "))
                } else {
                    format!("did you mean {}? `tidings config show` lists all keys", nearest.place())
                };
                return Err(refuse(fact, fix));
            };
            let from = Origin::File { path: path.to_owned(), line: at };
            let tables =
                if setting.is_for_files() { tables.iter().copied().map(line).collect() } else { Vec::new() };
            layer.insert(setting.key, Given { value, written, from, tables });
        }
    }
    Ok(layer)
}

/// Where each table `[[service]]` begins in the text of a file.
fn starts_of_services(text: &str) -> Vec<usize> {
    #[derive(Deserialize)]
    struct Tables {
        service: Vec<Spanned<IgnoredAny>>,
    }
    let tables = toml::from_str::<Tables>(text).map(|tables| tables.service).unwrap_or_default();
    tables.into_iter().map(|table| table.span().start).collect()
}

/// The settings under a key of the file. If the key is a table of settings, these are the entries of the table.
fn unfold(key: String, value: Value, written: String) -> Vec<(String, Value, String)> {
    let is_table = places().iter().any(|place| place.split_once('.').is_some_and(|(table, _)| table == key));
    if let (true, Value::Object(table)) = (is_table, &value) {
        let entry =
            |(inner, value): (&String, &Value)| (format!("{key}.{inner}"), value.clone(), value.to_string());
        return table.iter().map(entry).collect();
    }
    vec![(key, value, written)]
}

/// The places of all settings in the file.
fn places() -> Vec<&'static str> {
    SETTINGS.iter().map(Setting::place).collect()
}

/// Warnings about variables that begin like settings and are none.
fn unknown_variables() -> Vec<String> {
    let known = |name: &str| {
        OWN_VARIABLES.iter().any(|(_, variable)| *variable == name)
            || name == OF_COMMANDS
            || SETTINGS.iter().any(|setting| !setting.is_for_files() && setting.variable() == name)
    };
    let mut unknown: Vec<_> = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    unknown.retain(|name| name.starts_with(PREFIX) && !known(name) && !is_of_platform(name));
    unknown.sort_unstable();
    let say = |name: String| {
        let (nearest, likeness) = nearest(&name[PREFIX.len()..].to_lowercase());
        let hint =
            if likeness < ALIKE { String::new() } else { format!("; did you mean {}?", nearest.variable()) };
        format!("{name} is not a setting, and has no effect{hint}")
    };
    unknown.into_iter().map(say).collect()
}

/// The setting whose key, or place in the file, is most like `text`. The number says how alike they are, from 0 to 1.
fn nearest(text: &str) -> (&'static Setting, f64) {
    let alike = |setting: &Setting| {
        [setting.key, setting.place()]
            .map(|name| strsim::jaro_winkler(name, text))
            .into_iter()
            .fold(0.0, f64::max)
    };
    let all = SETTINGS.iter().map(|setting| (setting, alike(setting)));
    all.max_by(|a, b| a.1.total_cmp(&b.1)).expect("there are settings")
}

/// The beginning of the names of all variables.
const PREFIX: &str = "TIDINGS_";

/// The setting whose variable other commands read, too.
const API: &str = "api";

/// Variables that count before the usual one of their setting. Only agents read `TIDINGS_API_LISTEN`, and `TIDINGS_LOG`
/// is a short name.
const OWN_VARIABLES: [(&str, &str); 2] = [(API, "TIDINGS_API_LISTEN"), ("log_level", "TIDINGS_LOG")];

/// A variable that other commands read, and agents don't.
const OF_COMMANDS: &str = "TIDINGS_API_CA";
