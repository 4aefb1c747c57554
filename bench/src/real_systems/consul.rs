//! Runs a single Consul server.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::http_client::HttpConnection;
use super::poll_until;
use super::server_process::{ServerProcess, free_address};
use crate::process_usage::ProcessUsage;

/// A Consul server that is its own leader, and so answers queries without a network hop.
pub(crate) struct ConsulServer {
    server: ServerProcess,
    /// The address of the HTTP API.
    pub(crate) address: SocketAddr,
}

impl ConsulServer {
    /// Starts the server, and waits until it has elected itself.
    pub(crate) async fn start(program: &Path) -> Result<Self> {
        let address = free_address()?;
        let ports = format!(
            "ports {{ http = {}, server = {}, serf_lan = {}, serf_wan = -1, dns = -1, grpc = -1 }}",
            address.port(),
            free_address()?.port(),
            free_address()?.port(),
        );
        let mut command = Command::new(program);
        // `-dev` would slow Consul down, because it logs every request and indents every response.
        command.args(["agent", "-server", "-bootstrap", "-node=node-0", "-data-dir=data"]);
        command.args(["-bind=127.0.0.1", "-client=127.0.0.1", "-hcl", &ports]);
        command.args(["-hcl", "disable_update_check = true", "-hcl", "performance { raft_multiplier = 1 }"]);
        let mut server = ServerProcess::spawn(&mut command)?;
        server.wait_until_listening(address).await?;
        let mut connection = HttpConnection::connect(address).await?;
        poll_until("a leader", async || Ok(connection.get_json("/v1/status/leader").await? != "")).await?;
        Ok(Self { server, address })
    }

    /// Returns the server's resource usage.
    pub(crate) fn usage(&self) -> ProcessUsage {
        self.server.usage()
    }
}
