//! A bounded queue between the threads that log and the thread that writes to stderr.
//!
//! Only the writer thread ever blocks on stderr. When the queue is full, new lines are dropped, and their
//! number is logged later.

use std::io::Write;
use std::mem::take;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The capacity of the queue in bytes. A line that does not fit is dropped.
const MAX_QUEUED_BYTES: usize = 512 << 10;
/// How long a flush waits without progress before it concludes that the process that reads stderr has
/// stalled.
const FLUSH_STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a flush may take in total, even if the process that reads stderr keeps making progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A bounded queue of log lines that are waiting for the writer thread.
pub(super) struct LogQueue {
    state: Mutex<LogQueueState>,
    state_changed: Condvar,
}

struct LogQueueState {
    queued_bytes: Vec<u8>,
    /// Whether the writer thread has removed lines from the queue that it has not finished writing.
    is_writing: bool,
    /// The total number of lines written successfully.
    written_lines: u64,
    /// The total number of lines lost because the queue was full or the write failed.
    dropped_lines: u64,
    /// The number of lines that were dropped because the queue was full, and whose loss has not been reported
    /// in the log yet.
    unreported_drops: u64,
}

impl LogQueue {
    /// Creates an empty queue.
    pub(super) const fn new() -> Self {
        let state = LogQueueState {
            queued_bytes: Vec::new(),
            is_writing: false,
            written_lines: 0,
            dropped_lines: 0,
            unreported_drops: 0,
        };
        Self { state: Mutex::new(state), state_changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, LogQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends the text of one log event, or drops it if the queue is full. Never waits for the thread that
    /// writes to stderr.
    pub(super) fn push(&self, text: &[u8]) {
        let mut state = self.lock();
        if state.queued_bytes.len() + text.len() > MAX_QUEUED_BYTES {
            state.dropped_lines += 1;
            state.unreported_drops += 1;
        } else {
            state.queued_bytes.extend_from_slice(text);
            self.state_changed.notify_all();
        }
    }

    /// Returns the total number of lines that were lost.
    pub(super) fn dropped_lines(&self) -> u64 {
        self.lock().dropped_lines
    }

    /// Writes queued lines to `output` forever. After lines were dropped, calls `report_drops` with their
    /// number.
    pub(super) fn run_writer(&self, mut output: impl Write, report_drops: impl Fn(u64)) {
        loop {
            self.write_next_batch(&mut output, &report_drops);
        }
    }

    /// Waits until the queue is not empty, and then writes all of its lines.
    fn write_next_batch(&self, output: &mut impl Write, report_drops: impl Fn(u64)) {
        let mut state = self
            .state_changed
            .wait_while(self.lock(), |state| state.queued_bytes.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        let batch = take(&mut state.queued_bytes);
        let unreported_drops = take(&mut state.unreported_drops);
        drop(state);
        if unreported_drops > 0 {
            // The queue has space again. The report appears after the lines that were queued before the loss.
            report_drops(unreported_drops);
        }
        // Write each line with a single call, so that it is not split by other processes that write to the
        // same pipe.
        for line in batch.split_inclusive(|byte| *byte == b'\n') {
            let is_written = output.write_all(line).is_ok();
            let mut state = self.lock();
            state.written_lines += u64::from(is_written);
            // A failed write is counted but not reported in the log, because nobody would receive the report.
            state.dropped_lines += u64::from(!is_written);
        }
        self.lock().is_writing = false;
        self.state_changed.notify_all();
    }

    /// Waits until all lines are written, and returns `true`. Returns `false` if the process that reads
    /// stderr stalls or [`FLUSH_TIMEOUT`] passes.
    ///
    /// While `is_output_writable` returns `true`, a lack of progress does not count as a stall, because the
    /// writer thread is merely late.
    pub(super) fn flush(&self, is_output_writable: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut state = self.lock();
        let is_busy = |state: &mut LogQueueState| state.is_writing || !state.queued_bytes.is_empty();
        while is_busy(&mut state) {
            let written_before = state.written_lines;
            let wait_result = self.state_changed.wait_timeout_while(state, FLUSH_STALL_TIMEOUT, is_busy);
            state = wait_result.unwrap_or_else(PoisonError::into_inner).0;
            let is_stalled = state.written_lines == written_before && !is_output_writable();
            if is_busy(&mut state) && (is_stalled || Instant::now() >= deadline) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
    use std::thread;

    use super::*;

    /// A writer that blocks until each line is received, as a full pipe does.
    struct BlockingPipe(SyncSender<String>);

    impl Write for BlockingPipe {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let text = String::from_utf8_lossy(line).into_owned();
            self.0.send(text).map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Creates a queue and starts its writer thread. Returns the queue and the receiver of the written lines.
    fn spawn_queue_with_writer() -> (Arc<LogQueue>, Receiver<String>) {
        let queue = Arc::new(LogQueue::new());
        let (sender, reader) = sync_channel(0);
        let writer_queue = Arc::clone(&queue);
        thread::spawn(move || {
            writer_queue.run_writer(BlockingPipe(sender), |dropped_lines| {
                writer_queue.push(format!("{dropped_lines} lost\n").as_bytes());
            });
        });
        (queue, reader)
    }

    #[test]
    fn stalled_output_drops_lines_and_reports_the_loss() {
        let (queue, reader) = spawn_queue_with_writer();
        let long_line = [&[b'x'; 1_023][..], b"\n"].concat();
        let mut pushed_lines = 0;
        while queue.dropped_lines() < 7 {
            queue.push(&long_line);
            pushed_lines += 1;
        }
        assert!(!queue.flush(|| false), "flush gives up on a stalled reader");
        let report_position = reader.iter().position(|line| line == "7 lost\n");
        assert_eq!(
            report_position,
            Some(pushed_lines - 7),
            "the report follows all lines that were not dropped"
        );
        queue.push(b"last\n");
        assert_eq!(reader.recv().as_deref(), Ok("last\n"));
        assert!(queue.flush(|| true));
        assert_eq!(queue.dropped_lines(), 7);
    }

    #[test]
    fn flush_waits_for_a_delayed_writer_thread() {
        let queue = LogQueue::new();
        queue.push(b"last\n");
        let (wake_sender, wake_receiver) = sync_channel(1);
        thread::scope(|scope| {
            let queue = &queue;
            scope.spawn(move || wake_receiver.recv().map(|()| queue.write_next_batch(&mut io::sink(), drop)));
            // Let the writer run only after the flush has already waited once without progress.
            let is_output_writable = move || {
                let _ = wake_sender.try_send(());
                true
            };
            assert!(queue.flush(is_output_writable));
        });
    }

    #[test]
    fn closed_pipe_drops_lines_without_blocking_flush() {
        let (queue, reader) = spawn_queue_with_writer();
        drop(reader);
        queue.push(b"a\nb\n");
        assert!(queue.flush(|| true));
        assert_eq!(queue.dropped_lines(), 2);
    }
}
