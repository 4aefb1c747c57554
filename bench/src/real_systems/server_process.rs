//! Runs one server process of a peer system in a temporary directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use anyhow::{Result, bail};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::poll_until;
use crate::process_usage::ProcessUsage;

const LOG_FILE: &str = "output.log";

/// A running server. Dropping this value kills the server and deletes its working directory.
pub(super) struct ServerProcess {
    child: Child,
    directory: TempDir,
}

impl ServerProcess {
    /// Starts `command` without the inherited environment, which could hold settings or proxies.
    pub(super) fn spawn(command: &mut Command) -> Result<Self> {
        let directory = TempDir::with_prefix("tidings-bench-")?;
        let log = File::create(directory.path().join(LOG_FILE))?;
        command.env_clear().current_dir(&directory);
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Self { child, directory })
    }

    /// Waits until the server accepts connections at `address`. Fails if the server exits.
    pub(super) async fn wait_until_listening(&mut self, address: SocketAddr) -> Result<()> {
        poll_until("the server to listen", async || {
            if let Some(status) = self.child.try_wait()? {
                bail!("the server stopped ({status}): {}", self.log()?.lines().last().unwrap_or_default());
            }
            Ok(TcpStream::connect(address).await.is_ok())
        })
        .await
    }

    /// Returns everything that the server has printed so far.
    pub(super) fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory.path().join(LOG_FILE))?)
    }

    /// Returns the server's resource usage.
    pub(super) fn usage(&self) -> ProcessUsage {
        ProcessUsage::of(&self.child)
    }

    /// Sends SIGKILL to the server.
    pub(super) fn kill(&mut self) -> Result<()> {
        Ok(self.child.kill()?)
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a loopback address whose port is free for TCP and UDP, for servers that cannot pick their own.
pub(super) fn free_address() -> Result<SocketAddr> {
    // The kernel may offer a port again before the server that it was meant for has bound it.
    static ASSIGNED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut assigned = ASSIGNED.lock().expect("the mutex is not poisoned");
    for _ in 0..100 {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        if UdpSocket::bind(address).is_ok() && assigned.insert(address.port()) {
            return Ok(address);
        }
    }
    bail!("cannot find a free port")
}
