//! Collects the output of a check's command.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use tidings_api::text_format::redact_url_secrets;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::services::health_check::{MAX_OUTPUT_BYTES, truncate_to_bytes};

/// The maximum number of bytes of the first output line that are included in the error's detail.
const MAX_FIRST_LINE_BYTES: usize = 200;

/// Keeps the beginning and the end of a command's output. The rest is read too, because a full
/// pipe would block the command.
#[derive(Default)]
pub(super) struct OutputCapture {
    stdout: Option<ChildStdout>,
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl OutputCapture {
    pub(super) async fn read_until_exit(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        self.stdout = child.stdout.take();
        loop {
            tokio::select! {
                () = self.read_chunk(), if self.stdout.is_some() => {}
                status = child.wait() => return status,
            }
        }
    }

    /// Reads what is still in the pipe. Waits only briefly, because a background process can keep the pipe open.
    pub(super) async fn read_remaining(&mut self) {
        let read_all = async {
            while self.stdout.is_some() {
                self.read_chunk().await;
            }
        };
        let _ = timeout(Duration::from_millis(100), read_all).await;
    }

    async fn read_chunk(&mut self) {
        let Some(stdout) = &mut self.stdout else { return };
        let mut buffer = [0; 1_024];
        match stdout.read(&mut buffer).await {
            Ok(len) if len > 0 => {
                self.head.extend(&buffer[..len.min(MAX_OUTPUT_BYTES - self.head.len())]);
                self.tail.extend(&buffer[..len]);
                self.tail.drain(..self.tail.len().saturating_sub(2 * MAX_OUTPUT_BYTES));
            }
            _ => self.stdout = None,
        }
    }

    pub(super) fn first_line(&self) -> String {
        let text = redact_url_secrets(&String::from_utf8_lossy(&self.head));
        let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
        truncate_to_bytes(line, MAX_FIRST_LINE_BYTES).replace(char::is_control, "")
    }

    /// Returns the end of the output, in at most `max_bytes`. Secrets are removed first, because a URL that has
    /// been cut is no longer recognised.
    pub(super) fn end(&self, max_bytes: usize) -> String {
        let text = redact_url_secrets(&String::from_utf8_lossy(&self.tail));
        let mut starts = text.len().saturating_sub(max_bytes)..text.len();
        starts.find_map(|start| text.get(start..)).unwrap_or_default().to_owned()
    }
}
