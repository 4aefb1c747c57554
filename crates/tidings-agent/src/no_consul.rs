//! What stands in the place of Consul's API in a build without the feature `consul`.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings::Registration;

use crate::config::AgentConfig;
use crate::failure::Failure;
use crate::http::{Connections, Desk};
use crate::services::{CheckBody, Own};

/// An instance that came by Consul's API. There is none here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Instance {}

pub(crate) fn is_served(_: &AgentConfig) -> bool {
    false
}

/// Where Consul's API would be served.
pub(crate) struct Door;

impl Door {
    pub(crate) async fn open(_: &AgentConfig, _: &Connections) -> Result<Self, Failure> {
        Ok(Self)
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        None
    }

    pub(crate) async fn serve(self, _: &Arc<Desk>) {}
}

impl Own {
    pub(crate) fn fails_consul_check(&self) -> bool {
        false
    }

    pub(crate) fn resume_consul_checks(&mut self, _now_ms: u64, _is_legacy: bool) {}

    pub(crate) fn suspend_consul_checks(&mut self) {}

    pub(crate) fn told_of_consul(&self, none: &Instance) -> Registration {
        match *none {}
    }

    pub(crate) fn check_of_consul(&self) -> CheckBody {
        CheckBody::of_state("none")
    }

    pub(crate) fn trouble_of_consul(&self) -> Option<String> {
        None
    }
}
