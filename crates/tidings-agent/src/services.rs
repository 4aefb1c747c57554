//! The services that an agent knows. It registers those of its own node, checks them, and saves them for the next
//! start.

mod catalog;
mod check;
mod checks;
mod counter;
mod detached;
mod drained;
mod draining;
mod heartbeat;
mod registry;
mod saved;
mod saver;
mod startup;
mod store;
mod troubles;
mod wanted;

pub(crate) use catalog::{Catalog, Choice, Unknown};
pub(crate) use check::{Check, Checked};
#[cfg(feature = "consul")]
pub(crate) use check::{Fault, http, tcp, watch_for};
pub(crate) use checks::{CheckBody, Checks, InstanceWithCheck};
#[cfg(feature = "consul")]
pub(crate) use detached::DetachedTasks;
#[cfg(feature = "consul")]
pub(crate) use registry::Effect;
pub(crate) use registry::{Known, Registry};
pub(crate) use startup::AtStart;
pub(crate) use wanted::{Own, Source, Wanted, listed, port_in};

use std::fmt;

use tidings::{InvalidRegistration, LabelError};

/// What is wrong with an instance that a user gives: the fact, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wrong {
    pub(crate) fact: String,
    pub(crate) fix: String,
}

impl Wrong {
    pub(crate) fn new(fact: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { fact: fact.into(), fix: fix.into() }
    }
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.fact, self.fix)
    }
}

impl From<LabelError> for Wrong {
    fn from(error: LabelError) -> Self {
        let what = "the name of a service, or the ID of an instance, can't";
        let fact = match error {
            LabelError::Empty => format!("{what} be empty"),
            LabelError::TooLong(len) => format!("{what} have {len} characters"),
            LabelError::Character(wrong) => format!("{what} have {wrong:?}"),
        };
        Self::new(fact, "use 1 to 63 of a-z, 0-9 and -")
    }
}

impl From<InvalidRegistration> for Wrong {
    fn from(error: InvalidRegistration) -> Self {
        match error {
            InvalidRegistration::NoPort => Self::new("0 is no port", "give 1 to 65535"),
            InvalidRegistration::Nowhere(ip) => Self::new(
                format!("no client can reach {ip}"),
                "give the instance's own address, or :PORT for that of its node",
            ),
            InvalidRegistration::NoWeight => {
                Self::new("the weight is 0", "give 1 to 65535; maintenance takes an instance out of service")
            }
            InvalidRegistration::TooManyTags(tags) => {
                Self::new(format!("there are {tags} tags"), "give 32 at most")
            }
            InvalidRegistration::Text(text) => Self::new(
                format!("{text:?} can't be a tag or a zone"),
                "give text without control characters, 128 bytes at most, or 63 for a zone",
            ),
        }
    }
}
