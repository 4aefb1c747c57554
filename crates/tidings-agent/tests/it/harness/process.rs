//! A guard for the child processes of tests.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    /// Holds the default data directories of one test's agents.
    static STATE_HOME: TempDir = TempDir::new().expect("a directory");
}

/// Returns a command that runs `program` without the `TIDINGS_` variables and the state directory of whoever runs
/// the tests.
pub(crate) fn isolated_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    STATE_HOME.with(|dir| command.env("XDG_STATE_HOME", dir.path()));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("TIDINGS_")) {
        command.env_remove(name);
    }
    command
}

/// Returns a stderr for a child that goes to the test's own output, which is shown only if the test fails.
pub(crate) fn captured_stderr() -> Stdio {
    let (reader, writer) = std::io::pipe().expect("a pipe can be created");
    thread::spawn(move || {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
    writer.into()
}

/// A child process, which is stopped and reaped on drop.
///
/// Declare it before any temporary directory that it uses, because a struct drops its fields in order.
pub(crate) struct Process {
    pub(crate) child: Child,
    stop_method: StopMethod,
    /// The mutex lets a test share the process between threads.
    stdout_lines: Option<Mutex<Receiver<String>>>,
}

enum StopMethod {
    Kill,
    KillGroup,
    Terminate,
}

impl Process {
    /// Spawns a process that is killed on drop.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::spawn_with(command, StopMethod::Kill)
    }

    /// Spawns a process in a new process group, all of which is killed on drop.
    pub(crate) fn spawn_group(command: &mut Command) -> Self {
        Self::spawn_with(command.process_group(0), StopMethod::KillGroup)
    }

    /// Spawns a process that gets SIGTERM on drop. That lets a server such as nginx stop its worker processes,
    /// which SIGKILL would leave running.
    pub(crate) fn spawn_server(command: &mut Command) -> Self {
        Self::spawn_with(command, StopMethod::Terminate)
    }

    /// Spawns a process that is killed on drop, and whose stdout is read with [`Self::next_line`].
    pub(crate) fn spawn_reading(command: &mut Command) -> Self {
        Self::spawn(command.stdout(Stdio::piped())).read_stdout()
    }

    fn spawn_with(command: &mut Command, stop_method: StopMethod) -> Self {
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
        Self { child, stop_method, stdout_lines: None }
    }

    /// Starts reading the piped stdout for [`Self::next_line`].
    pub(crate) fn read_stdout(mut self) -> Self {
        self.stdout_lines = Some(read_lines(self.child.stdout.take().expect("stdout is piped")).into());
        self
    }

    pub(crate) fn next_line_within(&self, timeout: Duration) -> Result<String, RecvTimeoutError> {
        self.stdout_lines.as_ref().expect("stdout is being read").lock().unwrap().recv_timeout(timeout)
    }

    /// Returns the next line of stdout, without trailing whitespace. Panics after [`OUTPUT_TIMEOUT`].
    #[track_caller]
    pub(crate) fn next_line(&self) -> String {
        self.next_line_within(OUTPUT_TIMEOUT).expect("the process prints a line").trim_end().to_owned()
    }

    /// Repeats [`Self::next_line`] endlessly.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        std::iter::repeat_with(|| self.next_line())
    }

    #[track_caller]
    pub(crate) fn next_json(&self) -> Value {
        let line = self.next_line();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}"))
    }

    /// Like [`Child::wait_with_output`], which cannot be called on a borrowed child.
    pub(crate) fn wait_with_output(mut self) -> Output {
        let stderr_pipe = self.child.stderr.take();
        let stderr = thread::spawn(|| read_to_end(stderr_pipe));
        let stdout = read_to_end(self.child.stdout.take());
        let status = self.child.wait().expect("it is a child");
        Output { status, stdout, stderr: stderr.join().expect("stderr is read") }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let pid = Pid::from_child(&self.child);
        // The process may have exited already.
        let _ = match self.stop_method {
            StopMethod::Kill => self.child.kill(),
            StopMethod::KillGroup => kill_process_group(pid, Signal::KILL).map_err(Into::into),
            StopMethod::Terminate => kill_process(pid, Signal::TERM).map_err(Into::into),
        };
        let _ = self.child.wait();
    }
}

/// Reads lines on another thread, so that the caller can wait with a deadline. The channel closes with the pipe.
pub(crate) fn read_lines(stdout: ChildStdout) -> Receiver<String> {
    let (sender, lines) = channel();
    thread::spawn(move || {
        BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    lines
}

fn read_to_end(pipe: Option<impl Read>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes).expect("the pipe is readable");
    }
    bytes
}
