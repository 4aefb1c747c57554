//! A ureq transport that sends HTTP requests over a Unix socket.
//!
//! The client uses it when `--api` has the form `unix:PATH`.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

/// A connector that opens the Unix socket at this path, regardless of the host in the URL.
#[derive(Debug)]
pub(super) struct UnixSocketConnector(pub(super) PathBuf);

/// A connection over a Unix socket.
#[derive(Debug)]
pub(super) struct UnixSocketTransport {
    stream: UnixStream,
    buffers: LazyBuffers,
}

impl Connector for UnixSocketConnector {
    type Out = UnixSocketTransport;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<UnixSocketTransport>, Error> {
        let stream = UnixStream::connect(&self.0)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(UnixSocketTransport { stream, buffers }))
    }
}

impl Transport for UnixSocketTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let timeout = timeout.for_write();
        self.stream.set_write_timeout(timeout.not_zero().map(|duration| *duration))?;
        let output = &self.buffers.output()[..amount];
        self.stream.write_all(output).map_err(|error| map_timeout_error(error, &timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let timeout = timeout.for_read();
        match self.stream.set_read_timeout(timeout.not_zero().map(|duration| *duration)) {
            // macOS refuses socket options once the peer has closed. The rest of the response can still be
            // read, and reading no longer blocks.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            result => result?,
        }
        let read_result = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read_result => break read_result,
            }
        };
        let bytes_read = read_result.map_err(|error| map_timeout_error(error, &timeout))?;
        self.buffers.input_appended(bytes_read);
        Ok(bytes_read > 0)
    }

    fn is_open(&mut self) -> bool {
        // Connections are not reused, because opening a local socket is cheap.
        false
    }
}

/// Converts an I/O error into a ureq error. `WouldBlock` counts as a timeout, because that is how the
/// operating system reports an expired socket timeout.
fn map_timeout_error(error: io::Error, timeout: &NextTimeout) -> Error {
    let is_timeout = matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
    if is_timeout { Error::Timeout(timeout.reason) } else { error.into() }
}
