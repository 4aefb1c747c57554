//! The node's streams (TCP connections, or those of a custom transport), for messages that do not fit in a
//! datagram.
//!
//! Each stream has its own task, which frames, encrypts and decodes messages and reports to the driver
//! through [`StreamEvent`]s. A slow peer therefore never blocks the driver.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{FrameDecoder, Message, MessageCodec, StreamEnd, StreamId, frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::encryption::{StreamCipher, StreamCipherFactory};
use crate::transport::socket::StreamConnector;
use crate::transport::{AsyncReadWrite, ByteStream};

/// The set of a node's open streams, through which the driver opens, writes to and closes them.
#[derive(Debug)]
pub(crate) struct PeerStreams {
    codec: MessageCodec,
    connector: StreamConnector,
    /// The factory for the ciphers of new streams. `None` if the node has no keys.
    cipher_factory: Option<StreamCipherFactory>,
    /// The maximum size of an incoming message on a stream that this node opened, in bytes.
    max_message_bytes: usize,
    write_queues: BTreeMap<StreamId, mpsc::Sender<Vec<u8>>>,
    /// The tasks of outgoing streams that are still connecting.
    connect_tasks: JoinSet<()>,
    events: mpsc::Sender<(StreamId, StreamEvent)>,
}

/// An event that a stream's task reports to the driver.
#[derive(Debug)]
pub(crate) enum StreamEvent {
    /// A complete message arrived. The number is its encoded size in bytes.
    Message(Box<Message>, usize),
    /// Invalid bytes arrived, so the stream is being closed. The string is the reason, for the drop counters.
    InvalidData(&'static str),
    /// This many bytes arrived on a stream that this node opened.
    BytesRead(usize),
    /// An outgoing message was written in full.
    MessageWritten,
    /// The stream failed to open, or ended.
    Closed(StreamEnd),
    /// The stream could not be opened, because the custom transport does not support streams.
    Unsupported,
}

/// The first byte of every encrypted datagram and stream.
pub(crate) const ENCRYPTED_PREFIX_BYTE: u8 = b'E';
/// How many stream events may be queued for the driver before the stream tasks have to wait.
const EVENT_QUEUE_CAPACITY: usize = 64;
/// How many outgoing messages may be queued per stream. The core normally sends one message at a time on a
/// stream.
const WRITE_QUEUE_CAPACITY: usize = 4;
/// The maximum size of an incoming message on a stream that another node opened, in bytes. Such messages are
/// requests, so they are small.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// The timeout for each of connecting, the encryption handshake, and closing a stream.
const OPEN_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write may make no progress before the stream fails. This is long because a socket becomes
/// writable only once much of its buffer is free, which takes many seconds on a slow link.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node that stops gracefully waits for its streams to write their last messages.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);
/// The size of each stream's read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 64 << 10;

impl PeerStreams {
    pub(crate) fn new(
        codec: MessageCodec,
        max_message_bytes: usize,
        connector: StreamConnector,
    ) -> (Self, mpsc::Receiver<(StreamId, StreamEvent)>) {
        let (event_sender, event_receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let writers = BTreeMap::new();
        let connect_tasks = JoinSet::new();
        (
            Self {
                codec,
                connector,
                cipher_factory: None,
                max_message_bytes,
                write_queues: writers,
                connect_tasks,
                events: event_sender,
            },
            event_receiver,
        )
    }

    /// Sets the factory whose ciphers encrypt all streams that are opened or accepted from now on.
    pub(crate) fn set_cipher_factory(&mut self, cipher_factory: StreamCipherFactory) {
        self.cipher_factory = Some(cipher_factory);
    }

    /// Opens a stream to `to` in a background task. The stream is encrypted if `is_encrypted` is true and the
    /// node has keys.
    pub(crate) fn open(&mut self, stream_id: StreamId, to: SocketAddr, is_encrypted: bool) {
        let (mut task, event_sender) = self.new_task(stream_id, self.max_message_bytes, true);
        if !is_encrypted {
            task.cipher = None;
        }
        let connector = self.connector.clone();
        // Finished tasks stay in the set until they are joined.
        while self.connect_tasks.try_join_next().is_some() {}
        self.connect_tasks.spawn(async move {
            let connect_result = timeout(OPEN_CLOSE_TIMEOUT, connector.connect(to)).await;
            let event = match connect_result.map_err(io::Error::from).flatten() {
                // A fetch that lost its race while connecting must not make the peer send anything.
                Ok(_) if task.outgoing_messages.is_closed() => return,
                Ok(stream) => {
                    tokio::spawn(task.run(stream));
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => StreamEvent::Unsupported,
                Err(error) => {
                    tracing::debug!(%to, %error, "cannot open a TCP stream to another node");
                    StreamEvent::Closed(StreamEnd::Refused)
                }
            };
            // The node may have stopped.
            let _ = event_sender.send((stream_id, event)).await;
        });
    }

    /// Aborts all connection attempts, so that no stream task uses the transport any longer. Streams that are
    /// already open continue until they end.
    pub(crate) async fn abort_connection_attempts(&mut self) {
        self.connect_tasks.shutdown().await;
    }

    /// Closes all streams, and waits for up to [`FLUSH_TIMEOUT`] until their queued messages are written. No
    /// stream can be used afterwards. `events` is the receiver that [`new`](Self::new) returned.
    pub(crate) async fn flush(&mut self, events: &mut mpsc::Receiver<(StreamId, StreamEvent)>) {
        self.write_queues.clear();
        // The channel closes when the last task has dropped its sender.
        self.events = mpsc::channel(1).0;
        let _ = timeout(FLUSH_TIMEOUT, async { while events.recv().await.is_some() {} }).await;
    }

    /// Spawns the task for a stream that another node opened. With `accepts_plaintext`, the stream may be
    /// unencrypted although this node has keys.
    pub(crate) fn accept(&mut self, stream_id: StreamId, stream: ByteStream, accepts_plaintext: bool) {
        let (mut task, _) = self.new_task(stream_id, MAX_REQUEST_BYTES, false);
        task.accepts_plaintext = accepts_plaintext;
        tokio::spawn(task.run(stream));
    }

    fn new_task(
        &mut self,
        stream_id: StreamId,
        max_message_bytes: usize,
        is_initiator: bool,
    ) -> (StreamTask, mpsc::Sender<(StreamId, StreamEvent)>) {
        let (writer, outgoing) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        self.write_queues.insert(stream_id, writer);
        let codec = self.codec.clone();
        let frames = FrameDecoder::new(max_message_bytes);
        let event_sender = self.events.clone();
        let cipher =
            self.cipher_factory.as_ref().map(|cipher_factory| cipher_factory.new_cipher(is_initiator));
        let task = StreamTask {
            id: stream_id,
            codec,
            cipher,
            accepts_plaintext: false,
            is_initiator,
            max_expanded_bytes: if is_initiator { max_message_bytes } else { 0 },
            frame_decoder: frames,
            outgoing_messages: outgoing,
            events: event_sender.clone(),
        };
        (task, event_sender)
    }

    /// Queues `message` for writing to a stream, and returns its framed size in bytes.
    pub(crate) fn send(&mut self, stream_id: StreamId, message: &Message) -> usize {
        let bytes = frame(&self.codec.encode(message));
        let len = bytes.len();
        if let Some(writer) = self.write_queues.get(&stream_id) {
            // If the queue is full or the stream is closed, the stream is going to end anyway.
            let _ = writer.try_send(bytes);
        }
        len
    }

    /// Closes a stream once its queued messages are written. Also frees the bookkeeping for a stream that has
    /// already ended.
    pub(crate) fn close(&mut self, stream_id: StreamId) {
        self.write_queues.remove(&stream_id);
    }
}

/// The task that reads and writes one stream. It runs until the stream ends or the driver closes it.
struct StreamTask {
    id: StreamId,
    codec: MessageCodec,
    /// The stream's cipher. `None` if the stream is unencrypted.
    cipher: Option<StreamCipher>,
    /// Whether the peer may use this stream without encryption.
    accepts_plaintext: bool,
    is_initiator: bool,
    /// The size to which a compressed message may expand. Only responses are ever compressed.
    max_expanded_bytes: usize,
    frame_decoder: FrameDecoder,
    outgoing_messages: mpsc::Receiver<Vec<u8>>,
    events: mpsc::Sender<(StreamId, StreamEvent)>,
}

impl StreamTask {
    async fn run(mut self, ByteStream(mut stream): ByteStream) {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        let handshake_result = timeout(OPEN_CLOSE_TIMEOUT, self.handshake(&mut *stream, &mut buffer)).await;
        if let Err(error) = handshake_result.map_err(io::Error::from).flatten() {
            tracing::debug!(
                stream = self.id.0, %error,
                "a TCP stream with another node failed during its handshake"
            );
            self.emit_event(StreamEvent::Closed(StreamEnd::Broken)).await;
            return;
        }
        loop {
            let outcome = tokio::select! {
                biased;
                message = self.outgoing_messages.recv() => match message {
                    Some(bytes) => {
                        let bytes = self.cipher.as_mut().map(|cipher| cipher.seal(&bytes)).unwrap_or(bytes);
                        write_all_unless_stalled(&mut *stream, &bytes).await.map(|()| Some(StreamEvent::MessageWritten))
                    }
                    None => return drop(timeout(OPEN_CLOSE_TIMEOUT, stream.shutdown()).await),
                },
                read_result = stream.read(&mut buffer) => match read_result {
                    Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(len) => self.on_bytes_received(buffer.get(..len).unwrap_or_default()).await.map(|()| None),
                    Err(error) => Err(error),
                },
            };
            match outcome {
                Ok(Some(event)) => self.emit_event(event).await,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(stream = self.id.0, %error, "a TCP stream with another node ended");
                    self.emit_event(StreamEvent::Closed(StreamEnd::Broken)).await;
                    return;
                }
            }
        }
    }

    /// Performs the encryption handshake, in which both sides indicate which encryption key they use. If
    /// plaintext is accepted, the peer's first byte decides whether the stream is encrypted at all.
    async fn handshake(&mut self, stream: &mut dyn AsyncReadWrite, buffer: &mut [u8]) -> io::Result<()> {
        let Some(hello) = self.cipher.as_ref().map(StreamCipher::hello) else { return Ok(()) };
        if self.accepts_plaintext {
            let len = stream.read(buffer).await?;
            let first_bytes = buffer.get(..len).unwrap_or_default();
            if first_bytes.first().is_some_and(|byte| *byte != ENCRYPTED_PREFIX_BYTE) {
                self.cipher = None;
            }
            self.on_bytes_received(first_bytes).await?;
            if self.cipher.is_none() {
                return Ok(());
            }
        }
        stream.write_all(&hello).await?;
        while !self.cipher.as_ref().is_some_and(StreamCipher::is_ready) {
            let len = stream.read(buffer).await?;
            if len == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.on_bytes_received(buffer.get(..len).unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Decrypts and buffers received bytes, and emits each complete message.
    async fn on_bytes_received(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_initiator {
            self.emit_event(StreamEvent::BytesRead(bytes.len())).await;
        }
        match self.cipher.as_mut().map(|cipher| cipher.receive(bytes)) {
            None => self.frame_decoder.push(bytes),
            Some(Ok(content)) => self.frame_decoder.push(&content),
            Some(Err(error)) => return self.fail_with_invalid_data(error.reason()).await,
        }
        loop {
            let next_frame = self.frame_decoder.next_message();
            let decoded = next_frame.and_then(|frame| match frame {
                Some(bytes) => Ok(Some((self.codec.decode(&bytes, self.max_expanded_bytes)?, bytes.len()))),
                None => Ok(None),
            });
            match decoded {
                Ok(Some((message, len))) => {
                    self.emit_event(StreamEvent::Message(Box::new(message), len)).await;
                }
                Ok(None) => return Ok(()),
                Err(error) => return self.fail_with_invalid_data(error.reason()).await,
            }
        }
    }

    /// Reports invalid data to the driver, and returns the error that ends the stream.
    async fn fail_with_invalid_data(&self, reason: &'static str) -> io::Result<()> {
        self.emit_event(StreamEvent::InvalidData(reason)).await;
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    async fn emit_event(&self, event: StreamEvent) {
        // The node may have stopped.
        let _ = self.events.send((self.id, event)).await;
    }
}

/// Writes all of `bytes`, however long that takes on a slow link. Fails if the peer stops reading.
async fn write_all_unless_stalled(stream: &mut dyn AsyncReadWrite, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written_len = timeout(WRITE_STALL_TIMEOUT, stream.write(bytes)).await??;
        if written_len == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = bytes.get(written_len..).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_times_out_only_when_the_peer_stops_reading() {
        let (mut local_end, mut peer_end) = duplex(1_000);
        let read_slowly = async {
            for _ in 0..99 {
                sleep(Duration::from_secs(5)).await;
                peer_end.read_exact(&mut [0; 1_000]).await.unwrap();
            }
        };
        let bytes = vec![7; 100_000];
        let write_all =
            async { write_all_unless_stalled(&mut local_end, &bytes).await.expect("the peer reads") };
        tokio::join!(write_all, read_slowly);
        assert_eq!(
            write_all_unless_stalled(&mut local_end, &bytes).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
