//! Runs serf agents with the default LAN profile, and reads their membership events from their logs.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::poll_until;
use super::server_process::{ServerProcess, free_address};

/// The agents of one serf cluster.
pub(crate) struct SerfCluster(Vec<ServerProcess>);

impl SerfCluster {
    /// Starts `count` agents, and waits until they all know each other.
    pub(crate) async fn start(program: &Path, count: usize) -> Result<Self> {
        let mut agents = Vec::new();
        // Each agent joins all earlier ones, because serf takes 30 seconds to repair a missed announcement.
        let mut join_flags = Vec::new();
        for index in 0..count {
            let gossip = free_address()?;
            let rpc = free_address()?;
            let mut command = Command::new(program);
            command.args(["agent", &format!("-node=node-{index}")]);
            command.args([format!("-bind={gossip}"), format!("-rpc-addr={rpc}")]).args(&join_flags);
            let mut agent = ServerProcess::spawn(&mut command)?;
            agent.wait_until_listening(rpc).await?;
            agents.push(agent);
            join_flags.push(format!("-join={gossip}"));
        }
        for agent in &agents {
            poll_until("all members", async || Ok(agent.log()?.matches("EventMemberJoin").count() >= count))
                .await?;
        }
        Ok(Self(agents))
    }

    /// Kills the last agent, and returns the time until all others have marked it as failed.
    pub(crate) async fn time_crash_detection(&mut self) -> Result<Duration> {
        let (victim, survivors) = self.0.split_last_mut().context("the cluster is empty")?;
        let verdict = format!("EventMemberFailed: node-{} ", survivors.len());
        let killed_at = Instant::now();
        victim.kill()?;
        for agent in survivors {
            poll_until("the crash to be detected", async || Ok(agent.log()?.contains(&verdict))).await?;
        }
        Ok(killed_at.elapsed())
    }
}
