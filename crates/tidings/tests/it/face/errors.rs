//! What may go wrong, as released programs match it: a release adds lines here, and changes none.

use std::error::Error as StdError;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tidings::{
    Error, Key, KeyError, NameError, NodeName, Revision as Stamp, WriteError, config::ConfigError,
    config::RumorSpreadError as MongeringError, config::RumorSpreadError, diagnostics::UnknownEncryption,
    membership::RemoveError, requests::RequestError, services::InvalidRegistration, services::LabelError,
    services::ParseStrategyError as UnknownBy, topics::PublishError, topics::TopicError,
};

use super::{Caught, gives};

released! {
    #[has(
        Display, StdError, From<NameError>, From<ConfigError>, From<WriteError>, From<TopicError>,
        From<PublishError>, From<RequestError>, From<RemoveError>, From<LabelError>, From<InvalidRegistration>
    )]
    enum Error {
        Name(NameError),
        Config(ConfigError),
        Seed { seed: String },
        SeedsAndNeighbours,
        NameTaken { name: NodeName, here: SocketAddr, there: SocketAddr },
        Advertise { address: SocketAddr },
        Bind { address: SocketAddr, source: io::Error },
        DataDir { path: PathBuf, source: io::Error },
        DataDirInUse { path: PathBuf },
        DataDirOfAnother { path: PathBuf, owner: String },
        Keys { path: PathBuf, reason: String },
        NoKeys,
        UnknownKey { key: String },
        LockedOut { nodes: Vec<NodeName> },
        Write(WriteError),
        Topic(TopicError),
        Publish(PublishError),
        Position,
        Request(RequestError),
        NoAnswer { owner: NodeName, wait: Duration },
        Remove(RemoveError),
        Service(LabelError),
        Registration(InvalidRegistration),
        Disk(String),
        Stopped,
        ..
    }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum NameError { Empty, TooLong(usize), Character(char) }

    #[has(Caught, Clone, PartialEq, Display, StdError)]
    enum ConfigError {
        Cluster(String),
        Range { what: &'static str, given: String, least: String, most: String }
    }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum KeyError { Empty, TooLong(usize), Control(char) }

    #[has(Caught, Clone, Eq, Display, StdError, From<KeyError>)]
    enum WriteError {
        Key(KeyError),
        Reserved { key: Key },
        Empty,
        Repeated { key: Key },
        ValueTooLong { key: Key, len: usize, most: usize },
        TooManyKeys { most: usize },
        TooManyBytes { most: usize },
        Lifetime { ttl: Duration },
        Absent { key: Key },
        Conflict { key: Key, current: Option<Stamp> },
        TooManyWrites,
        Busy { wait: Duration },
        Leaving
    }

    #[has(Caught, Clone, Eq, Display, StdError, From<WriteError>)]
    enum RequestError { UnknownOwner { owner: NodeName }, TooMany, Write(WriteError) }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum RemoveError { Unknown { node: NodeName }, Myself { node: NodeName }, Live { node: NodeName } }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum TopicError { Empty, TooLong(usize), Control(char), .. }

    #[has(Caught, Clone, Eq, Display, StdError, From<WriteError>)]
    enum PublishError { TooLong { len: usize, most: usize }, Full { wait: Duration }, Write(WriteError), .. }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum LabelError { Empty, TooLong(usize), Character(char) }

    #[has(Caught, Clone, Eq, Display, StdError)]
    enum InvalidRegistration { NoPort, Nowhere(IpAddr), NoWeight, TooManyTags(usize), Text(String) }

    #[has(Caught, Clone, Eq, Display, StdError)]
    struct RumorSpreadError { .. }

    #[has(Caught, Copy, Eq, Display, StdError)]
    struct UnknownEncryption;

    #[has(Caught, Clone, Eq, Display, StdError)]
    struct UnknownBy;
}

fn what_to_do(error: &Error, of_mongering: MongeringError) {
    gives::<Option<String>>(error.suggested_fix());
    gives::<Option<Duration>>(error.retry_after());
    gives::<RumorSpreadError>(of_mongering);
}
