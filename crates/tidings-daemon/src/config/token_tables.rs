//! The `[[token]]` tables of the configuration file, each of which names a token and what it may write.

use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Value, json};
use tidings::NodeName;
use tidings::internal::check_deleted_prefix;
use tidings_api::user_input::parse_path;

/// A token with a purpose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenDefinition {
    pub name: String,
    /// The file with the secret.
    pub file: PathBuf,
    pub(crate) rights: Vec<Right>,
}

/// Something that a token may write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Right {
    pub(crate) area: Area,
    /// The folder to which a right for shared keys is limited. It is empty for all keys, and in the other areas.
    pub(crate) prefix: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Area {
    Shared,
    Messages,
    Services,
    Counters,
    /// The keys that nodes own.
    Keys,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenTable {
    name: String,
    file: String,
    #[serde(default)]
    write: Vec<String>,
}

impl Area {
    const ALL: [Self; 5] = [Self::Shared, Self::Messages, Self::Services, Self::Counters, Self::Keys];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Messages => "messages",
            Self::Services => "services",
            Self::Counters => "counters",
            Self::Keys => "keys",
        }
    }
}

impl Right {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, prefix) =
            text.split_once(':').map_or((text, None), |(name, prefix)| (name, Some(prefix.trim())));
        let area = Area::ALL.into_iter().find(|area| area.as_str().eq_ignore_ascii_case(name.trim()));
        match (area, prefix) {
            (Some(area), None) => Ok(Self { area, prefix: String::new() }),
            (Some(Area::Shared), Some(prefix)) if is_folder(prefix) => {
                Ok(Self { area: Area::Shared, prefix: prefix.to_owned() })
            }
            (Some(Area::Shared), Some(_)) => {
                Err(format!("the right {text:?} must name a folder with its slash, as in \"shared:prod/\""))
            }
            _ => Err(format!("there is no right {text:?}")),
        }
    }
}

/// `prod` would also cover `prod-eu/`, and `prod/*` no key at all.
fn is_folder(prefix: &str) -> bool {
    !prefix.is_empty()
        && !prefix.starts_with('/')
        && !prefix.contains('*')
        && check_deleted_prefix(prefix).is_ok()
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.prefix.is_empty() { "" } else { ":" };
        write!(f, "{}{separator}{}", self.area.as_str(), self.prefix)
    }
}

impl TokenDefinition {
    fn parse(table: &Value) -> Result<Self, String> {
        let TokenTable { name, file, write } =
            TokenTable::deserialize(table).map_err(|error| error.to_string())?;
        NodeName::new(&name).map_err(|_| "`name` must have 1 to 64 characters from A-Z a-z 0-9 . _ -")?;
        let file = parse_path(&file).ok_or("`file` is not a path")?;
        Ok(Self {
            name,
            file,
            rights: write.iter().map(|text| Right::parse(text)).collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        json!({"name": self.name, "file": self.file, "write": Vec::from_iter(self.rights.iter().map(Right::to_string))})
    }
}

/// Parses the value of the setting `token`. The error says which table is invalid, and why.
pub(super) fn parse_token_tables(value: &Value) -> Result<Vec<TokenDefinition>, String> {
    let tables = value.as_array().ok_or("`token` must consist of [[token]] tables")?;
    let mut tokens = Vec::<TokenDefinition>::new();
    for (number, table) in (1..).zip(tables) {
        let token = TokenDefinition::parse(table).map_err(|reason| format!("in table {number}, {reason}"))?;
        if tokens.iter().any(|other| other.name.eq_ignore_ascii_case(&token.name)) {
            return Err(format!("two tokens have the name {}", token.name));
        }
        tokens.push(token);
    }
    Ok(tokens)
}
