//! A minimal client for version 4 of the CQL native protocol. Unlike a full driver, it neither filters nor
//! merges the events that a node pushes.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

const OPCODE_ERROR: u8 = 0x00;
const OPCODE_STARTUP: u8 = 0x01;
const OPCODE_OPTIONS: u8 = 0x05;
const OPCODE_QUERY: u8 = 0x07;
const OPCODE_REGISTER: u8 = 0x0b;
const OPCODE_EVENT: u8 = 0x0c;
const CONSISTENCY_ONE: [u8; 2] = [0, 1];

pub(crate) struct CqlConnection {
    stream: TcpStream,
    /// The events received so far, such as `DOWN 127.0.0.3`.
    received_events: Vec<String>,
}

impl CqlConnection {
    pub(crate) fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the node serves clients");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a valid timeout");
        let mut connection = Self { stream, received_events: Vec::new() };
        let options = [vec![0, 1], encode_string("CQL_VERSION"), encode_string("3.0.0")].concat();
        connection.request(OPCODE_STARTUP, &options).expect("the node accepts the connection");
        connection
    }

    /// Subscribes to status and topology events, as the control connection of a driver does.
    pub(crate) fn subscribe(&mut self) {
        let event_types =
            [vec![0, 2], encode_string("STATUS_CHANGE"), encode_string("TOPOLOGY_CHANGE")].concat();
        self.request(OPCODE_REGISTER, &event_types).expect("the node accepts the subscription");
    }

    /// Returns all events that the node has pushed so far. It first sends a request and waits for the
    /// response, which reads any events still pending on the socket.
    pub(crate) fn received_events(&mut self) -> &[String] {
        self.request(OPCODE_OPTIONS, &[]).expect("the node answers");
        &self.received_events
    }

    /// Runs a statement. Returns the body of the result, or the node's error message.
    pub(crate) fn execute(&mut self, statement: &str) -> Result<Vec<u8>, String> {
        let len = u32::try_from(statement.len()).expect("a short statement").to_be_bytes();
        self.request(OPCODE_QUERY, &[&len, statement.as_bytes(), &CONSISTENCY_ONE, &[0]].concat())
    }

    /// Returns `columns` of all rows of `table`, each row as a JSON object.
    pub(crate) fn select(&mut self, columns: &str, table: &str) -> Vec<Value> {
        let body = self.execute(&format!("SELECT JSON {columns} FROM {table}")).expect("a valid query");
        let mut reader = BodyReader(&body);
        // Skip the result's metadata: its kind, flags and column count, then the keyspace, table and column
        // names, and finally the column type.
        reader.read_bytes(12);
        for _ in 0..3 {
            reader.read_string();
        }
        reader.read_bytes(2);
        let mut rows = Vec::new();
        for _ in 0..reader.read_be_uint(4) {
            let len = reader.read_be_uint(4);
            rows.push(serde_json::from_slice(reader.read_bytes(len)).expect("a JSON row"));
        }
        rows
    }

    fn request(&mut self, opcode: u8, body: &[u8]) -> Result<Vec<u8>, String> {
        let len = u32::try_from(body.len()).expect("a short request").to_be_bytes();
        self.stream.write_all(&[&[4, 0, 0, 1, opcode][..], &len, body].concat()).expect("the node reads");
        loop {
            let mut header = [0; 9];
            self.stream.read_exact(&mut header).expect("a response");
            let mut body = vec![0; BodyReader(&header[5..]).read_be_uint(4)];
            self.stream.read_exact(&mut body).expect("a whole response");
            match header[4] {
                OPCODE_EVENT => self.received_events.push(describe_event(&body)),
                OPCODE_ERROR => return Err(BodyReader(&body[4..]).read_string()),
                _ => return Ok(body),
            }
        }
    }
}

fn describe_event(body: &[u8]) -> String {
    let mut reader = BodyReader(body);
    let _event_type = reader.read_string();
    let change = reader.read_string();
    let len = reader.read_be_uint(1);
    let ip: [u8; 4] = reader.read_bytes(len).try_into().expect("an IPv4 address");
    format!("{change} {}", Ipv4Addr::from(ip))
}

fn encode_string(text: &str) -> Vec<u8> {
    let len = u16::try_from(text.len()).expect("a short string").to_be_bytes();
    [&len, text.as_bytes()].concat()
}

struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    fn read_bytes(&mut self, len: usize) -> &'a [u8] {
        self.0.split_off(..len).expect("enough bytes")
    }

    /// Reads a big-endian unsigned integer of `len` bytes.
    fn read_be_uint(&mut self, len: usize) -> usize {
        self.read_bytes(len).iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
    }

    fn read_string(&mut self) -> String {
        let len = self.read_be_uint(2);
        String::from_utf8_lossy(self.read_bytes(len)).into_owned()
    }
}
