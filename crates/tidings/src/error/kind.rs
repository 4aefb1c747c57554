//! [`ErrorKind`], which sorts errors by what the caller can do about them.

use tidings_core::{PublishError, SharedError, WriteError};

use super::Error;

/// A coarse class of [`Error`]s, for programs that map them to status codes or exceptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument or a setting is invalid, so the same call will fail again.
    InvalidInput,
    /// The node does not know the answer yet.
    NotReady,
    /// Another process uses the node's port, data directory or name.
    InUse,
    /// The node has stopped, or is leaving.
    Stopped,
    /// Any other error. Later releases may give such an error a kind of its own.
    Other,
}

impl Error {
    /// Returns the class of this error.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "`Other` is right for any error that is not listed")]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Name(_)
            | Self::Config(_)
            | Self::Seed { .. }
            | Self::SrvDisabled { .. }
            | Self::SeedsAndNeighbours
            | Self::Advertise { .. }
            | Self::OtherFamily { .. }
            | Self::LinkLocal { .. }
            | Self::InvalidKeys { .. }
            | Self::KeyRequired
            | Self::DataDirRequired
            | Self::Topic(_)
            | Self::Position
            | Self::Service(_)
            | Self::Registration(_)
            | Self::Limit(_)
            | Self::OutsidePrefix { .. }
            | Self::AmbiguousPrefix { .. }
            | Self::Publish(PublishError::TooLong { .. })
            | Self::Shared(SharedError::Name | SharedError::ValueTooLong { .. })
            | Self::Write(
                WriteError::Key(_)
                | WriteError::Empty
                | WriteError::Reserved { .. }
                | WriteError::Repeated { .. }
                | WriteError::ValueTooLong { .. }
                | WriteError::Lifetime { .. },
            ) => ErrorKind::InvalidInput,
            Self::NoInstance(tidings_services::LookupError::Unknown)
            | Self::Shared(
                SharedError::NotJoined
                | SharedError::Founding
                | SharedError::SilentSeeds { .. }
                | SharedError::NotReady { .. }
                | SharedError::Overgrown,
            ) => ErrorKind::NotReady,
            Self::NameTaken { .. } => ErrorKind::InUse,
            _ if self.is_port_or_data_dir_in_use() => ErrorKind::InUse,
            Self::Stopped
            | Self::Panicked { .. }
            | Self::Write(WriteError::Leaving)
            | Self::Shared(SharedError::Leaving) => ErrorKind::Stopped,
            _ => ErrorKind::Other,
        }
    }
}
