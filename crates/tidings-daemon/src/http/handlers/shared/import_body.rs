//! Reads the body of an import, which can be a full store, without holding each key twice.

use std::fmt;

use axum::body::Body;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tidings::internal::shared::PackedKeys;
use tidings_api::bodies::shared_keys::{ImportedKeyBody, MAX_IMPORT_BYTES};
use tokio::task::spawn_blocking;

use crate::http::problem_details::{Problem, ProblemKind};
use crate::http::request_body::{decode_body, read_large_body};

/// The same JSON as [`SharedImportBody`](tidings_api::bodies::shared_keys::SharedImportBody).
#[derive(Deserialize)]
struct PackedImport {
    #[serde(deserialize_with = "pack_keys")]
    keys: PackedKeys,
}

struct KeysVisitor;

pub(super) async fn read_import(body: Body) -> Result<PackedKeys, Problem> {
    let bytes = read_large_body(body, MAX_IMPORT_BYTES).await.ok_or_else(|| {
        let detail = format!("the import is incomplete or larger than {MAX_IMPORT_BYTES} bytes");
        Problem::new(ProblemKind::TooLarge, detail, "import fewer keys at a time")
    })?;
    spawn_blocking(move || parse(&bytes)).await.map_err(|_| tidings::Error::Stopped)?
}

fn parse(bytes: &[u8]) -> Result<PackedKeys, Problem> {
    let import = serde_json::from_str::<PackedImport>(&decode_body(bytes)?);
    import.map(|import| import.keys).map_err(|reason| {
        let fix = r#"send JSON such as {"keys": [{"key": "color", "value": "green"}]}"#;
        Problem::new(ProblemKind::BadRequest, format!("invalid import: {reason}"), fix)
    })
}

fn pack_keys<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PackedKeys, D::Error> {
    deserializer.deserialize_seq(KeysVisitor)
}

impl<'de> Visitor<'de> for KeysVisitor {
    type Value = PackedKeys;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<PackedKeys, A::Error> {
        let mut keys = PackedKeys::default();
        while let Some(item) = items.next_element::<ImportedKeyBody>()? {
            keys.push(&item.key, &item.decode_value().map_err(A::Error::custom)?, item.flags);
        }
        Ok(keys)
    }
}
