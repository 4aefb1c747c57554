//! Parses and checks an import of shared keys, for the command line and the agent alike.

mod parser;

use std::fmt;
use std::num::NonZeroUsize;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use tidings::internal::shared::{PackedKeys, SharedStore};
use tidings::shared::{SharedError, SharedRecord};

pub use self::parser::Parser;
use crate::bodies::ValueBody;
use crate::bodies::shared_keys::ImportedKeyBody;
use crate::text_format::format_count;

/// The number of invalid keys that an error describes.
const MAX_LISTED_FAULTS: usize = 100;
/// The number of characters of a name that an error shows.
const MAX_SHOWN_NAME_LEN: usize = 256;

/// Why an import is refused.
#[derive(Debug)]
pub enum ImportError {
    /// This line is not text in a supported encoding.
    NotText { line: usize },
    /// The text has another form than an export.
    Malformed(String),
    /// A string in this line is far longer than any value.
    HugeString { line: usize },
    /// The keys alone exceed the limits of a store.
    TooLarge(SharedError),
    /// Some keys cannot be written. Only the first faults are listed.
    InvalidKeys { faults: Vec<String>, count: usize },
    /// No key is under the prefix to prune, so the import would only delete it.
    NothingUnderPrefix(String),
    /// The prefix to prune is empty.
    EmptyPrefix,
}

/// An item of `consul kv export`. Other fields are refused, because the plain values in a similar list could pass for
/// base64.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulFields {
    key: String,
    flags: Option<u64>,
    value: String,
    namespace: Option<String>,
    partition: Option<String>,
}

/// The key that [`ConsulFields`] describe.
#[derive(Deserialize)]
#[serde(try_from = "ConsulFields")]
struct ConsulEntry(ImportedKeyBody);

/// Collects the keys one at a time, so that memory stays within the limits of a store.
#[derive(Default)]
struct Collector {
    keys: PackedKeys,
    count: usize,
    bytes: usize,
    faults: Vec<String>,
    fault_count: usize,
}

/// Returns the keys in `export`, which is one of Tidings or of Consul.
pub fn parse(export: impl AsRef<[u8]>) -> Result<PackedKeys, ImportError> {
    let mut parser = Parser::default();
    for chunk in export.as_ref().chunks(Parser::CHUNK_LEN) {
        parser.push(chunk)?;
    }
    parser.finish()
}

/// Removes the keys outside the `prefix` to prune, and returns their number. Fails if the prefix looks like an unset
/// variable, a typing error or the wrong file.
pub fn restrict_to_prefix(keys: &mut PackedKeys, prefix: &str) -> Result<Option<NonZeroUsize>, ImportError> {
    if prefix.is_empty() {
        return Err(ImportError::EmptyPrefix);
    }
    let ignored = NonZeroUsize::new(keys.retain_prefix(prefix));
    if keys.is_empty() { Err(ImportError::NothingUnderPrefix(prefix.to_owned())) } else { Ok(ignored) }
}

impl Collector {
    fn check_size(&self) -> Result<(), ImportError> {
        if self.count > SharedStore::MAX_KEYS || self.bytes > SharedStore::MAX_BYTES {
            let error =
                SharedError::Full { max_keys: SharedStore::MAX_KEYS, max_bytes: SharedStore::MAX_BYTES };
            return Err(ImportError::TooLarge(error));
        }
        Ok(())
    }

    fn add(&mut self, ImportedKeyBody { key, value, value_base64, flags, .. }: ImportedKeyBody) {
        self.count += 1;
        let value = match (value, value_base64) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(text)) => ValueBody::Base64(text).to_bytes().map_err(|_| "has invalid base64"),
            (None, None) => Err("needs a string in `value`, or base64 in `value_base64`"),
            (Some(_), Some(_)) => Err("has both `value` and `value_base64`"),
        };
        let value = match value {
            Ok(value) => value,
            Err(reason) => return self.add_fault(&key, reason),
        };
        match SharedRecord::validate(&key, &value) {
            Ok(()) => {
                self.bytes += key.len() + value.len();
                self.keys.push(&key, &value, flags);
            }
            Err(error) => self.add_fault(&key, &format!("is refused, because {error}")),
        }
    }

    fn add_fault(&mut self, name: &str, reason: &str) {
        self.fault_count += 1;
        if self.faults.len() < MAX_LISTED_FAULTS {
            let name: String = name.chars().take(MAX_SHOWN_NAME_LEN).collect();
            self.faults.push(format!("{name:?} {reason}"));
        }
    }

    fn finish(mut self) -> Result<PackedKeys, ImportError> {
        let keys = std::mem::take(&mut self.keys);
        let mut sorted: Vec<_> = keys.iter().collect();
        sorted.sort_unstable();
        for same_name in sorted.chunk_by(|one, other| one.0 == other.0) {
            if same_name.len() > 1 && same_name.first() != same_name.last() {
                self.add_fault(same_name[0].0, "occurs with different values or flags");
            }
        }
        if self.fault_count > 0 {
            return Err(ImportError::InvalidKeys { faults: self.faults, count: self.fault_count });
        }
        Ok(keys)
    }
}

impl TryFrom<ConsulFields> for ConsulEntry {
    type Error = String;

    fn try_from(
        ConsulFields { key, flags, value, namespace, partition }: ConsulFields,
    ) -> Result<Self, String> {
        for (field, name) in [("namespace", namespace), ("partition", partition)] {
            if name.is_some_and(|name| !name.is_empty() && !name.eq_ignore_ascii_case("default")) {
                return Err(format!(
                    "only the {field} `default` can be imported: remove `{field}` from the key"
                ));
            }
        }
        if flags.is_none() && may_be_plain_text(&value) {
            return Err(
                "a value may be plain text instead of base64: encode it, or give the key `flags`".to_owned()
            );
        }
        Ok(Self(ImportedKeyBody {
            key,
            value_base64: Some(value),
            flags: flags.unwrap_or(0),
            ..ImportedKeyBody::default()
        }))
    }
}

/// Returns whether `value` may be a word, a number or a path, such as `bill` or `/usr/bin`, that base64 turns into noise.
fn may_be_plain_text(value: &str) -> bool {
    let Ok(bytes) = BASE64_STANDARD.decode(value) else { return false };
    // Encoded text mixes both cases, unless it is a short number.
    let has_mixed_case = value.bytes().skip(1).any(|byte| byte.is_ascii_uppercase())
        && value.bytes().any(|byte| byte.is_ascii_lowercase());
    let is_encoded_text =
        has_mixed_case && str::from_utf8(&bytes).is_ok() || bytes.iter().all(u8::is_ascii_digit);
    !value.contains('=') && !is_encoded_text
}

impl ImportError {
    /// Returns what the user can do about the error.
    pub fn fix(&self) -> &'static str {
        match self {
            Self::NotText { .. } => "encode it as UTF-8",
            Self::Malformed(_) => {
                "pass the output of `tidings shared export` or `consul kv export`, or JSON such as \
                 {\"keys\": [{\"key\": \"color\", \"value\": \"green\"}]}; to store a settings file as one key, run \
                 `tidings shared set app.env - <app.env`"
            }
            Self::TooLarge(_) => "remove the keys that are no longer needed, and keep large data elsewhere",
            Self::InvalidKeys { .. } | Self::HugeString { .. } => {
                "correct or remove those keys, and split each value that is too long"
            }
            Self::NothingUnderPrefix(_) => {
                "check the prefix and the file; to delete all those keys, run `tidings shared delete --prefix PREFIX`"
            }
            Self::EmptyPrefix => "check for an unset variable, and name a folder such as app/",
        }
    }
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotText { line } => {
                write!(f, "line {line} is not text in UTF-8, or in UTF-16 with a byte order mark")
            }
            Self::Malformed(error) => write!(f, "it is not an export ({error})"),
            Self::HugeString { line } => {
                write!(f, "line {line} has a string of megabytes, but a value holds at most 512 KiB")
            }
            Self::TooLarge(error) => error.fmt(f),
            Self::InvalidKeys { faults, count } => {
                write!(f, "{} cannot be written: {}", format_count(*count, "key"), faults.join("; "))?;
                if *count > faults.len() { write!(f, "; and {} more", count - faults.len()) } else { Ok(()) }
            }
            Self::NothingUnderPrefix(prefix) => {
                write!(f, "it has no key under {prefix:?}, so pruning would delete every key there")
            }
            Self::EmptyPrefix => f.write_str("the prefix to prune is empty"),
        }
    }
}
