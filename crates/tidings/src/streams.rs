//! Streams. Each has a task, which reads and writes its messages.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::wire::{Frames, frame};
use tidings_core::{Message, Seal, StreamEnd, StreamId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::encryption::{Ciphers, StreamCipher};
use crate::socket::Connector;
use crate::transport::{ByteStream, Duplex};

/// The streams of a node.
#[derive(Debug)]
pub(crate) struct Streams {
    seal: Seal,
    connector: Connector,
    /// What encrypts new streams, if the node has keys.
    ciphers: Option<Ciphers>,
    /// The longest message on a stream that this node opened, in bytes.
    longest: usize,
    writers: BTreeMap<StreamId, mpsc::Sender<Vec<u8>>>,
    /// Those that are being opened.
    opening: JoinSet<()>,
    news: mpsc::Sender<(StreamId, StreamNews)>,
}

/// What happens on a stream.
#[derive(Debug)]
pub(crate) enum StreamNews {
    /// A message of this many bytes came in.
    Message(Box<Message>, usize),
    /// Bytes that are not a message came in, and the stream was closed. This is the reason.
    Refused(&'static str),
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
pub(crate) const ENCRYPTED: u8 = b'E';
/// How many of these may wait for the node before streams have to wait.
const NEWS: usize = 64;
/// How many messages may wait to be written to a stream. The core gives one at a time.
const WAITING: usize = 4;
/// The longest message on a stream that another node opened, in bytes. Such a message asks for something.
const LONGEST_REQUEST: usize = 1 << 20;
/// How long it may take to open a stream, and to close it.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a peer may take no bytes at all. A socket becomes writable only once a good part of its buffer is free,
/// which takes many seconds on a slow link.
const WRITE_STALL: Duration = Duration::from_secs(30);
/// How many bytes of an unfinished message count as progress. A peer that sends fewer in ten seconds has stalled.
const PROGRESS: usize = 4 << 10;
/// How many bytes are read at a time.
const CHUNK: usize = 64 << 10;

impl Streams {
    pub(crate) fn new(
        seal: Seal,
        longest: usize,
        connector: Connector,
    ) -> (Self, mpsc::Receiver<(StreamId, StreamNews)>) {
        let (news, inbox) = mpsc::channel(NEWS);
        let writers = BTreeMap::new();
        let opening = JoinSet::new();
        (Self { seal, connector, ciphers: None, longest, writers, opening, news }, inbox)
    }

    /// Encrypts new streams from now on.
    pub(crate) fn encrypt(&mut self, ciphers: Ciphers) {
        self.ciphers = Some(ciphers);
    }

    /// Opens a stream to `to`, in a task of its own.
    pub(crate) fn open(&mut self, id: StreamId, to: SocketAddr, is_sealed: bool) {
        let (mut task, news) = self.task(id, self.longest, true);
        task.cipher = task.cipher.filter(|_| is_sealed);
        let connector = self.connector.clone();
        while self.opening.try_join_next().is_some() {}
        self.opening.spawn(async move {
            let opened = timeout(PATIENCE, connector.connect(to)).await;
            let told = match opened.map_err(io::Error::from).flatten() {
                Ok(stream) => return drop(tokio::spawn(task.run(stream))),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => StreamNews::Unsupported,
                Err(error) => {
                    tracing::debug!(%to, %error, "a stream could not be opened");
                    StreamNews::Closed(StreamEnd::Refused)
                }
            };
            // The node may have stopped.
            let _ = news.send((id, told)).await;
        });
    }

    /// Opens no more streams. After this, nothing uses the transport. Open streams go on to their end.
    pub(crate) async fn end(&mut self) {
        self.opening.shutdown().await;
    }

    /// Takes a stream that another node opened. `accepts_plain` says whether it may be without encryption, although this
    /// node has keys.
    pub(crate) fn accept(&mut self, id: StreamId, stream: ByteStream, accepts_plain: bool) {
        let (mut task, _) = self.task(id, LONGEST_REQUEST, false);
        task.accepts_plain = accepts_plain;
        tokio::spawn(task.run(stream));
    }

    fn task(
        &mut self,
        id: StreamId,
        longest: usize,
        is_opener: bool,
    ) -> (Task, mpsc::Sender<(StreamId, StreamNews)>) {
        let (writer, messages) = mpsc::channel(WAITING);
        self.writers.insert(id, writer);
        let seal = self.seal.clone();
        let frames = Frames::new(longest);
        let news = self.news.clone();
        let cipher = self.ciphers.as_ref().map(|ciphers| ciphers.stream(is_opener));
        let task = Task {
            id,
            seal,
            cipher,
            accepts_plain: false,
            is_opener,
            unreported: 0,
            frames,
            messages,
            news: news.clone(),
        };
        (task, news)
    }

    /// Writes `message` to a stream. Returns how many bytes that takes.
    pub(crate) fn send(&mut self, id: StreamId, message: &Message) -> usize {
        let bytes = frame(&self.seal.encode(message));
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
struct Task {
    id: StreamId,
    seal: Seal,
    /// What encrypts the stream, if the node has keys.
    cipher: Option<StreamCipher>,
    /// Whether the other side may do without.
    accepts_plain: bool,
    is_opener: bool,
    /// How many bytes have arrived since the node last heard of progress.
    unreported: usize,
    frames: Frames,
    messages: mpsc::Receiver<Vec<u8>>,
    news: mpsc::Sender<(StreamId, StreamNews)>,
}

impl Task {
    async fn run(mut self, ByteStream(mut stream): ByteStream) {
        let mut chunk = vec![0; CHUNK];
        match timeout(PATIENCE, self.greet(&mut *stream, &mut chunk)).await.map_err(io::Error::from).flatten()
        {
            Ok(()) => {}
            Err(error) => {
                tracing::debug!(stream = self.id.0, %error, "a stream did not begin");
                return self.say(StreamNews::Closed(StreamEnd::Broken)).await;
            }
        }
        loop {
            let happened = tokio::select! {
                message = self.messages.recv() => match message {
                    Some(bytes) => {
                        let bytes = self.cipher.as_mut().map(|cipher| cipher.seal(&bytes)).unwrap_or(bytes);
                        write(&mut *stream, &bytes).await.map(|()| Some(StreamNews::Written))
                    }
                    None => return drop(timeout(PATIENCE, stream.shutdown()).await),
                },
                read = stream.read(&mut chunk) => match read {
                    Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(len) => self.take(chunk.get(..len).unwrap_or_default()).await,
                    Err(error) => Err(error),
                },
            };
            match happened {
                Ok(Some(news)) => self.say(news).await,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(stream = self.id.0, %error, "a stream ended");
                    return self.say(StreamNews::Closed(StreamEnd::Broken)).await;
                }
            }
        }
    }

    /// Lets both sides of an encrypted stream say which key they use.
    async fn greet(&mut self, stream: &mut dyn Duplex, chunk: &mut [u8]) -> io::Result<()> {
        let Some(hello) = self.cipher.as_ref().map(StreamCipher::hello) else { return Ok(()) };
        if self.accepts_plain {
            let len = stream.read(chunk).await?;
            let first = chunk.get(..len).unwrap_or_default();
            if first.first().is_some_and(|byte| *byte != ENCRYPTED) {
                self.cipher = None;
            }
            self.take(first).await?;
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
            self.take(chunk.get(..len).unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Takes bytes that came in, and passes on the messages in them.
    async fn take(&mut self, bytes: &[u8]) -> io::Result<Option<StreamNews>> {
        self.unreported += bytes.len();
        match self.cipher.as_mut().map(|cipher| cipher.take(bytes)) {
            None => self.frames.push(bytes),
            Some(Ok(content)) => self.frames.push(&content),
            Some(Err(refused)) => return self.refuse(refused.reason()).await,
        }
        loop {
            let next = self.frames.next_message();
            let read = next.and_then(|bytes| {
                bytes.map(|bytes| Ok((self.seal.decode(&bytes)?, bytes.len()))).transpose()
            });
            match read {
                Ok(Some((message, len))) => {
                    self.unreported = 0;
                    self.say(StreamNews::Message(Box::new(message), len)).await;
                }
                Ok(None) if self.is_opener && self.unreported >= PROGRESS => {
                    self.unreported = 0;
                    return Ok(Some(StreamNews::Progress));
                }
                Ok(None) => return Ok(None),
                Err(error) => return self.refuse(error.reason()).await,
            }
        }
    }

    /// Ends the stream for `reason`.
    async fn refuse(&self, reason: &'static str) -> io::Result<Option<StreamNews>> {
        self.say(StreamNews::Refused(reason)).await;
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }

    async fn say(&self, news: StreamNews) {
        // The node may have stopped.
        let _ = self.news.send((self.id, news)).await;
    }
}

/// Writes all of `bytes`, however long that takes on a slow link. Fails if the peer stops reading.
async fn write(stream: &mut dyn Duplex, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = timeout(WRITE_STALL, stream.write(bytes)).await??;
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
        let written = async { write(&mut near, &bytes).await.expect("the peer reads") };
        tokio::join!(written, read_slowly);
        assert_eq!(write(&mut near, &bytes).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
