//! Saves when a lone node last used each rate limit, so that its next run gets only what has been earned since.
//!
//! A record is written ahead, and covers the requests of the next second, so a process that is killed needs no last
//! write. The file is not synced, because losing it costs only one burst.
//!
//! Its first line has the time of the write. Each further line has two times of a [`LastUse`] and the limit's name,
//! up to an empty line. Times are Unix milliseconds.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::disk::{FileSystem as _, OsDirectory};
use crate::error::Error;
use crate::node::Node;
use crate::runtime::NodeRuntime;
use crate::runtime::clock::Clock;

const FILE: &str = "rate-limits";
/// For how long a record covers further requests.
pub(super) const COVERED_TIME: Duration = Duration::from_secs(1);
/// How long a caller waits for the disk.
const DISK_TIMEOUT: Duration = Duration::from_millis(250);
/// The number of limits that are recorded at a time. Each write has all of them.
const MAX_RECORDS: usize = 1_024;

#[derive(Debug)]
pub(super) struct LastUseFile {
    records: Mutex<Records>,
    /// The number of changes to the records.
    changes: watch::Sender<u64>,
    /// The number of changes that have been written, or have failed to be.
    written: watch::Sender<u64>,
    runtime: NodeRuntime,
}

#[derive(Debug)]
struct Records {
    clock: Clock,
    by_name: BTreeMap<String, LastUse>,
}

#[derive(Debug, Clone, Copy)]
struct LastUse {
    /// When the request was made, or else when its debt is repaid.
    repaid_at: u64,
    /// When the limit has saved up its whole burst again, so that the record is needless.
    expires_at: u64,
}

impl LastUseFile {
    pub(super) async fn load(node: &Node, data_dir: &Path) -> Result<Self, Error> {
        let dir = OsDirectory(data_dir.to_owned());
        let read = node.runtime().run(async { spawn_blocking(move || dir.read(FILE)).await }).await?;
        let bytes = read.map_err(|_| Error::Stopped)?.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read when the rate limits were last used, so each gets its whole burst");
            None
        });
        let mut clock = node.new_clock();
        let text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
        let by_name = decode(&text, clock.now().wall.0).unwrap_or_default();
        Ok(Self {
            records: Mutex::new(Records { clock, by_name }),
            changes: watch::Sender::new(0),
            written: watch::Sender::new(0),
            runtime: node.runtime().clone(),
        })
    }

    /// Returns for how long the limit `name` has certainly been unused, which is negative while it is in debt.
    pub(super) fn idle_seconds(&self, name: &str) -> Option<f64> {
        let mut records = self.lock();
        let now = records.clock.now().wall.0;
        let repaid_at = records.by_name.get(name)?.repaid_at;
        let distance = Duration::from_millis(now.abs_diff(repaid_at));
        Some(if now < repaid_at {
            -distance.as_secs_f64()
        } else {
            distance.saturating_sub(COVERED_TIME).as_secs_f64()
        })
    }

    /// Records a request whose debt takes `repayment_time`, and whose limit then takes `refill_time` to be full again.
    pub(super) fn record(&self, name: &str, repayment_time: Duration, refill_time: Duration) {
        let add = |time: u64, duration: Duration| {
            time.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
        };
        let mut records = self.lock();
        let repaid_at = add(records.clock.now().wall.0, repayment_time);
        let expires_at = add(add(repaid_at, COVERED_TIME), refill_time);
        records.by_name.insert(name.to_owned(), LastUse { repaid_at, expires_at });
        self.changes.send_modify(|count| *count += 1);
    }

    /// Waits briefly until all records are written.
    pub(super) async fn flush(&self) {
        let changes = *self.changes.borrow();
        if *self.written.borrow() < changes {
            let mut written = self.written.subscribe();
            let wait = async move {
                timeout(DISK_TIMEOUT, written.wait_for(|count| *count >= changes)).await.is_ok()
            };
            // A slow disk must not keep requests waiting.
            let _ = self.runtime.run(wait).await;
        }
    }

    /// Writes the file after each change.
    pub(super) async fn write_changes(self: Arc<Self>, dir: OsDirectory) {
        let dir = Arc::new(dir);
        let mut changes = self.changes.subscribe();
        let mut has_warned = false;
        loop {
            let written = *self.written.borrow();
            let Ok(count) = changes.wait_for(|count| *count > written).await.map(|count| *count) else {
                return;
            };
            let text = self.lock().prune_and_encode();
            let dir = Arc::clone(&dir);
            if let Ok(Err(error)) = spawn_blocking(move || dir.write_unsynced(FILE, text.as_bytes())).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%error, "cannot save when a rate limit was last used, so a restart gets a new burst");
            }
            self.written.send_replace(count);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Records {
    fn prune_and_encode(&mut self) -> String {
        let now = self.clock.now().wall.0;
        self.by_name.retain(|_, last_use| last_use.expires_at > now);
        while self.by_name.len() > MAX_RECORDS {
            self.by_name.pop_last();
        }
        let mut text = format!("{now}\n");
        for (name, LastUse { repaid_at, expires_at }) in &self.by_name {
            let _ = writeln!(text, "{repaid_at} {expires_at} {name}");
        }
        text + "\n"
    }
}

/// Returns `None` if the file is damaged, or if the clock has been set back, which would block the limits for as long.
fn decode(text: &str, now: u64) -> Option<BTreeMap<String, LastUse>> {
    let mut lines = text.lines().take_while(|line| !line.is_empty());
    let written_at: u64 = lines.next()?.parse().ok()?;
    if Duration::from_millis(written_at.saturating_sub(now)) > COVERED_TIME {
        return None;
    }
    let decode_line = |line: &str| {
        let mut fields = line.splitn(3, ' ');
        let last_use =
            LastUse { repaid_at: fields.next()?.parse().ok()?, expires_at: fields.next()?.parse().ok()? };
        Some((fields.next()?.to_owned(), last_use))
    };
    lines.map(decode_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_the_tail_of_a_longer_file_and_a_file_from_the_future() {
        let text = "9000\n8000 20000 my api\n\n000 old\n\n";
        assert_eq!(decode(text, 9_000).unwrap().keys().collect::<Vec<_>>(), ["my api"]);
        assert!(decode(text, 7_000).is_none() && decode("9000\ngarbage", 9_000).is_none());
    }
}
