//! Replaces a check that this agent cannot run with one that is always critical.
//!
//! Leaving the check out would make its instance live although nothing has tested it. The replacement is a TTL
//! check that accepts no result. Its notes identify it, and tell the clients of every node what is wrong.

use serde_json::Value;

use super::{Collected, DefinitionError, FileParser, JsonObject};
use crate::check_parser::unsupported_reason;
use crate::health_check::{Check, CheckKind, Status};
use crate::json_fields::JsonFields;
use crate::service_instance::Instance;

const NOTES_PREFIX: &str = "the agent cannot run this check: ";

impl Collected {
    pub(super) fn skip(&mut self, error: &DefinitionError) {
        self.problems.push(format!("skipping an entry of {error} ({})", error.fix));
    }
}

impl FileParser<'_> {
    pub(super) fn replace_unsupported_check(
        self,
        check: &mut JsonObject,
        service: &str,
        collected: &mut Collected,
    ) {
        if self.skips_unsupported()
            && let Ok(fields) = JsonFields::from_body(Value::from(check.clone()).to_string().as_bytes())
            && let Some(reason) = unsupported_reason(&fields, self.scripts)
        {
            collected.problems.push(format!("{}: {service} stays critical: {reason}", self.file));
            check.retain(|key, _| ["id", "checkid", "name"].contains(&key.as_str()));
            check.insert("ttl".to_owned(), "24h".into());
            check.insert("notes".to_owned(), format!("{NOTES_PREFIX}{reason}").into());
        }
    }
}

impl Check {
    pub(in crate::service_instance) fn is_unsupported(&self) -> bool {
        self.notes.starts_with(NOTES_PREFIX)
    }
}

impl Instance {
    pub(super) fn explain_unsupported_checks(&mut self) {
        for check in self.checks.iter_mut().filter(|check| check.is_unsupported()) {
            check.status = Status::Critical;
            check.output.clone_from(&check.notes);
        }
    }

    /// Makes the instance's script checks critical for good, for an agent that no longer allows scripts.
    pub fn disable_scripts(&mut self) {
        for check in self.checks.clone() {
            if matches!(check.kind, CheckKind::Script(_)) {
                self.upsert_check(Check {
                    notes: format!("{NOTES_PREFIX}scripts are disabled on this agent"),
                    kind: CheckKind::Ttl,
                    remove_after: None,
                    failures_before_warning: None,
                    max_output_bytes: None,
                    ..check
                });
            }
        }
        self.explain_unsupported_checks();
    }
}
