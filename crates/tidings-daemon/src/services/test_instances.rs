//! Defines the same instance through either API, so that tests run each case against both.

use std::time::Duration;

use serde_json::json;
use tidings_consul::{DefinitionDirectory, DefinitionOptions};

use crate::services::definition::ServiceDefinition;
use crate::services::local_instance::{LocalInstance, RegistrationSource};

pub(super) const BOTH_APIS: [Api; 2] = [Api::Native, Api::Consul];
/// The ID of the check of a Consul instance.
pub(super) const CHECK_ID: &str = "service:1";
/// How long every instance may fail before it is removed.
pub(super) const REMOVE_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Api {
    Native,
    Consul,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TestCheck {
    /// An HTTP check of this path, which runs every five seconds and fails after three failures.
    Http(&'static str),
    /// A TTL check with this many seconds.
    Ttl(u64),
}

impl Api {
    /// Returns the instance `1` of the service `web` at `host` and port 80.
    pub(super) fn instance(self, host: &str, check: TestCheck) -> LocalInstance {
        let remove_after = format!("{}s", REMOVE_AFTER.as_secs());
        if self == Self::Native {
            let check = match check {
                TestCheck::Http(path) => format!("http://{host}:80{path}"),
                TestCheck::Ttl(seconds) => format!("ttl:{seconds}s"),
            };
            return native_instance(&json!({"address": host, "check": check, "remove_after": remove_after}));
        }
        let mut check = match check {
            TestCheck::Http(path) => {
                json!({"HTTP": format!("http://{host}:80{path}"), "Interval": "5s", "FailuresBeforeCritical": 3})
            }
            TestCheck::Ttl(seconds) => json!({"TTL": format!("{seconds}s")}),
        };
        check["DeregisterCriticalServiceAfter"] = json!(remove_after);
        consul_instance(&json!({"Name": "web", "ID": "1", "Address": host, "Port": 80, "Check": check}))
    }
}

/// Returns the instance `1` of the service `web` on port 80, as a `[[service]]` table with `fields` defines it.
pub(super) fn native_instance(fields: &serde_json::Value) -> LocalInstance {
    let mut table = json!({"name": "web", "id": "1", "port": 80});
    table.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
    let definition = ServiceDefinition::from_json(&table.to_string()).expect("a definition");
    definition.into_instance(None, RegistrationSource::File).expect("an instance")
}

/// Returns the instance that a Consul definition file with the service `definition` defines.
pub(super) fn consul_instance(definition: &serde_json::Value) -> LocalInstance {
    let files = [("web.json".to_owned(), json!({ "service": definition }).to_string())].into();
    let directory = DefinitionDirectory::parse(files, [].into(), &DefinitionOptions::default());
    LocalInstance::from_consul(directory.expect("a definition").instances([]).remove(0))
}
