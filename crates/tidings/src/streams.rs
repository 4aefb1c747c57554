//! Streams. Each has a task, which reads and writes its messages.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::{FrameDecoder, frame};
use tidings_core::{Message, MessageCodec, StreamEnd, StreamId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::encryption::{StreamCipher, StreamCipherFactory};
use crate::socket::StreamConnector;
use crate::transport::{ByteStream, Duplex};

/// The streams of a node.
#[derive(Debug)]
pub(crate) struct Streams {
    codec: MessageCodec,
    connector: StreamConnector,
    /// What encrypts new streams, if the node has keys.
    cipher_factory: Option<StreamCipherFactory>,
    /// The longest message on a stream that this node opened, in bytes.
    max_message_bytes: usize,
    writers: BTreeMap<StreamId, mpsc::Sender<Vec<u8>>>,
    /// Those that are being opened.
    connect_tasks: JoinSet<()>,
    events: mpsc::Sender<(StreamId, StreamEvent)>,
}

/// What happens on a stream.
#[derive(Debug)]
pub(crate) enum StreamEvent {
    /// A message of this many bytes came in.
    Message(Box<Message>, usize),
    /// Bytes that are not a message came in, and the stream was closed. This is the reason.
    InvalidData(&'static str),
    /// A part of a message came in.
    Progress,
    /// A message was written.
    Written,
    /// The stream ended.
    Closed(StreamEnd),
    /// The transport has no streams.
    Unsupported,
}

/// The first byte of all that is encrypted.
pub(crate) const ENCRYPTED_MARKER: u8 = b'E';
/// How many of these may wait for the node before streams have to wait.
const EVENT_QUEUE_CAPACITY: usize = 64;
/// How many messages may wait to be written to a stream. The core gives one at a time.
const WRITE_QUEUE_CAPACITY: usize = 4;
/// The longest message on a stream that another node opened, in bytes. Such a message asks for something.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// How long it may take to open a stream, and to close it.
const OPEN_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a peer may take no bytes at all. A socket becomes writable only once a good part of its buffer is free,
/// which takes many seconds on a slow link.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many bytes of an unfinished message count as progress. A peer that sends fewer in ten seconds has stalled.
const MIN_PROGRESS_BYTES: usize = 4 << 10;
/// How many bytes are read at a time.
const READ_BUFFER_BYTES: usize = 64 << 10;

impl Streams {
    pub(crate) fn new(
        seal: MessageCodec,
        longest: usize,
        connector: StreamConnector,
    ) -> (Self, mpsc::Receiver<(StreamId, StreamEvent)>) {
        let (news, inbox) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let writers = BTreeMap::new();
        let opening = JoinSet::new();
        (
            Self {
                codec: seal,
                connector,
                cipher_factory: None,
                max_message_bytes: longest,
                writers,
                connect_tasks: opening,
                events: news,
            },
            inbox,
        )
    }

    /// Encrypts new streams from now on.
    pub(crate) fn set_cipher_factory(&mut self, ciphers: StreamCipherFactory) {
        self.cipher_factory = Some(ciphers);
    }

    /// Opens a stream to `to`, in a task of its own.
    pub(crate) fn open(&mut self, id: StreamId, to: SocketAddr, is_sealed: bool) {
        let (mut task, news) = self.new_task(id, self.max_message_bytes, true);
        task.cipher = task.cipher.filter(|_| is_sealed);
        let connector = self.connector.clone();
        while self.connect_tasks.try_join_next().is_some() {}
        self.connect_tasks.spawn(async move {
            let opened = timeout(OPEN_CLOSE_TIMEOUT, connector.connect(to)).await;
            let told = match opened.map_err(io::Error::from).flatten() {
                Ok(stream) => return drop(tokio::spawn(task.run(stream))),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => StreamEvent::Unsupported,
                Err(error) => {
                    tracing::debug!(%to, %error, "a stream could not be opened");
                    StreamEvent::Closed(StreamEnd::Refused)
                }
            };
            // The node may have stopped.
            let _ = news.send((id, told)).await;
        });
    }

    /// Opens no more streams. After this, nothing uses the transport. Open streams go on to their end.
    pub(crate) async fn abort_connects(&mut self) {
        self.connect_tasks.shutdown().await;
    }

    /// Takes a stream that another node opened. `accepts_plain` says whether it may be without encryption, although this
    /// node has keys.
    pub(crate) fn accept(&mut self, id: StreamId, stream: ByteStream, accepts_plain: bool) {
        let (mut task, _) = self.new_task(id, MAX_REQUEST_BYTES, false);
        task.accepts_plaintext = accepts_plain;
        tokio::spawn(task.run(stream));
    }

    fn new_task(
        &mut self,
        id: StreamId,
        longest: usize,
        is_opener: bool,
    ) -> (StreamTask, mpsc::Sender<(StreamId, StreamEvent)>) {
        let (writer, messages) = mpsc::channel(WRITE_QUEUE_CAPACITY);
        self.writers.insert(id, writer);
        let seal = self.codec.clone();
        let frames = FrameDecoder::new(longest);
        let news = self.events.clone();
        let cipher = self.cipher_factory.as_ref().map(|ciphers| ciphers.new_cipher(is_opener));
        let task = StreamTask {
            id,
            codec: seal,
            cipher,
            accepts_plaintext: false,
            is_initiator: is_opener,
            unreported_bytes: 0,
            frames,
            outgoing: messages,
            events: news.clone(),
        };
        (task, news)
    }

    /// Writes `message` to a stream. Returns how many bytes that takes.
    pub(crate) fn send(&mut self, id: StreamId, message: &Message) -> usize {
        let bytes = frame(&self.codec.encode(message));
        let len = bytes.len();
        // If there is no room for the message, or the stream is closed, the stream ends anyway.
        let _ = self.writers.get(&id).map(|writer| writer.try_send(bytes));
        len
    }

    /// Closes a stream once everything on it is written. Forgets a stream that ended by itself.
    pub(crate) fn close(&mut self, id: StreamId) {
        self.writers.remove(&id);
    }
}

/// The task of one stream. It ends with the stream, or once the node closes it.
struct StreamTask {
    id: StreamId,
    codec: MessageCodec,
    /// What encrypts the stream, if the node has keys.
    cipher: Option<StreamCipher>,
    /// Whether the other side may do without.
    accepts_plaintext: bool,
    is_initiator: bool,
    /// How many bytes have arrived since the node last heard of progress.
    unreported_bytes: usize,
    frames: FrameDecoder,
    outgoing: mpsc::Receiver<Vec<u8>>,
    events: mpsc::Sender<(StreamId, StreamEvent)>,
}

impl StreamTask {
    async fn run(mut self, ByteStream(mut stream): ByteStream) {
        let mut chunk = vec![0; READ_BUFFER_BYTES];
        match timeout(OPEN_CLOSE_TIMEOUT, self.handshake(&mut *stream, &mut chunk))
            .await
            .map_err(io::Error::from)
            .flatten()
        {
            Ok(()) => {}
            Err(error) => {
                tracing::debug!(stream = self.id.0, %error, "a stream did not begin");
                return self.emit(StreamEvent::Closed(StreamEnd::Broken)).await;
            }
        }
        loop {
            let happened = tokio::select! {
                message = self.outgoing.recv() => match message {
                    Some(bytes) => {
                        let bytes = self.cipher.as_mut().map(|cipher| cipher.seal(&bytes)).unwrap_or(bytes);
                        write_all_unless_stalled(&mut *stream, &bytes).await.map(|()| Some(StreamEvent::Written))
                    }
                    None => return drop(timeout(OPEN_CLOSE_TIMEOUT, stream.shutdown()).await),
                },
                read = stream.read(&mut chunk) => match read {
                    Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(len) => self.on_bytes_received(chunk.get(..len).unwrap_or_default()).await,
                    Err(error) => Err(error),
                },
            };
            match happened {
                Ok(Some(news)) => self.emit(news).await,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(stream = self.id.0, %error, "a stream ended");
                    return self.emit(StreamEvent::Closed(StreamEnd::Broken)).await;
                }
            }
        }
    }

    /// Lets both sides of an encrypted stream say which key they use.
    async fn handshake(&mut self, stream: &mut dyn Duplex, chunk: &mut [u8]) -> io::Result<()> {
        let Some(hello) = self.cipher.as_ref().map(StreamCipher::hello) else { return Ok(()) };
        if self.accepts_plaintext {
            let len = stream.read(chunk).await?;
            let first = chunk.get(..len).unwrap_or_default();
            if first.first().is_some_and(|byte| *byte != ENCRYPTED_MARKER) {
                self.cipher = None;
            }
            self.on_bytes_received(first).await?;
            if self.cipher.is_none() {
                return Ok(());
            }
        }
        stream.write_all(&hello).await?;
        while !self.cipher.as_ref().is_some_and(StreamCipher::is_ready) {
            let len = stream.read(chunk).await?;
            if len == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.on_bytes_received(chunk.get(..len).unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Takes bytes that came in, and passes on the messages in them.
    async fn on_bytes_received(&mut self, bytes: &[u8]) -> io::Result<Option<StreamEvent>> {
        self.unreported_bytes += bytes.len();
        match self.cipher.as_mut().map(|cipher| cipher.receive(bytes)) {
            None => self.frames.push(bytes),
            Some(Ok(content)) => self.frames.push(&content),
            Some(Err(refused)) => return self.fail_with_invalid_data(refused.reason()).await,
        }
        loop {
            let next = self.frames.next_message();
            let read = next.and_then(|bytes| {
                bytes.map(|bytes| Ok((self.codec.decode(&bytes)?, bytes.len()))).transpose()
            });
            match read {
                Ok(Some((message, len))) => {
                    self.unreported_bytes = 0;
                    self.emit(StreamEvent::Message(Box::new(message), len)).await;
                }
                Ok(None) if self.is_initiator && self.unreported_bytes >= MIN_PROGRESS_BYTES => {
                    self.unreported_bytes = 0;
                    return Ok(Some(StreamEvent::Progress));
                }
                Ok(None) => return Ok(None),
                Err(error) => return self.fail_with_invalid_data(error.reason()).await,
            }
        }
    }

    /// Ends the stream for `reason`.
    async fn fail_with_invalid_data(&self, reason: &'static str) -> io::Result<Option<StreamEvent>> {
        self.emit(StreamEvent::InvalidData(reason)).await;
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    async fn emit(&self, news: StreamEvent) {
        // The node may have stopped.
        let _ = self.events.send((self.id, news)).await;
    }
}

/// Writes all of `bytes`, however long that takes on a slow link. Fails if the peer stops reading.
async fn write_all_unless_stalled(stream: &mut dyn Duplex, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = timeout(WRITE_STALL_TIMEOUT, stream.write(bytes)).await??;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_lasts_for_as_long_as_the_peer_reads() {
        let (mut near, mut far) = duplex(1_000);
        let read_slowly = async {
            for _ in 0..99 {
                sleep(Duration::from_secs(5)).await;
                far.read_exact(&mut [0; 1_000]).await.unwrap();
            }
        };
        let bytes = vec![7; 100_000];
        let written = async { write_all_unless_stalled(&mut near, &bytes).await.expect("the peer reads") };
        tokio::join!(written, read_slowly);
        assert_eq!(
            write_all_unless_stalled(&mut near, &bytes).await.unwrap_err().kind(),
            io::ErrorKind::TimedOut
        );
    }
}
