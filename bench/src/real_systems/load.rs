//! Generates load: writes at a fixed rate, or requests as fast as a server answers them.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::store::{Requester, Writer};
use super::wait_for;

/// How long a writer that is behind its schedule may continue after the schedule's end.
const OVERTIME: Duration = Duration::from_secs(1);

/// A write that a server has accepted.
pub(crate) struct AcceptedWrite {
    /// The number of the key.
    pub(crate) number: u32,
    /// The time from which the write's latency counts.
    pub(crate) started_at: Instant,
}

/// When writes are due, whether or not earlier ones have been answered (an open loop).
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    /// The number of bursts per second.
    pub(crate) rate: u32,
    /// The number of writes in each burst, which are a millisecond apart.
    pub(crate) burst: u32,
}

impl Schedule {
    /// Returns a schedule of `rate` evenly spaced writes per second.
    pub(crate) const fn steady(rate: u32) -> Self {
        Self { rate, burst: 1 }
    }

    fn due_after(self, index: u32) -> Duration {
        Duration::from_secs(1) * (index / self.burst) / self.rate
            + Duration::from_millis(1) * (index % self.burst)
    }
}

/// Writes the keys `numbers` on `schedule`, through each of `writers` in rotation.
///
/// If a writer is still waiting for a response when its next write is due, that wait counts towards the next
/// write's latency. Otherwise a stalled server would hide most of the stall (coordinated omission).
pub(crate) async fn write_on_schedule(
    writers: Vec<Box<dyn Writer>>,
    numbers: Range<u32>,
    schedule: Schedule,
) -> Result<Vec<AcceptedWrite>> {
    let start = Instant::now();
    let first_number = numbers.start;
    let due_at = move |number: u32| start + schedule.due_after(number - first_number);
    let end = due_at(numbers.end);
    let writer_count = writers.len();
    let mut tasks = JoinSet::new();
    for (index, mut writer) in writers.into_iter().enumerate() {
        let own_numbers = numbers.clone().skip(index).step_by(writer_count);
        tasks.spawn(async move {
            let mut accepted = Vec::new();
            for number in own_numbers.take_while(|_| Instant::now() < end + OVERTIME) {
                let mut started_at = due_at(number);
                if Instant::now() < started_at {
                    sleep_until(started_at).await;
                    // The timer rounds up to a millisecond, which is not the server's latency.
                    started_at = Instant::now();
                }
                if writer.write(number).await? {
                    accepted.push(AcceptedWrite { number, started_at });
                }
            }
            Ok(accepted)
        });
    }
    Ok(join_after(end, tasks).await?.into_iter().flatten().collect())
}

/// Keeps one request of each client in flight for `duration`, and returns how many were accepted.
pub(crate) async fn saturate(clients: Vec<Box<dyn Requester>>, duration: Duration) -> Result<u64> {
    let end = Instant::now() + duration;
    let mut tasks = JoinSet::new();
    for mut client in clients {
        tasks.spawn(async move {
            let mut accepted = 0;
            while Instant::now() < end {
                accepted += u64::from(client.send_request().await?);
            }
            Ok(accepted)
        });
    }
    Ok(join_after(end, tasks).await?.into_iter().sum())
}

async fn join_after<T: 'static>(end: Instant, tasks: JoinSet<Result<T>>) -> Result<Vec<T>> {
    sleep_until(end).await;
    wait_for("the last responses", async { tasks.join_all().await.into_iter().collect() }).await
}
