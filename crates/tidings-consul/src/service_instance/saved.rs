//! The serialised form of an [`Instance`], which earlier releases also read after a downgrade.
//!
//! Those releases ignore [`CheckOptions`], so they would, for example, pass a TLS check without a handshake.
//! Such a check is therefore saved in a field that they don't read, and they find a placeholder that always
//! fails.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ConsulService, Instance, SourceFiles};
use crate::check_options::CheckOptions;
use crate::health_check::{Check, CheckKind, Status};

/// The output and the TCP target of a placeholder. It has no port, so it can't be connected to.
const PLACEHOLDER_TEXT: &str = "this check was lost in a downgrade, so register it again";

#[derive(Serialize, Deserialize)]
pub(super) struct SavedInstance {
    #[serde(flatten)]
    service: ConsulService,
    #[serde(default)]
    checks: Vec<Check>,
    /// The real checks for the placeholders in `checks`, by check ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    extended_checks: BTreeMap<String, Check>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    check_options: BTreeMap<String, CheckOptions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unfit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_check_ids: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sources: Option<SourceFiles>,
}

impl From<Instance> for SavedInstance {
    fn from(instance: Instance) -> Self {
        let Instance { service, mut checks, check_options, unfit, file_check_ids, sources } = instance;
        let mut extended_checks = BTreeMap::new();
        for check in &mut checks {
            if check_options.get(&check.id).is_some_and(CheckOptions::affects_probe) {
                extended_checks.insert(check.id.clone(), check.clone());
                check.kind = CheckKind::Tcp(PLACEHOLDER_TEXT.to_owned());
                check.status = Status::Critical;
                check.remove_after = None;
                PLACEHOLDER_TEXT.clone_into(&mut check.output);
            }
        }
        let sources = file_check_ids.is_some().then_some(sources);
        Self { service, checks, extended_checks, check_options, unfit, file_check_ids, sources }
    }
}

impl From<SavedInstance> for Instance {
    fn from(saved: SavedInstance) -> Self {
        let SavedInstance {
            service,
            checks,
            mut extended_checks,
            check_options,
            unfit,
            file_check_ids,
            sources,
        } = saved;
        let checks = checks.into_iter().map(|check| extended_checks.remove(&check.id).unwrap_or(check));
        let sources = sources.unwrap_or_default();
        Self { service, checks: checks.collect(), check_options, unfit, file_check_ids, sources }
    }
}
