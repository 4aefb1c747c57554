//! Simulates the three machines that the documentation uses: api-1, api-2 and api-3, at 10.0.0.7, 10.0.0.8
//! and 10.0.0.9.
//!
//! Each machine is a network namespace with its own hostname, home directory, `/run` and `/var/lib`. A shell
//! in it, `machine.sh`, runs the test's commands. The home directories have the same key file, `keys`.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::cluster::keyring::{generate_key, write_key_file};
use crate::cluster::multiple_hosts::NamespacedHosts;
use crate::harness::process::read_lines;

pub(crate) const MACHINE_NAMES: [&str; 3] = ["api-1", "api-2", "api-3"];

/// The limit only catches hangs. On a busy machine, a hundred commands or a simulation take over a minute.
const TIME_LIMIT: Duration = Duration::from_secs(5 * 60);

/// The machines' `/etc/hosts` file, which resolves the host names that the documentation uses.
const HOSTS_FILE: &str = "127.0.0.1 localhost
10.0.0.7 api-1 api-1.example node-1.example
10.0.0.8 api-2 api-2.example node-2.example
10.0.0.9 api-3 api-3.example node-3.example
";

/// The exit code and output of a command that ran in a machine's shell.
pub(crate) struct ShellOutput {
    pub(crate) exit_code: String,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// The pipes to one machine's shell.
struct MachineShell {
    stdin: ChildStdin,
    exit_codes: Receiver<String>,
    /// The number of commands sent so far, which is also the name of the latest output file.
    command_count: u32,
}

/// The three simulated machines of one test.
pub(crate) struct SimulatedMachines {
    // This field is dropped first, so that all processes are killed before their directory is deleted.
    _hosts: NamespacedHosts,
    shells: Vec<MachineShell>,
    dir: TempDir,
    deadline: Instant,
}

impl SimulatedMachines {
    /// Creates the machines. All commands of the test must finish within [`TIME_LIMIT`] from now.
    pub(crate) fn new(test_name: &str) -> Self {
        let deadline = Instant::now() + TIME_LIMIT;
        let mut hosts = NamespacedHosts::new(test_name);
        hosts.run_script(
            "
            ip netns add @switch && ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up
            n=6; for h in api-1 api-2 api-3; do n=$((n + 1)); ip netns add @$h && ip -n @$h link set lo up && ip link add eth0 netns @$h type veth peer name $h netns @switch && ip -n @switch link set $h master br0 up && ip -n @$h addr add 10.0.0.$n/24 dev eth0 && ip -n @$h link set eth0 up || exit 1; done
            ",
        );
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join("hosts"), HOSTS_FILE).expect("the file is written");
        fs::write(dir.path().join("machine.sh"), include_str!("machine.sh")).expect("the file is written");
        let binary = PathBuf::from(env!("CARGO_BIN_EXE_tidings"));
        let search_path =
            format!("{}:{}", binary.parent().expect("a folder").display(), std::env::var("PATH").unwrap());
        let key = generate_key();
        let shells = MACHINE_NAMES.map(|name| {
            let home = dir.path().join(name);
            let output_dir = dir.path().join(format!("{name}-output"));
            fs::create_dir(&home)
                .and_then(|()| fs::create_dir(&output_dir))
                .expect("the directories are created");
            write_key_file(&dir, &format!("{name}/keys"), &[&key]);
            let script = "hostname \"$0\" && mount --bind ../hosts /etc/hosts && mount -t tmpfs tmpfs /run &&
                mount -t tmpfs tmpfs /var/lib && mkdir /run/tidings && exec bash ../machine.sh";
            let mut command = hosts.command(name, "unshare");
            command.args(["--uts", "--mount", "bash", "-c", script, name]).current_dir(&home).env_clear();
            command
                .env("HOME", &home)
                .env("OUTPUT_DIR", &output_dir)
                .env("PATH", &search_path)
                .env("LANG", "C.UTF-8");
            let (stdin, stdout) = hosts.spawn_piped(command.stderr(Stdio::inherit()));
            MachineShell { stdin, exit_codes: read_lines(stdout), command_count: 0 }
        });
        Self { _hosts: hosts, shells: shells.into(), dir, deadline }
    }

    /// Runs a shell command on `machine`. With `max_lines`, returns after that many lines of output and
    /// leaves the command running.
    pub(crate) fn run(&mut self, machine: &str, command: &str, max_lines: Option<usize>) -> ShellOutput {
        let index = MACHINE_NAMES.iter().position(|name| *name == machine).expect("there is such a machine");
        let shell = &mut self.shells[index];
        shell.command_count += 1;
        let max_lines = max_lines.map(|max_lines| max_lines.to_string()).unwrap_or_default();
        write!(shell.stdin, "{max_lines}\0{command}\0").expect("the shell reads");
        let remaining_time = self.deadline.saturating_duration_since(Instant::now());
        let exit_code = shell.exit_codes.recv_timeout(remaining_time);
        let read_output = |suffix| {
            let name = format!("{machine}-output/{}{suffix}", shell.command_count);
            String::from_utf8_lossy(&fs::read(self.dir.path().join(name)).unwrap_or_default()).into_owned()
        };
        let stdout = read_output("");
        let stderr = read_output(".errors");
        let exit_code = exit_code.unwrap_or_else(|error| {
            let reason = match error {
                RecvTimeoutError::Timeout => "the test's time limit passed",
                RecvTimeoutError::Disconnected => "the shell exited",
            };
            panic!("{reason} while {machine} ran: {command}\n{stdout}{stderr}")
        });
        ShellOutput { exit_code, stdout, stderr }
    }

    /// Writes a file into the home directory of `machine`.
    pub(crate) fn write_file(&self, machine: &str, file_name: &str, text: &str) {
        fs::write(self.dir.path().join(machine).join(file_name), text).expect("the file is written");
    }
}
