//! Lines on their way to stderr. A thread of its own writes them, so that nobody else waits for whoever reads
//! them.

use std::io::Write;
use std::mem::take;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How many bytes can wait. A line that finds no room is lost.
const MAX_QUEUED_BYTES: usize = 512 << 10;
/// How long the end of the process waits for a reader who takes nothing, and for one who goes on taking
/// lines.
const FLUSH_STALL_TIMEOUT: Duration = Duration::from_millis(100);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Lines that wait for their writer.
pub(super) struct LogQueue {
    state: Mutex<LogQueueState>,
    state_changed: Condvar,
}

struct LogQueueState {
    queued_bytes: Vec<u8>,
    /// Whether the writer has taken lines that are not written yet.
    is_writing: bool,
    /// How many lines were written, and how many were lost.
    written_lines: u64,
    dropped_lines: u64,
    /// How many of the lost ones the log has not told yet.
    unreported_drops: u64,
}

impl LogQueue {
    /// None yet.
    pub(super) const fn new() -> Self {
        let waiting = LogQueueState {
            queued_bytes: Vec::new(),
            is_writing: false,
            written_lines: 0,
            dropped_lines: 0,
            unreported_drops: 0,
        };
        Self { state: Mutex::new(waiting), state_changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, LogQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds what was logged at a time. If there is no room for it, it is lost.
    pub(super) fn push(&self, text: &[u8]) {
        let mut waiting = self.lock();
        if waiting.queued_bytes.len() + text.len() > MAX_QUEUED_BYTES {
            waiting.dropped_lines += 1;
            waiting.unreported_drops += 1;
        } else {
            waiting.queued_bytes.extend_from_slice(text);
            self.state_changed.notify_all();
        }
    }

    /// How many lines were lost.
    pub(super) fn dropped_lines(&self) -> u64 {
        self.lock().dropped_lines
    }

    /// Writes all lines to `out`, for ever. `tell` logs how many were lost.
    pub(super) fn run_writer(&self, mut out: impl Write, tell: impl Fn(u64)) {
        loop {
            self.write_next_batch(&mut out, &tell);
        }
    }

    /// Waits for lines, and writes them.
    fn write_next_batch(&self, out: &mut impl Write, tell: impl Fn(u64)) {
        let mut waiting = self
            .state_changed
            .wait_while(self.lock(), |waiting| waiting.queued_bytes.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        waiting.is_writing = true;
        let text = take(&mut waiting.queued_bytes);
        let untold = take(&mut waiting.unreported_drops);
        drop(waiting);
        if untold > 0 {
            // There is room again. This line comes behind those that were there before the loss.
            tell(untold);
        }
        // Each line is written at once, so that it stays whole where another process writes to the same
        // place.
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let is_written = out.write_all(line).is_ok();
            let mut waiting = self.lock();
            waiting.written_lines += u64::from(is_written);
            // A reader who is gone needs no line about it.
            waiting.dropped_lines += u64::from(!is_written);
        }
        self.lock().is_writing = false;
        self.state_changed.notify_all();
    }

    /// Waits until all lines are written. Returns whether they are: nobody may read them.
    ///
    /// `has_room` says whether their destination takes more. If it does, the reader is not at fault: the writer is late.
    pub(super) fn flush(&self, has_room: impl Fn() -> bool) -> bool {
        let until = Instant::now() + FLUSH_TIMEOUT;
        let mut waiting = self.lock();
        let is_busy = |waiting: &mut LogQueueState| waiting.is_writing || !waiting.queued_bytes.is_empty();
        while is_busy(&mut waiting) {
            let before = waiting.written_lines;
            let waited = self.state_changed.wait_timeout_while(waiting, FLUSH_STALL_TIMEOUT, is_busy);
            waiting = waited.unwrap_or_else(PoisonError::into_inner).0;
            let is_stuck = waiting.written_lines == before && !has_room();
            if is_busy(&mut waiting) && (is_stuck || Instant::now() >= until) {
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

    /// Takes a line when somebody reads it, as a full pipe does.
    struct Pipe(SyncSender<String>);

    impl Write for Pipe {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let text = String::from_utf8_lossy(line).into_owned();
            self.0.send(text).map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Lines with their writer, and what is read of them.
    fn piped() -> (Arc<LogQueue>, Receiver<String>) {
        let lines = Arc::new(LogQueue::new());
        let (sender, reader) = sync_channel(0);
        let writer = Arc::clone(&lines);
        thread::spawn(move || {
            writer.run_writer(Pipe(sender), |lost| writer.push(format!("{lost} lost\n").as_bytes()));
        });
        (lines, reader)
    }

    #[test]
    fn nobody_waits_for_a_reader_who_stands_still_and_the_loss_is_told_in_its_place() {
        let (lines, reader) = piped();
        let long = [&[b'x'; 1_023][..], b"\n"].concat();
        let mut added = 0;
        while lines.dropped_lines() < 7 {
            lines.push(&long);
            added += 1;
        }
        assert!(!lines.flush(|| false), "the end does not wait, either");
        let read = reader.iter().position(|line| line == "7 lost\n");
        assert_eq!(read, Some(added - 7), "all others come before");
        lines.push(b"last\n");
        assert_eq!(reader.recv().as_deref(), Ok("last\n"));
        assert!(lines.flush(|| true));
        assert_eq!(lines.dropped_lines(), 7);
    }

    #[test]
    fn the_end_waits_for_a_writer_that_is_late() {
        let lines = LogQueue::new();
        lines.push(b"last\n");
        let (wake, woken) = sync_channel(1);
        thread::scope(|scope| {
            let lines = &lines;
            scope.spawn(move || woken.recv().map(|()| lines.write_next_batch(&mut io::sink(), drop)));
            // The writer gets its turn only after the end has waited for it in vain.
            let has_room = move || {
                let _ = wake.try_send(());
                true
            };
            assert!(lines.flush(has_room));
        });
    }

    #[test]
    fn a_reader_who_is_gone_keeps_nobody() {
        let (lines, reader) = piped();
        drop(reader);
        lines.push(b"a\nb\n");
        assert!(lines.flush(|| true));
        assert_eq!(lines.dropped_lines(), 2);
    }
}
