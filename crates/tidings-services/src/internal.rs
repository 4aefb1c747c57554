//! Access to the fields of a [`Registration`] that only the agent uses.
//!
//! `tidings` re-exports that type, so this module is hidden to keep them out of its API reference.

use serde_json::Value;

use crate::Registration;

/// The fields of a [`Registration`] that only the agent uses. They are documented there.
pub trait AgentFields {
    fn consul(&self) -> Option<&Value>;
    fn consul_mut(&mut self) -> &mut Option<Value>;
    fn drained_process(&self) -> Option<&Value>;
    fn set_drained_process(&mut self, process: Option<Value>);
    fn expired_ttls(&self) -> Option<&[String]>;
    fn set_expired_ttls(&mut self, check_ids: Option<Vec<String>>);
}

impl AgentFields for Registration {
    fn consul(&self) -> Option<&Value> {
        self.consul.as_ref()
    }

    fn consul_mut(&mut self) -> &mut Option<Value> {
        &mut self.consul
    }

    fn drained_process(&self) -> Option<&Value> {
        self.drained_process.as_ref()
    }

    fn set_drained_process(&mut self, process: Option<Value>) {
        self.drained_process = process;
    }

    fn expired_ttls(&self) -> Option<&[String]> {
        self.expired_ttls.as_deref()
    }

    fn set_expired_ttls(&mut self, check_ids: Option<Vec<String>>) {
        self.expired_ttls = check_ids;
    }
}
