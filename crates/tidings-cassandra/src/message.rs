//! The messages of Cassandra's internode protocol, and their encoding.
//!
//! Only the gossip messages (SYN, ACK, ACK2 and shutdown) and the echo, ping and schema version messages are
//! decoded. The payload of any other message is kept as raw bytes.

use std::net::SocketAddr;

use crate::DecodeError;
use crate::codec::{JavaString, Reader, Writer};

/// An internode message: the header fields and the decoded body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The message ID. A response carries the ID of its request.
    pub id: u64,
    /// The lower 32 bits of the sender's wall clock, in milliseconds since 1970. The caller sets this just
    /// before sending the message.
    pub created: u32,
    /// The number of milliseconds after `created` at which the receiver may drop the message.
    pub expiry: u64,
    /// Cassandra's message flags, for example whether the sender wants a response on failure.
    pub flags: u64,
    /// The optional header parameters, as pairs of an ID and a raw value. This crate does not interpret them.
    pub parameters: Vec<(u64, Vec<u8>)>,
    /// The type of the message and its payload.
    pub body: Body,
}

/// The type of a message (Cassandra's verb), with its decoded payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The first message of a gossip exchange, which lists the version that the sender has of each member.
    ///
    /// A SYN without digests requests the full state of every member, and reveals nothing about the sender.
    Syn {
        /// The name of the sender's cluster. Nodes of other clusters do not reply.
        cluster: JavaString,
        /// The fully qualified class name of the cluster's partitioner.
        partitioner: JavaString,
        /// A digest for each member that the sender knows.
        digests: Vec<Digest>,
    },
    /// The reply to a SYN.
    Ack {
        /// The members for which the sender of the ACK requests newer state. Each digest gives the version
        /// that this sender already has.
        requests: Vec<Digest>,
        /// The endpoint states that the sender of the SYN lacks, by member address.
        states: Vec<(SocketAddr, State)>,
    },
    /// The last message of a gossip exchange, with the endpoint states that the ACK requested.
    Ack2(Vec<(SocketAddr, State)>),
    /// An announcement that the sender is shutting down. From messaging version 13 on, it includes the
    /// sender's final state.
    Shutdown(Option<State>),
    /// A liveness check. Cassandra marks a member as up only after the member has replied to this request.
    EchoRequest,
    /// The reply to [`Body::EchoRequest`].
    EchoResponse,
    /// A ping. It asks the receiver to reply over a connection of the given type (urgent, small messages or
    /// large messages).
    PingRequest(u8),
    /// The reply to [`Body::PingRequest`].
    PingResponse,
    /// A request for the receiver's schema version.
    SchemaRequest,
    /// The reply to [`Body::SchemaRequest`], with the schema version as a UUID.
    SchemaResponse([u8; 16]),
    /// A message with any other verb, or one whose payload could not be decoded.
    Other {
        /// The ID of the message's verb.
        verb: u64,
        /// The undecoded payload.
        payload: Vec<u8>,
    },
}

/// The generation and highest version of one member's state that a node knows, like Cassandra's
/// `GossipDigest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    /// The member's address.
    pub node: SocketAddr,
    /// The member's start time in seconds since 1970, which increases with each restart.
    pub generation: i32,
    /// The highest version of the member's heartbeat and application states.
    pub version: i32,
}

/// A member's endpoint state as gossip carries it: its heartbeat, and all or some of its application states.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct State {
    /// The member's start time in seconds since 1970, as in [`Digest::generation`].
    pub generation: i32,
    /// The version of the member's heartbeat, which increases every second.
    pub heartbeat: i32,
    /// The application states, each as a tuple of its ID, its value and its version. [`crate::value`] lists
    /// the IDs.
    pub values: Vec<(i32, JavaString, i32)>,
}

impl State {
    /// Returns the highest version among the heartbeat and the application states.
    #[must_use]
    pub fn version(&self) -> i32 {
        self.values.iter().map(|(_, _, version)| *version).fold(self.heartbeat, i32::max)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let generation = reader.read_i32()?;
        let heartbeat = reader.read_i32()?;
        let values = reader
            .read_list(10, |reader| Ok((reader.read_i32()?, reader.read_string()?, reader.read_i32()?)))?;
        Ok(Self { generation, heartbeat, values })
    }

    fn write(&self, writer: &mut Writer) {
        writer.write_i32(self.generation);
        writer.write_i32(self.heartbeat);
        writer.write_list(&self.values, |writer, (state_id, text, version)| {
            writer.write_i32(*state_id);
            writer.write_string(text);
            writer.write_i32(*version);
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

/// The expiry of the messages that [`Message::new`] creates, in milliseconds. It is long enough to tolerate
/// five minutes of clock skew between two machines.
const DEFAULT_EXPIRY_MS: u64 = 300_000;

impl Message {
    /// Creates a message with a five-minute expiry and no flags or parameters. Set [`created`](Self::created)
    /// before sending it.
    #[must_use]
    pub fn new(id: u64, body: Body) -> Self {
        Self { id, created: 0, expiry: DEFAULT_EXPIRY_MS, flags: 0, parameters: Vec::new(), body }
    }

    /// Encodes the message for a connection that uses `messaging_version`. The result is not framed yet.
    #[must_use]
    pub fn encode(&self, messaging_version: u8) -> Vec<u8> {
        let (verb, payload) = self.body.encode(messaging_version);
        let mut writer = Writer::default();
        writer.write_vint(self.id);
        writer.write_bytes(&self.created.to_be_bytes());
        for header_field in [self.expiry, verb, self.flags, self.parameters.len() as u64] {
            writer.write_vint(header_field);
        }
        for (parameter_id, value) in &self.parameters {
            writer.write_vint(*parameter_id);
            writer.write_length_prefixed(value);
        }
        writer.write_length_prefixed(&payload);
        writer.0
    }

    /// Decodes the next message from `reader`. A payload that cannot be decoded becomes [`Body::Other`].
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let MessageHeader { id, created_at_ms, expiry_ms, verb, flags, parameters, payload_len } =
            MessageHeader::read(reader)?;
        let payload = reader.read_bytes(payload_len)?;
        let body =
            Body::decode(verb, payload).unwrap_or_else(|_| Body::Other { verb, payload: payload.to_vec() });
        Ok(Self { id, created: created_at_ms, expiry: expiry_ms, flags, parameters, body })
    }
}

/// The fields that precede the payload of an encoded message.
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
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = reader.read_vint()?;
        let created_at_ms = reader.read_u32()?;
        let expiry_ms = reader.read_vint()?;
        let verb = reader.read_vint()?;
        let flags = reader.read_vint()?;
        let parameter_count = reader.read_vint()?;
        // Do not preallocate, because the count is untrusted and may far exceed the size of the input.
        let mut parameters = Vec::new();
        for _ in 0..parameter_count {
            parameters.push((reader.read_vint()?, reader.read_length_prefixed()?.to_vec()));
        }
        let payload_len = usize::try_from(reader.read_vint()?).map_err(|_| DecodeError::TooLong)?;
        Ok(Self { id, created_at_ms, expiry_ms, verb, flags, parameters, payload_len })
    }
}

/// Decodes the message header at the start of `bytes`. Returns the size of the whole message in bytes, and
/// whether the message is a gossip SYN, ACK or ACK2.
pub(crate) fn peek_size_and_is_gossip(bytes: &[u8]) -> Result<(usize, bool), DecodeError> {
    let mut reader = Reader(bytes);
    let header = MessageHeader::read(&mut reader)?;
    let message_bytes =
        (bytes.len() - reader.0.len()).checked_add(header.payload_len).ok_or(DecodeError::TooLong)?;
    Ok((message_bytes, matches!(header.verb, VERB_SYN | VERB_ACK | VERB_ACK2)))
}

impl Body {
    fn decode(verb: u64, payload: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(payload);
        let body = match verb {
            VERB_SYN => Self::Syn {
                cluster: reader.read_string()?,
                partitioner: reader.read_string()?,
                digests: read_digests(&mut reader)?,
            },
            VERB_ACK => Self::Ack { requests: read_digests(&mut reader)?, states: read_states(&mut reader)? },
            VERB_ACK2 => Self::Ack2(read_states(&mut reader)?),
            VERB_SHUTDOWN if payload.is_empty() => Self::Shutdown(None),
            VERB_SHUTDOWN => Self::Shutdown(Some(State::read(&mut reader)?)),
            VERB_ECHO_REQUEST => Self::EchoRequest,
            VERB_ECHO_RESPONSE => Self::EchoResponse,
            VERB_PING_REQUEST => Self::PingRequest(reader.read_array::<1>()?[0]),
            VERB_PING_RESPONSE => Self::PingResponse,
            VERB_SCHEMA_REQUEST => Self::SchemaRequest,
            VERB_SCHEMA_RESPONSE => Self::SchemaResponse(reader.read_array()?),
            _ => Self::Other { verb, payload: reader.read_bytes(payload.len())?.to_vec() },
        };
        if reader.0.is_empty() {
            Ok(body)
        } else {
            Err(DecodeError::Malformed("unexpected bytes after the end of the message"))
        }
    }

    fn encode(&self, messaging_version: u8) -> (u64, Vec<u8>) {
        let mut writer = Writer::default();
        let verb = match self {
            Self::Syn { cluster, partitioner, digests } => {
                writer.write_string(cluster);
                writer.write_string(partitioner);
                writer.write_list(digests, write_digest);
                VERB_SYN
            }
            Self::Ack { requests, states } => {
                writer.write_list(requests, write_digest);
                writer.write_list(states, write_state);
                VERB_ACK
            }
            Self::Ack2(states) => {
                writer.write_list(states, write_state);
                VERB_ACK2
            }
            Self::Shutdown(state) => {
                if messaging_version >= 13
                    && let Some(state) = state
                {
                    state.write(&mut writer);
                }
                VERB_SHUTDOWN
            }
            Self::EchoRequest => VERB_ECHO_REQUEST,
            Self::EchoResponse => VERB_ECHO_RESPONSE,
            Self::PingRequest(connection_type) => {
                writer.write_bytes(&[*connection_type]);
                VERB_PING_REQUEST
            }
            Self::PingResponse => VERB_PING_RESPONSE,
            Self::SchemaRequest => VERB_SCHEMA_REQUEST,
            Self::SchemaResponse(schema_version) => {
                writer.write_bytes(schema_version);
                VERB_SCHEMA_RESPONSE
            }
            Self::Other { verb, payload } => {
                writer.write_bytes(payload);
                *verb
            }
        };
        (verb, writer.0)
    }
}

fn read_digests(reader: &mut Reader<'_>) -> Result<Vec<Digest>, DecodeError> {
    reader.read_list(15, |reader| {
        Ok(Digest {
            node: reader.read_address()?,
            generation: reader.read_i32()?,
            version: reader.read_i32()?,
        })
    })
}

fn read_states(reader: &mut Reader<'_>) -> Result<Vec<(SocketAddr, State)>, DecodeError> {
    reader.read_list(19, |reader| Ok((reader.read_address()?, State::read(reader)?)))
}

fn write_digest(writer: &mut Writer, digest: &Digest) {
    writer.write_address(&digest.node);
    writer.write_i32(digest.generation);
    writer.write_i32(digest.version);
}

fn write_state(writer: &mut Writer, (node, state): &(SocketAddr, State)) {
    writer.write_address(node);
    state.write(writer);
}
