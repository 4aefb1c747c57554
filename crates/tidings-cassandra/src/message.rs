//! The messages that members send each other. Only gossip and connection checks are decoded; the rest stay bytes.

use std::net::SocketAddr;

use crate::DecodeError;
use crate::codec::{JavaString, Reader, Writer};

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
        cluster: JavaString,
        /// The full name of the partitioner's class.
        partitioner: JavaString,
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
    pub values: Vec<(i32, JavaString, i32)>,
}

impl State {
    /// The highest version in it.
    #[must_use]
    pub fn version(&self) -> i32 {
        self.values.iter().map(|(_, _, version)| *version).fold(self.heartbeat, i32::max)
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let generation = from.read_i32()?;
        let heartbeat = from.read_i32()?;
        let values =
            from.read_list(10, |from| Ok((from.read_i32()?, from.read_string()?, from.read_i32()?)))?;
        Ok(Self { generation, heartbeat, values })
    }

    fn write(&self, to: &mut Writer) {
        to.write_i32(self.generation);
        to.write_i32(self.heartbeat);
        to.write_list(&self.values, |to, (number, text, version)| {
            to.write_i32(*number);
            to.write_string(text);
            to.write_i32(*version);
        });
    }
}

const VERB_SYN: u64 = 14;
const VERB_ACK: u64 = 15;
const VERB_ACK2: u64 = 16;
const VERB_SCHEMA_REQUEST: u64 = 20;
const VERB_SHUTDOWN: u64 = 29;
const VERB_ECHO_REQUEST: u64 = 31;
const VERB_PING_REQUEST: u64 = 37;
const VERB_SCHEMA_RESPONSE: u64 = 80;
const VERB_ECHO_RESPONSE: u64 = 91;
const VERB_PING_RESPONSE: u64 = 97;

/// How long a message is worth reading, in milliseconds. The clocks of two machines may differ by so much.
const DEFAULT_EXPIRY_MS: u64 = 300_000;

impl Message {
    /// A message with this number.
    #[must_use]
    pub fn new(id: u64, body: Body) -> Self {
        Self { id, created: 0, expiry: DEFAULT_EXPIRY_MS, flags: 0, parameters: Vec::new(), body }
    }

    /// The message as bytes, for a connection with this messaging version.
    #[must_use]
    pub fn encode(&self, version: u8) -> Vec<u8> {
        let (verb, payload) = self.body.encode(version);
        let mut out = Writer::default();
        out.write_vint(self.id);
        out.write_bytes(&self.created.to_be_bytes());
        for number in [self.expiry, verb, self.flags, self.parameters.len() as u64] {
            out.write_vint(number);
        }
        for (number, value) in &self.parameters {
            out.write_vint(*number);
            out.write_length_prefixed(value);
        }
        out.write_length_prefixed(&payload);
        out.0
    }

    /// Takes a message off the front of `bytes`.
    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let MessageHeader {
            id,
            created_at_ms: created,
            expiry_ms: expiry,
            verb,
            flags,
            parameters,
            payload_len: len,
        } = MessageHeader::read(from)?;
        let payload = from.read_bytes(len)?;
        let body =
            Body::decode(verb, payload).unwrap_or_else(|_| Body::Other { verb, payload: payload.to_vec() });
        Ok(Self { id, created, expiry, flags, parameters, body })
    }
}

/// What comes before the body of a message.
struct MessageHeader {
    id: u64,
    created_at_ms: u32,
    expiry_ms: u64,
    verb: u64,
    flags: u64,
    parameters: Vec<(u64, Vec<u8>)>,
    payload_len: usize,
}

impl MessageHeader {
    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = from.read_vint()?;
        let created = from.read_u32()?;
        let expiry = from.read_vint()?;
        let verb = from.read_vint()?;
        let flags = from.read_vint()?;
        let count = from.read_vint()?;
        // Not collected into a vector of that size, which nobody has paid for.
        let mut parameters = Vec::new();
        for _ in 0..count {
            parameters.push((from.read_vint()?, from.read_length_prefixed()?.to_vec()));
        }
        let len = usize::try_from(from.read_vint()?).map_err(|_| DecodeError::TooLong)?;
        Ok(Self { id, created_at_ms: created, expiry_ms: expiry, verb, flags, parameters, payload_len: len })
    }
}

/// How long the message is that `bytes` begin with, and whether an observer reads it.
pub(crate) fn peek_size_and_is_gossip(bytes: &[u8]) -> Result<(usize, bool), DecodeError> {
    let mut rest = Reader(bytes);
    let header = MessageHeader::read(&mut rest)?;
    let size = (bytes.len() - rest.0.len()).checked_add(header.payload_len).ok_or(DecodeError::TooLong)?;
    Ok((size, matches!(header.verb, VERB_SYN | VERB_ACK | VERB_ACK2)))
}

impl Body {
    fn decode(verb: u64, payload: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader(payload);
        let body = match verb {
            VERB_SYN => Self::Syn {
                cluster: from.read_string()?,
                partitioner: from.read_string()?,
                digests: read_digests(&mut from)?,
            },
            VERB_ACK => Self::Ack { requests: read_digests(&mut from)?, states: read_states(&mut from)? },
            VERB_ACK2 => Self::Ack2(read_states(&mut from)?),
            VERB_SHUTDOWN if payload.is_empty() => Self::Shutdown(None),
            VERB_SHUTDOWN => Self::Shutdown(Some(State::read(&mut from)?)),
            VERB_ECHO_REQUEST => Self::EchoRequest,
            VERB_ECHO_RESPONSE => Self::EchoResponse,
            VERB_PING_REQUEST => Self::PingRequest(from.read_array::<1>()?[0]),
            VERB_PING_RESPONSE => Self::PingResponse,
            VERB_SCHEMA_REQUEST => Self::SchemaRequest,
            VERB_SCHEMA_RESPONSE => Self::SchemaResponse(from.read_array()?),
            _ => Self::Other { verb, payload: from.read_bytes(payload.len())?.to_vec() },
        };
        if from.0.is_empty() { Ok(body) } else { Err(DecodeError::Malformed("bytes after the end")) }
    }

    fn encode(&self, version: u8) -> (u64, Vec<u8>) {
        let mut out = Writer::default();
        let verb = match self {
            Self::Syn { cluster, partitioner, digests } => {
                out.write_string(cluster);
                out.write_string(partitioner);
                out.write_list(digests, write_digest);
                VERB_SYN
            }
            Self::Ack { requests, states } => {
                out.write_list(requests, write_digest);
                out.write_list(states, write_state);
                VERB_ACK
            }
            Self::Ack2(states) => {
                out.write_list(states, write_state);
                VERB_ACK2
            }
            Self::Shutdown(state) => {
                state.iter().filter(|_| version >= 13).for_each(|state| state.write(&mut out));
                VERB_SHUTDOWN
            }
            Self::EchoRequest => VERB_ECHO_REQUEST,
            Self::EchoResponse => VERB_ECHO_RESPONSE,
            Self::PingRequest(kind) => {
                out.write_bytes(&[*kind]);
                VERB_PING_REQUEST
            }
            Self::PingResponse => VERB_PING_RESPONSE,
            Self::SchemaRequest => VERB_SCHEMA_REQUEST,
            Self::SchemaResponse(schema) => {
                out.write_bytes(schema);
                VERB_SCHEMA_RESPONSE
            }
            Self::Other { verb, payload } => {
                out.write_bytes(payload);
                *verb
            }
        };
        (verb, out.0)
    }
}

fn read_digests(from: &mut Reader<'_>) -> Result<Vec<Digest>, DecodeError> {
    from.read_list(15, |from| {
        Ok(Digest { node: from.read_address()?, generation: from.read_i32()?, version: from.read_i32()? })
    })
}

fn read_states(from: &mut Reader<'_>) -> Result<Vec<(SocketAddr, State)>, DecodeError> {
    from.read_list(19, |from| Ok((from.read_address()?, State::read(from)?)))
}

fn write_digest(to: &mut Writer, digest: &Digest) {
    to.write_address(&digest.node);
    to.write_i32(digest.generation);
    to.write_i32(digest.version);
}

fn write_state(to: &mut Writer, (node, state): &(SocketAddr, State)) {
    to.write_address(node);
    state.write(to);
}
