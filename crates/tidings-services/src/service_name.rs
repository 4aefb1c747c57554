//! The names by which lookups tell services apart.
//!
//! Instances are stored under a [`Label`]. A Consul client may choose any name, so different services, such
//! as `user.rpc` and `user_rpc`, can have the same label.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::dns_label::{Label, LabelError};

/// The name of a service to look up: a [`Label`], or any name under which a Consul client has registered
/// instances. Letter case and surrounding whitespace are ignored.
///
/// # Examples
///
/// ```
/// use tidings_services::ServiceName;
///
/// let name = ServiceName::new("User.RPC")?;
/// assert_eq!((name.as_str(), name.label().as_str()), ("user.rpc", "user-rpc"));
/// # Ok::<(), tidings_services::LabelError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceName {
    label: Label,
    /// The name in lower case, or `None` if that is the label.
    original: Option<Arc<str>>,
}

impl ServiceName {
    /// Parses the name of a service.
    ///
    /// # Errors
    /// Returns [`LabelError::Empty`] if `text` is blank.
    pub fn new(text: &str) -> Result<Self, LabelError> {
        let name = text.trim().to_lowercase();
        if name.is_empty() {
            return Err(LabelError::Empty);
        }
        let label = Label::new(&name).unwrap_or_else(|_| Label::from_lossy(&name));
        Ok(Self { original: (name != label.as_str()).then(|| name.into()), label })
    }

    /// Returns the label under which the service's instances are stored.
    #[must_use]
    pub fn label(&self) -> &Label {
        &self.label
    }

    /// Returns the name in lower case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.original.as_deref().unwrap_or(&self.label)
    }

    /// Returns whether the name is itself a label.
    pub(crate) fn is_label(&self) -> bool {
        self.original.is_none()
    }
}

impl From<Label> for ServiceName {
    fn from(label: Label) -> Self {
        Self { label, original: None }
    }
}

impl FromStr for ServiceName {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        Self::new(text)
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
