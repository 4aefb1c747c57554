//! The messages that members send each other. Only gossip and connection checks are decoded; the rest stay bytes.

use std::net::SocketAddr;

use crate::Invalid;
use crate::bytes::{Reader, Text, Writer};

/// A message, with what is around its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The number that a response repeats.
    pub id: u64,
    /// The lower 32 bits of the sender's wall clock, in milliseconds since 1970. Who sends a message sets it last.
    pub created: u32,
    /// For how many milliseconds it is worth reading.
    pub expiry: u64,
    /// Whether the sender wants to be told of a failure, and more.
    pub flags: u64,
    /// What an observer skips.
    pub parameters: Vec<(u64, Vec<u8>)>,
    /// What it says.
    pub body: Body,
}

/// What a message says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// How far the sender knows each member. Without digests, it asks for all that there is, and tells nothing.
    Syn {
        /// The name of the cluster. Other clusters do not answer.
        cluster: Text,
        /// The full name of the partitioner's class.
        partitioner: Text,
        /// An entry for each member that the sender knows.
        digests: Vec<Digest>,
    },
    /// The answer to a SYN.
    Ack {
        /// What the sender lacks. The versions are those that it has.
        requests: Vec<Digest>,
        /// What the receiver lacks.
        states: Vec<(SocketAddr, State)>,
    },
    /// The states that an ACK asked for.
    Ack2(Vec<(SocketAddr, State)>),
    /// The sender stops. From messaging version 13 on, its last state is there.
    Shutdown(Option<State>),
    /// Asks whether the receiver is there. A member counts as up once it has answered.
    EchoRequest,
    /// The answer.
    EchoResponse,
    /// Asks for an answer on a kind of connection.
    PingRequest(u8),
    /// The answer.
    PingResponse,
    /// Asks for the version of the schema.
    SchemaRequest,
    /// The answer.
    SchemaResponse([u8; 16]),
    /// Another message, or one whose body breaks the format.
    Other {
        /// What kind it is.
        verb: u64,
        /// Its body.
        payload: Vec<u8>,
    },
}

/// How far somebody knows a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The member.
    pub node: SocketAddr,
    /// When it started, in seconds since 1970. It grows with each start.
    pub generation: i32,
    /// The highest version of its heartbeat and its values.
    pub version: i32,
}

/// What a member tells of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    /// See [`Digest::generation`].
    pub generation: i32,
    /// The version of its heartbeat, which grows each second.
    pub heartbeat: i32,
    /// Its values: the number of the application state, the text, and the version. See [`crate::value`].
    pub values: Vec<(i32, Text, i32)>,
}

impl State {
    /// The highest version in it.
    #[must_use]
    pub fn version(&self) -> i32 {
        self.values.iter().map(|(_, _, version)| *version).fold(self.heartbeat, i32::max)
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Invalid> {
        let generation = from.int()?;
        let heartbeat = from.int()?;
        let values = from.list(10, |from| Ok((from.int()?, from.text()?, from.int()?)))?;
        Ok(Self { generation, heartbeat, values })
    }

    fn write(&self, to: &mut Writer) {
        to.int(self.generation);
        to.int(self.heartbeat);
        to.list(&self.values, |to, (number, text, version)| {
            to.int(*number);
            to.text(text);
            to.int(*version);
        });
    }
}

const SYN: u64 = 14;
const ACK: u64 = 15;
const ACK2: u64 = 16;
const SCHEMA_REQUEST: u64 = 20;
const SHUTDOWN: u64 = 29;
const ECHO_REQUEST: u64 = 31;
const PING_REQUEST: u64 = 37;
const SCHEMA_RESPONSE: u64 = 80;
const ECHO_RESPONSE: u64 = 91;
const PING_RESPONSE: u64 = 97;

/// How long a message is worth reading, in milliseconds. The clocks of two machines may differ by so much.
const EXPIRY: u64 = 300_000;

impl Message {
    /// A message with this number.
    #[must_use]
    pub fn new(id: u64, body: Body) -> Self {
        Self { id, created: 0, expiry: EXPIRY, flags: 0, parameters: Vec::new(), body }
    }

    /// The message as bytes, for a connection with this messaging version.
    #[must_use]
    pub fn encode(&self, version: u8) -> Vec<u8> {
        let (verb, payload) = self.body.encode(version);
        let mut out = Writer::default();
        out.vint(self.id);
        out.raw(&self.created.to_be_bytes());
        for number in [self.expiry, verb, self.flags, self.parameters.len() as u64] {
            out.vint(number);
        }
        for (number, value) in &self.parameters {
            out.vint(*number);
            out.counted(value);
        }
        out.counted(&payload);
        out.0
    }

    /// Takes a message off the front of `bytes`.
    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, Invalid> {
        let Header { id, created, expiry, verb, flags, parameters, len } = Header::read(from)?;
        let payload = from.raw(len)?;
        let body =
            Body::decode(verb, payload).unwrap_or_else(|_| Body::Other { verb, payload: payload.to_vec() });
        Ok(Self { id, created, expiry, flags, parameters, body })
    }
}

/// What comes before the body of a message.
struct Header {
    id: u64,
    created: u32,
    expiry: u64,
    verb: u64,
    flags: u64,
    parameters: Vec<(u64, Vec<u8>)>,
    len: usize,
}

impl Header {
    fn read(from: &mut Reader<'_>) -> Result<Self, Invalid> {
        let id = from.vint()?;
        let created = from.word()?;
        let expiry = from.vint()?;
        let verb = from.vint()?;
        let flags = from.vint()?;
        let count = from.vint()?;
        // Not collected into a vector of that size, which nobody has paid for.
        let mut parameters = Vec::new();
        for _ in 0..count {
            parameters.push((from.vint()?, from.counted()?.to_vec()));
        }
        let len = usize::try_from(from.vint()?).map_err(|_| Invalid::TooLong)?;
        Ok(Self { id, created, expiry, verb, flags, parameters, len })
    }
}

/// How long the message is that `bytes` begin with, and whether an observer reads it.
pub(crate) fn size_of(bytes: &[u8]) -> Result<(usize, bool), Invalid> {
    let mut rest = Reader(bytes);
    let header = Header::read(&mut rest)?;
    let size = (bytes.len() - rest.0.len()).checked_add(header.len).ok_or(Invalid::TooLong)?;
    Ok((size, matches!(header.verb, SYN | ACK | ACK2)))
}

impl Body {
    fn decode(verb: u64, payload: &[u8]) -> Result<Self, Invalid> {
        let mut from = Reader(payload);
        let body = match verb {
            SYN => {
                Self::Syn { cluster: from.text()?, partitioner: from.text()?, digests: digests(&mut from)? }
            }
            ACK => Self::Ack { requests: digests(&mut from)?, states: states(&mut from)? },
            ACK2 => Self::Ack2(states(&mut from)?),
            SHUTDOWN if payload.is_empty() => Self::Shutdown(None),
            SHUTDOWN => Self::Shutdown(Some(State::read(&mut from)?)),
            ECHO_REQUEST => Self::EchoRequest,
            ECHO_RESPONSE => Self::EchoResponse,
            PING_REQUEST => Self::PingRequest(from.array::<1>()?[0]),
            PING_RESPONSE => Self::PingResponse,
            SCHEMA_REQUEST => Self::SchemaRequest,
            SCHEMA_RESPONSE => Self::SchemaResponse(from.array()?),
            _ => Self::Other { verb, payload: from.raw(payload.len())?.to_vec() },
        };
        if from.0.is_empty() { Ok(body) } else { Err(Invalid::Malformed("bytes after the end")) }
    }

    fn encode(&self, version: u8) -> (u64, Vec<u8>) {
        let mut out = Writer::default();
        let verb = match self {
            Self::Syn { cluster, partitioner, digests } => {
                out.text(cluster);
                out.text(partitioner);
                out.list(digests, write_digest);
                SYN
            }
            Self::Ack { requests, states } => {
                out.list(requests, write_digest);
                out.list(states, write_state);
                ACK
            }
            Self::Ack2(states) => {
                out.list(states, write_state);
                ACK2
            }
            Self::Shutdown(state) => {
                state.iter().filter(|_| version >= 13).for_each(|state| state.write(&mut out));
                SHUTDOWN
            }
            Self::EchoRequest => ECHO_REQUEST,
            Self::EchoResponse => ECHO_RESPONSE,
            Self::PingRequest(kind) => {
                out.raw(&[*kind]);
                PING_REQUEST
            }
            Self::PingResponse => PING_RESPONSE,
            Self::SchemaRequest => SCHEMA_REQUEST,
            Self::SchemaResponse(schema) => {
                out.raw(schema);
                SCHEMA_RESPONSE
            }
            Self::Other { verb, payload } => {
                out.raw(payload);
                *verb
            }
        };
        (verb, out.0)
    }
}

fn digests(from: &mut Reader<'_>) -> Result<Vec<Digest>, Invalid> {
    from.list(15, |from| Ok(Digest { node: from.address()?, generation: from.int()?, version: from.int()? }))
}

fn states(from: &mut Reader<'_>) -> Result<Vec<(SocketAddr, State)>, Invalid> {
    from.list(19, |from| Ok((from.address()?, State::read(from)?)))
}

fn write_digest(to: &mut Writer, digest: &Digest) {
    to.address(&digest.node);
    to.int(digest.generation);
    to.int(digest.version);
}

fn write_state(to: &mut Writer, (node, state): &(SocketAddr, State)) {
    to.address(node);
    state.write(to);
}
