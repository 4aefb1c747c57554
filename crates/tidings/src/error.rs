//! The errors of the library, each with what to do about it.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tidings_core::{
    ConfigError, KeyError, NameError, NodeName, PublishError, RemoveError, RequestError, TopicError,
    WriteError,
};
use tidings_services::limit::InvalidLimit;
use tidings_services::{InvalidRegistration, LabelError, LookupError};

/// Why a node did not start, or did not do what it was asked to do. [`suggested_fix`](Self::suggested_fix) says what to do about it.
///
/// Its `Debug` is made for people, since a `main` that returns an error prints that: it says the error and the fix.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The name of a node is not valid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A setting is out of its range, or the cluster's name is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A seed or a neighbour is not valid.
    #[error("the seed {seed:?} is not host:port")]
    Seed {
        /// The text that was given.
        seed: String,
    },
    /// Both seeds and neighbours were given. A node has one or the other.
    #[error("a node has seeds or neighbours, and not both")]
    SeedsAndNeighbours,
    /// Another process has this node's name.
    #[error("the name {name} is taken: a process at {there} has it, and this one is at {here}")]
    NameTaken {
        /// The name.
        name: NodeName,
        /// The address of this process.
        here: SocketAddr,
        /// The address of the other process.
        there: SocketAddr,
    },
    /// No other node can reach this one at its address, because the address is unspecified or multicast.
    #[error("no other node can reach this one at {address}")]
    Advertise {
        /// The address.
        address: SocketAddr,
    },
    /// The address to advertise is of an IP version for which the node does not listen.
    #[error(
        "others would look for this node at {address}, and it listens on {listen}, which is of the other IP version"
    )]
    OtherFamily {
        /// The address.
        address: SocketAddr,
        /// The address that the node listens on.
        listen: SocketAddr,
    },
    /// The address to advertise is a link-local one. It leads elsewhere on each link, so that other machines can't use it.
    #[error("other machines can't use the link-local address {address}")]
    LinkLocal {
        /// The address.
        address: SocketAddr,
    },
    /// The socket could not be opened.
    #[error("cannot listen for gossip on {address}: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("cannot use the data directory {}: {source}", path.display())]
    DataDir {
        /// The directory, or the file in it.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// Another process uses the data directory, or another node of this process.
    #[error("another process uses the data directory {}, or another node of this one", path.display())]
    DataDirInUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory belongs to another node.
    #[error("the data directory {} belongs to the node {owner}", path.display())]
    DataDirOfAnother {
        /// The directory.
        path: PathBuf,
        /// The name of that node.
        owner: String,
    },
    /// The key file cannot be used.
    #[error("cannot use the key file {}: {reason}", path.display())]
    Keys {
        /// The file.
        path: PathBuf,
        /// What is wrong with it. This has nothing of its text.
        reason: String,
    },
    /// The node has no keys, so there are none to change.
    #[error("this node has no keys")]
    NoKeys,
    /// The node has no such key.
    #[error("this node has no key {key}")]
    UnknownKey {
        /// The fingerprint that was given.
        key: String,
    },
    /// Nodes could no longer communicate with the others, since they lack a key. Nothing has changed.
    #[error("this would lock out {}", format_node_names(nodes))]
    LockedOut {
        /// The nodes.
        nodes: Vec<NodeName>,
    },
    /// These nodes do not have the present keys yet, or could not save them.
    #[error("these nodes have other keys, or can't save them: {}", format_node_names(nodes))]
    KeysLate {
        /// The nodes.
        nodes: Vec<NodeName>,
    },
    /// A write was refused. Nothing was written.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The name of a topic is not valid.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// A message was not published.
    #[error(transparent)]
    Publish(PublishError),
    /// A subscription can't go on at this position.
    #[error("this is no position of a subscription")]
    Position,
    /// A request was not sent. Nothing was asked.
    #[error(transparent)]
    Request(RequestError),
    /// An owner did not answer a request in time. The request is withdrawn. The owner may have made the change, or may
    /// still make it.
    #[error("no answer of {owner} came within {} ms: the request is withdrawn, and may still be granted", wait.as_millis())]
    NoAnswer {
        /// The owner.
        owner: NodeName,
        /// How long this node waited.
        wait: Duration,
    },
    /// A node was not removed. Nothing has changed.
    #[error(transparent)]
    Remove(#[from] RemoveError),
    /// The name of a service, or the ID of an instance, is not valid.
    #[error(transparent)]
    Service(#[from] LabelError),
    /// No client could use the instance that was registered.
    #[error(transparent)]
    Registration(#[from] InvalidRegistration),
    /// There is no instance of a service to ask.
    #[error(transparent)]
    NoInstance(#[from] LookupError),
    /// The name of a limit, or its number, can't be used.
    #[error(transparent)]
    Limit(#[from] InvalidLimit),
    /// A write could not be saved. It does not show, and will not show until the node restarts. If the node crashes
    /// before its disk works again, it may have the write after the restart.
    #[error("the write could not be saved: {0}")]
    Disk(String),
    /// The node has stopped, or has left. It may have done what it was asked to do just before.
    #[error("the node has stopped")]
    Stopped,
}

/// The text of a key is not valid.
impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        Self::Write(error.into())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        self.suggested_fix().map_or(Ok(()), |fix| write!(f, "\nfix: {fix}"))
    }
}

impl Error {
    /// What to do about the error, in a sentence. `None` if the error itself says it.
    #[must_use]
    pub fn suggested_fix(&self) -> Option<String> {
        match self {
            Self::Name(_)
            | Self::Config(_)
            | Self::Write(WriteError::Key(_))
            | Self::Topic(_)
            | Self::Service(_)
            | Self::Registration(_)
            | Self::Limit(_) => None,
            Self::Seed { .. } => {
                Some("give each seed as host:port, for example 10.0.0.7:8434 or [::1]:8434".into())
            }
            Self::SeedsAndNeighbours => Some(
                "give neighbours alone if this node may gossip with nobody else, and seeds alone if it may"
                    .into(),
            ),
            Self::NameTaken { there, .. } => {
                Some(format!("give this node another name, or stop the process at {there}"))
            }
            Self::Advertise { .. } => {
                Some("advertise an address of this machine that the other nodes can send to".into())
            }
            Self::OtherFamily { .. } => Some("listen on [::], or advertise one of the same version".into()),
            Self::LinkLocal { .. } => Some("advertise another one, such as [fd00::7]:8434 or 10.0.0.7".into()),
            Self::Bind { address, source } => Some(bind_error_fix(*address, source)),
            Self::DataDir { source, .. } if is_storage_full(source) => {
                Some("make room on the disk of the data directory, and start again".into())
            }
            Self::DataDir { .. } => Some("give a directory that this process may write to".into()),
            Self::DataDirInUse { .. } => Some(
                "give each node a data directory of its own, and end the one that uses it before it is started again"
                    .into(),
            ),
            Self::DataDirOfAnother { .. } => Some("give each node a data directory of its own".into()),
            Self::Keys { .. } => {
                Some("give a file that this process may read, with a key a line: 32 random bytes as base64".into())
            }
            Self::NoKeys => Some("start it with a key file".into()),
            Self::UnknownKey { .. } => Some("list the node's keys, and give one of them".into()),
            Self::LockedOut { .. } => {
                Some("give these nodes the key first, starting them if needed; or remove them for good".into())
            }
            Self::KeysLate { .. } => {
                Some("wait for longer; if that does not help, let these nodes write their key files".into())
            }
            Self::Write(refused) => write_error_fix(refused),
            Self::Publish(PublishError::TooLong { .. }) => {
                Some("store the large content elsewhere, and publish where it is".into())
            }
            Self::Publish(_) => {
                Some("publish less, or later; or allow this node's topics more keys and bytes, or a shorter retention".into())
            }
            Self::Position => Some("subscribe again, without a position".into()),
            Self::Request(RequestError::UnknownOwner { .. }) | Self::Remove(RemoveError::Unknown { .. }) => {
                Some("list the members, and give the name of one".into())
            }
            Self::Request(RequestError::TooMany) => Some("wait for answers before asking for more".into()),
            Self::Request(RequestError::Write(refused)) => write_error_fix(refused),
            Self::Remove(RemoveError::Myself { .. }) => {
                Some("let it leave, or remove it elsewhere once it stopped".into())
            }
            Self::Remove(RemoveError::Live { node }) => Some(format!("let {node} leave, or stop it first")),
            Self::NoAnswer { owner, .. } => {
                Some(format!("check whether {owner} is live, and read the key, before you ask again"))
            }
            Self::NoInstance(LookupError::Unknown) => Some("ask again once it has joined, as its status says".into()),
            Self::NoInstance(_) => Some("list the instances of all services, and see why they are not live".into()),
            Self::Disk(_) => Some("check the disk of the data directory and its free space, and write again".into()),
            Self::Stopped => Some("start the node again".into()),
        }
    }
}

impl Error {
    /// Whether the port or the data directory is in use.
    pub(crate) fn is_in_use(&self) -> bool {
        if let Self::Bind { source, .. } = self {
            return source.kind() == io::ErrorKind::AddrInUse;
        }
        matches!(self, Self::DataDirInUse { .. })
    }
}

impl Error {
    /// How long it takes until the same is most likely accepted.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        if let Self::Write(WriteError::Busy { wait }) | Self::Publish(PublishError::Full { wait }) = self {
            return Some(*wait);
        }
        None
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        if let PublishError::Write(refused) = error { Self::Write(refused) } else { Self::Publish(error) }
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Write(refused) => Self::Write(refused),
            RequestError::UnknownOwner { .. } | RequestError::TooMany => Self::Request(error),
        }
    }
}

/// Some of `nodes`, for an error.
pub(crate) fn format_node_names(nodes: &[NodeName]) -> String {
    const MAX_LISTED_NAMES: usize = 5;
    let named = nodes.iter().take(MAX_LISTED_NAMES).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if nodes.len() > MAX_LISTED_NAMES {
        format!("{named} and {} others", nodes.len() - MAX_LISTED_NAMES)
    } else {
        named
    }
}

/// Whether the disk is full, or a limit on space is reached.
fn is_storage_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), FileTooLarge | QuotaExceeded | StorageFull)
}

fn bind_error_fix(address: SocketAddr, source: &io::Error) -> String {
    let is = |kind| source.kind() == kind;
    if is(io::ErrorKind::AddrInUse) {
        format!("stop what uses port {}, or listen on another port; 0 takes any", address.port())
    } else if is(io::ErrorKind::ResourceBusy) {
        "make another transport for each start".into()
    } else if is(io::ErrorKind::Unsupported) {
        "diagnose a node without a transport of its own".into()
    } else {
        "listen on an address that this machine has".into()
    }
}

fn write_error_fix(refused: &WriteError) -> Option<String> {
    let fix = match refused {
        WriteError::Key(_) | WriteError::Empty => return None,
        WriteError::Reserved { .. } => "choose a key that does not begin with `tidings/`",
        WriteError::Repeated { .. } => "give each key once",
        WriteError::ValueTooLong { .. } => "store the large value elsewhere, and gossip where it is",
        WriteError::TooManyKeys { .. } | WriteError::TooManyBytes { .. } => "keep less on this node",
        WriteError::Lifetime { .. } => "give a time to live as 500ms, 30s or 1h",
        WriteError::Absent { .. } => "list the node's keys, and give one of them",
        WriteError::Conflict { .. } => "read the key again, and use its present version",
        WriteError::TooManyWrites => "check the clock of this machine",
        WriteError::Busy { .. } => {
            "write less, or later; or raise the size of datagrams and the budget for rumors"
        }
        WriteError::Leaving => "write on another node",
    };
    Some(fix.into())
}
