//! [`Error`], the error type of the library, with a suggested fix for each error.
//!
//! It wraps the errors of the core and of the services crate, so that every method of a node returns the same
//! type.

mod kind;
pub(super) mod shared_keys;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use tidings_core::{
    ConfigError, Key, KeyError, NameError, NodeName, PublishError, RemoveError, RequestError, SharedError,
    TopicError, WriteError,
};
use tidings_services::limit::InvalidLimit;
use tidings_services::{InvalidRegistration, LabelError, LookupError};

pub use self::kind::ErrorKind;

/// The suggested delay before a refused query is repeated. Most queries end long before their timeout.
const QUERY_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The reason why a node could not start, or could not carry out an operation.
///
/// [`suggested_fix`](Self::suggested_fix) says what to do about an error, and
/// [`retry_after`](Self::retry_after) whether it is worth retrying. The `Debug` output is the message
/// followed by the fix, because that is what a `main` function prints when it returns an error.
///
/// After most errors, nothing has changed. The exceptions are [`NoAnswer`](Self::NoAnswer),
/// [`Disk`](Self::Disk), [`KeysLate`](Self::KeysLate) and [`Stopped`](Self::Stopped), after which the
/// operation may still have taken effect. The same holds for a [cancelled](crate::Node#cancel-safety) call.
///
/// # Examples
/// ```
/// use tidings::{Error, WriteError};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), tidings::Error> {
/// # let node = tidings::Node::builder("api-1").network(&tidings::testing::Network::new()).start().await?;
/// match node.delete("no-such-key").await {
///     Ok(version) => println!("deleted in version {version}"),
///     Err(Error::Write(WriteError::Absent { .. })) => println!("nothing to delete"),
///     Err(error) => return Err(error),
/// }
///
/// node.stop().await;
/// let error = node.set("color", "green").await.unwrap_err();
/// assert!(matches!(error, Error::Stopped));
/// assert!(error.suggested_fix().is_some());
/// # Ok(())
/// # }
/// ```
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A node name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A setting is out of range, or the cluster name is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A seed or neighbour cannot be parsed.
    #[error("invalid seed address {seed:?}: expected HOST:PORT")]
    Seed {
        /// The invalid seed, as it was given.
        seed: String,
    },
    /// A seed names SRV records, but the crate was built without its feature `srv`.
    #[error("the seed {seed:?} names SRV records, which need the Cargo feature `srv` of tidings")]
    SrvDisabled {
        /// The seed, as it was given.
        seed: String,
    },
    /// Both seeds and neighbours were configured, but a node can have only one of the two.
    #[error(
        "seeds and neighbours cannot both be configured: seeds let this node gossip with any node, \
         whereas neighbours restrict gossip to a fixed list"
    )]
    SeedsAndNeighbours,
    /// Another process in the cluster uses this node's name.
    #[error("the node name {name} is already in use by a process at {there} (this process is at {here})")]
    NameTaken {
        /// The node name that both processes use.
        name: NodeName,
        /// The gossip address of this process.
        here: SocketAddr,
        /// The gossip address of the other process.
        there: SocketAddr,
    },
    /// The address to advertise is unspecified or multicast, so no other node could reach it.
    #[error("cannot advertise {address}: other nodes cannot connect to a wildcard or multicast address")]
    Advertise {
        /// The rejected address.
        address: SocketAddr,
    },
    /// The address to advertise has an IP version that the node does not listen on.
    #[error(
        "cannot advertise {address} while listening on {listen}: one address is IPv4 and the other is IPv6"
    )]
    OtherFamily {
        /// The rejected address.
        address: SocketAddr,
        /// The address that the node listens on.
        listen: SocketAddr,
    },
    /// The address to advertise is link-local. Other machines cannot use it, because its meaning depends on
    /// the network interface.
    #[error("cannot advertise {address}: other machines cannot use a link-local address")]
    LinkLocal {
        /// The rejected address.
        address: SocketAddr,
    },
    /// The gossip socket could not be opened.
    #[error("cannot listen for gossip on {address}: {source}")]
    Bind {
        /// The address that the node tried to listen on.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The data directory cannot be read or written.
    #[error("cannot use the data directory {}: {source}", path.display())]
    DataDir {
        /// The path of the data directory, or of the affected file in it.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The data directory is locked by another process, or by another node in this process.
    #[error("the data directory {} is in use by another process, or by another node in this process", path.display())]
    DataDirInUse {
        /// The path of the data directory.
        path: PathBuf,
    },
    /// The data directory was written by a node with a different name.
    #[error("the data directory {} belongs to a different node, {owner}", path.display())]
    DataDirOfAnother {
        /// The path of the data directory.
        path: PathBuf,
        /// The name of the node that the directory belongs to.
        owner: String,
    },
    /// The encryption key file cannot be read, or its content is invalid.
    #[error("cannot use the key file {}: {reason}", path.display())]
    Keys {
        /// The path of the key file.
        path: PathBuf,
        /// Why the key file could not be read or parsed. The text never quotes the file, whose content is
        /// secret.
        reason: String,
    },
    /// The node has no encryption keys, so there are none to change.
    #[error("this node has no encryption keys")]
    NoKeys,
    /// The node has no encryption key with the given fingerprint.
    #[error("this node has no encryption key with the fingerprint {key}")]
    UnknownKey {
        /// The fingerprint that was given.
        key: String,
    },
    /// A change to the encryption settings was rejected, because some nodes lack a key and would be cut off
    /// from the cluster. Nothing has changed.
    #[error(
        "this change would lock out nodes that lack the required encryption key: {}",
        format_node_names(nodes)
    )]
    LockedOut {
        /// The nodes that would be locked out.
        nodes: Vec<NodeName>,
    },
    /// Some nodes have not received the current encryption keys yet, or could not save them.
    #[error(
        "some nodes have not received the current encryption keys, or cannot save them: {}",
        format_node_names(nodes)
    )]
    KeysLate {
        /// The nodes whose keys are out of date or unsaved.
        nodes: Vec<NodeName>,
    },
    /// A write was rejected. Nothing was written.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A topic name is invalid.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// A topic message, a query or an answer to a query was rejected, and was not published.
    #[error(transparent)]
    Publish(PublishError),
    /// The position for resuming a subscription cannot be decoded.
    #[error(
        "cannot resume the subscription: the position is invalid, so the next topic message to deliver is \
         unknown"
    )]
    Position,
    /// A request that another node change one of its keys was rejected locally, and was not sent.
    #[error(transparent)]
    Request(RequestError),
    /// The key's owner did not respond to a request in time. The request has been withdrawn, but the owner
    /// may have applied the change, or may still apply it.
    #[error("{owner} did not reply to the change request within {} ms; the request was withdrawn, but the \
         change may still be applied", wait.as_millis())]
    NoAnswer {
        /// The node that the request was sent to.
        owner: NodeName,
        /// How long this node waited.
        wait: Duration,
    },
    /// A node could not be removed from the cluster. Nothing has changed.
    #[error(transparent)]
    Remove(#[from] RemoveError),
    /// A service name or instance ID is invalid.
    #[error(transparent)]
    Service(#[from] LabelError),
    /// The registration of a service instance was rejected, because no client could use that instance.
    #[error(transparent)]
    Registration(#[from] InvalidRegistration),
    /// A service has no instance that can take a request.
    #[error(transparent)]
    NoInstance(#[from] LookupError),
    /// The name or the rate of a rate limit is invalid.
    #[error(transparent)]
    Limit(#[from] InvalidLimit),
    /// A write could not be saved to disk. It is not visible, and does not become visible while the node
    /// runs. However, if the node crashes before its disk recovers, the write may be present after the
    /// restart.
    #[error("cannot save the write to the data directory: {0}")]
    Disk(String),
    /// The node has stopped or left the cluster. The operation may have completed just before that.
    #[error("the node has stopped")]
    Stopped,
    /// The node has stopped, because its task panicked. Returned by [`Node::stop_error`](crate::Node::stop_error).
    #[error("the node has stopped, because its task panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// A key that was passed to [`Node::replace_prefix`](crate::Node::replace_prefix) lacks the prefix. Nothing
    /// was written.
    #[error("the key {key} does not start with the prefix {prefix:?} that is being replaced")]
    OutsidePrefix {
        /// The rejected key.
        key: Key,
        /// The prefix that was to be replaced.
        prefix: String,
    },
    /// The encryption keys of a node without a key file are invalid.
    #[error("cannot use the encryption keys: {reason}")]
    InvalidKeys {
        /// What is wrong with the keys. The text never quotes them.
        reason: String,
    },
    /// The node's [dedicated thread](crate::Builder::dedicated_thread), or its runtime, could not be created.
    #[error("cannot start the node's thread: {0}")]
    Thread(#[source] io::Error),
    /// A change request was not sent, because the key's owner cannot save its state. An owner must record
    /// each request before it answers, even for an ephemeral key.
    #[error("{owner} cannot answer change requests, because its disk is full or failing")]
    OwnerDiskFailing {
        /// The node that the request was meant for.
        owner: NodeName,
    },
    /// The node's encryption keys came from memory, so it could not save rotated ones.
    #[error("this node has no key file in which to save new encryption keys")]
    KeysInMemory,
    /// A shared key cannot be read or written.
    #[error(transparent)]
    Shared(#[from] SharedError),
    /// The node would be reachable from other machines, but has no encryption key, and encryption is not
    /// [turned off](crate::Builder::encryption) explicitly.
    #[error(
        "refusing to gossip on the network without an encryption key, because any machine could join the cluster, \
         and read and change its data"
    )]
    KeyRequired,
    /// The data directory has been used with other encryption keys than the node's, or on a network without any, so
    /// its contents may belong to another installation.
    #[error(
        "the data directory {} has no record of being used with this node's encryption key, or lack of one, so it \
         may belong to another installation, whose data would overwrite this cluster's",
        path.display()
    )]
    OtherInstallation {
        /// The path of the data directory.
        path: PathBuf,
        /// The value for [`Builder::adopt_key`](crate::Builder::adopt_key) that keeps the directory's contents.
        fingerprint: String,
    },
    /// The node is starting on a network for the first time, with shared keys that were written on loopback.
    #[error(
        "the shared keys in {} were written on loopback, perhaps in a trial, and would overwrite those of a \
         cluster on the network",
        path.display()
    )]
    LoopbackStore {
        /// The path of the data directory.
        path: PathBuf,
        /// The value for [`Builder::adopt_key`](crate::Builder::adopt_key) that keeps the shared keys.
        fingerprint: String,
    },
    /// The prefix of the keys to delete or replace ends in a letter or a digit. Nothing was written.
    #[error(
        "the prefix {prefix:?} ends in a letter or a digit, so it could also delete keys in other folders"
    )]
    AmbiguousPrefix {
        /// The rejected prefix.
        prefix: String,
    },
    /// The node has shared keys, but neither a [data directory](crate::Builder::data_dir) nor an explicit
    /// [choice of memory](crate::Builder::in_memory).
    #[error(
        "the node has shared keys but no data directory, so a restart of the cluster would lose confirmed writes"
    )]
    DataDirRequired,
}

/// Reports an invalid key as a rejected write.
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
    /// Returns one sentence on how to fix the error, or `None` if the error message already says that.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "this is a flat table with one arm for each error")]
    pub fn suggested_fix(&self) -> Option<String> {
        let fix = match self {
            Self::Name(_)
            | Self::Config(_)
            | Self::Write(WriteError::Key(_))
            | Self::Topic(_)
            | Self::Service(_)
            | Self::Registration(_)
            | Self::Limit(_) => return None,
            Self::Seed { .. } => "write each seed as HOST:PORT, for example 10.0.0.7:8434 or [::1]:8434",
            Self::SrvDisabled { .. } => "enable that feature, or write the seed as HOST:PORT",
            Self::SeedsAndNeighbours => {
                "configure only seeds if this node may gossip with any node, or only neighbours to restrict \
                 gossip to those addresses"
            }
            Self::NameTaken { there, .. } => {
                return Some(format!(
                    "choose a different name for this node, or stop the process at {there}"
                ));
            }
            Self::Advertise { .. } => {
                "advertise an IP address of this machine that the other nodes can reach"
            }
            Self::OtherFamily { .. } => {
                "listen on [::] to accept both IP versions, or advertise an address of the same IP version \
                 as the listen address"
            }
            Self::LinkLocal { .. } => "advertise a routable address, such as 10.0.0.7 or [fd00::7]:8434",
            Self::Bind { address, source } => return Some(suggest_fix_for_bind_error(*address, source)),
            Self::DataDir { source, .. } if is_storage_full(source) => {
                "free some space on the disk that holds the data directory, then start the node again"
            }
            Self::DataDir { .. } => "choose a data directory that this process is allowed to read and write",
            Self::DataDirInUse { .. } => {
                "give each node its own data directory; when you restart a node, wait for the old process \
                 to exit first"
            }
            Self::DataDirOfAnother { .. } => "give each node its own data directory",
            Self::Keys { .. } => {
                "check that this process can read the key file, and that each line holds one \
                 encryption key (32 random bytes in base64)"
            }
            Self::Shared(error) => shared_keys::suggest_fix(error)?,
            Self::KeysInMemory => {
                "rotate with three rolling restarts: add the new key as the second line, make it the first, and \
                 then remove the old key"
            }
            Self::DataDirRequired => {
                "call `data_dir(PATH)` to save the keys, or `in_memory()` to accept that loss"
            }
            Self::NoKeys => "restart the node with a key file",
            Self::KeyRequired => {
                "create a key with `(umask 077; openssl rand -base64 32 >keys)`, and pass that file to `key_file` \
                 on every node; to let any machine join, call `encryption(Encryption::Off)`"
            }
            Self::OtherInstallation { fingerprint, .. } => {
                return Some(format!(
                    "if this node has moved to another installation, give it an empty data directory; if its own \
                     cluster's key is new, call `adopt_key({fingerprint:?})`"
                ));
            }
            Self::LoopbackStore { fingerprint, .. } => {
                return Some(format!(
                    "to discard them, delete that directory; to keep them, call `adopt_key({fingerprint:?})`"
                ));
            }
            Self::UnknownKey { .. } => {
                "list the node's encryption keys, and use one of the fingerprints shown"
            }
            Self::LockedOut { .. } => {
                "install the encryption key on these nodes first (start any that are stopped), or \
                 remove them from the cluster"
            }
            Self::KeysLate { .. } => {
                "wait a little longer; if the error persists, check that these nodes can write to \
                 their key files"
            }
            Self::Write(write_error) => return suggest_fix_for_write_error(write_error),
            Self::Publish(PublishError::TooLong { .. }) => {
                "store large content elsewhere, and publish a reference to it, such as a URL"
            }
            Self::Publish(PublishError::TooManyQueries { .. }) => {
                "retry when one of those queries has ended, or send fewer queries at once"
            }
            Self::Publish(_) => {
                "retry later or publish less often; to make more space, raise the limits on retained \
                 topic messages or shorten their retention"
            }
            Self::Position => "subscribe again without a position to resume from",
            Self::Request(RequestError::UnknownOwner { .. }) | Self::Remove(RemoveError::Unknown { .. }) => {
                "list the cluster's members, and check the node name"
            }
            Self::Request(RequestError::TooMany) => {
                "wait for pending change requests to finish before you send more"
            }
            Self::Request(RequestError::Write(write_error)) => {
                return suggest_fix_for_write_error(write_error);
            }
            Self::Remove(RemoveError::Myself { .. }) => {
                "make the node leave the cluster instead, or stop it and then remove it through \
                 another node"
            }
            Self::Remove(RemoveError::Live { node }) => {
                return Some(format!("make {node} leave the cluster, or stop it before you remove it"));
            }
            Self::NoAnswer { owner, .. } => {
                return Some(format!(
                    "check that {owner} is live, and read the key to see whether it changed before you retry"
                ));
            }
            Self::NoInstance(LookupError::Unknown) => {
                "retry once the node's status shows that it has joined the cluster"
            }
            Self::NoInstance(LookupError::Ambiguous) => {
                "look the service up by the name under which its Consul client registered it"
            }
            Self::NoInstance(_) => {
                "list all service instances to check the service name and to see why instances are not live"
            }
            Self::Disk(_) => {
                "check the health and free space of the disk that holds the data directory, then retry the \
                 write"
            }
            Self::Stopped => "start the node again",
            Self::AmbiguousPrefix { prefix } => {
                return Some(format!("to name the folder, end it with a slash, as in \"{prefix}/\""));
            }
            Self::OutsidePrefix { .. } => "pass whole keys, including the prefix",
            Self::InvalidKeys { .. } => "pass one encryption key per line, each 32 random bytes in base64",
            Self::Thread(_) => "check this machine's limits on threads, open files and memory",
            Self::OwnerDiskFailing { owner } => {
                return Some(format!(
                    "free some space on the disk of {owner}, or repair that disk, then repeat the request"
                ));
            }
            Self::Panicked { .. } => {
                "start the node again; if it has a custom transport, look for the cause there"
            }
        };
        Some(fix.to_owned())
    }

    /// Returns whether the error is that the port or the data directory is already in use.
    pub(crate) fn is_port_or_data_dir_in_use(&self) -> bool {
        if let Self::Bind { source, .. } = self {
            return source.kind() == io::ErrorKind::AddrInUse;
        }
        matches!(self, Self::DataDirInUse { .. })
    }

    /// Returns the delay after which a retry is likely to succeed, if the error is caused by flow control,
    /// full topic storage or too many open queries. Returns `None` for all other errors.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        if let Self::Write(WriteError::Busy { wait }) | Self::Publish(PublishError::Full { wait }) = self {
            return Some(*wait);
        }
        matches!(self, Self::Publish(PublishError::TooManyQueries { .. })).then_some(QUERY_RETRY_DELAY)
    }
}

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        if let PublishError::Write(write_error) = error {
            Self::Write(write_error)
        } else {
            Self::Publish(error)
        }
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Write(write_error) => Self::Write(write_error),
            RequestError::UnknownOwner { .. } | RequestError::TooMany => Self::Request(error),
        }
    }
}

/// Formats node names for an error message: the first five, and a count of the rest.
pub(crate) fn format_node_names(nodes: &[NodeName]) -> String {
    const MAX_LISTED_NAMES: usize = 5;
    let listed = nodes.iter().take(MAX_LISTED_NAMES).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if nodes.len() > MAX_LISTED_NAMES {
        format!("{listed} and {} others", nodes.len() - MAX_LISTED_NAMES)
    } else {
        listed
    }
}

/// Returns whether `error` means that the disk is full, or that a quota or file size limit is reached.
fn is_storage_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), FileTooLarge | QuotaExceeded | StorageFull)
}

fn suggest_fix_for_bind_error(address: SocketAddr, source: &io::Error) -> String {
    let has_kind = |kind| source.kind() == kind;
    if has_kind(io::ErrorKind::AddrInUse) {
        format!(
            "stop the process that is using port {}, or listen on another port (port 0 picks a free port)",
            address.port()
        )
    } else if has_kind(io::ErrorKind::ResourceBusy) {
        "create a new transport each time you start a node".into()
    } else if has_kind(io::ErrorKind::Unsupported) {
        "run the diagnosis without a custom transport or an in-memory network".into()
    } else {
        "listen on an IP address of this machine, and on a port that this process is allowed to bind".into()
    }
}

fn suggest_fix_for_write_error(write_error: &WriteError) -> Option<String> {
    let fix = match write_error {
        WriteError::Key(_) | WriteError::Empty => return None,
        WriteError::Reserved { .. } => "choose a key that does not begin with `tidings/`",
        WriteError::Repeated { .. } => "include each key only once in a write",
        WriteError::ValueTooLong { .. } => {
            "store large values elsewhere, and set the key to a reference, such as a URL"
        }
        WriteError::TooManyKeys { .. } => {
            "raise `max_keys` on all nodes, or delete keys; a deleted key still counts for the time set in \
             `grace`"
        }
        WriteError::TooManyBytes { .. } => {
            "delete keys that this node no longer needs, or raise `max_bytes` on all nodes"
        }
        WriteError::Lifetime { .. } => "use a time to live such as 500ms, 30s or 1h",
        WriteError::Absent { .. } => "list the node's keys, and check the spelling",
        WriteError::Conflict { .. } => "read the key again, then retry with its current version",
        WriteError::TooManyWrites => "check that this machine's clock is correct",
        WriteError::Busy { .. } => {
            "retry later or write less often; to let gossip carry more, raise the `datagram` and \
             `rumor_bytes` settings"
        }
        WriteError::Leaving => "write to another node",
    };
    Some(fix.into())
}
