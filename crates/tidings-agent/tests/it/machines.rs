//! The machines of the documentation: api-1, api-2 and api-3 at 10.0.0.7, 10.0.0.8 and 10.0.0.9. Each is a network namespace
//! with a name, a home, `/run` and `/var/lib` of its own, and a shell that takes commands.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::hosts::Hosts;

pub(crate) const MACHINES: [&str; 3] = ["api-1", "api-2", "api-3"];

/// What the names in the documentation lead to.
const NAMES: &str = "127.0.0.1 localhost
10.0.0.7 api-1 api-1.example node-1.example
10.0.0.8 api-2 api-2.example node-2.example
10.0.0.9 api-3 api-3.example node-3.example
";

/// What a command did.
pub(crate) struct Said {
    pub(crate) code: String,
    pub(crate) out: String,
    pub(crate) errors: String,
}

/// A shell on a machine.
struct Shell {
    stdin: ChildStdin,
    codes: Receiver<String>,
    /// How many commands it was given.
    number: u32,
}

pub(crate) struct Machines {
    // Dropped first: it ends all that runs there.
    _hosts: Hosts,
    shells: Vec<Shell>,
    dir: TempDir,
    deadline: Instant,
}

impl Machines {
    /// Machines for the test of this name, for as long as `time`.
    pub(crate) fn new(test: &str, time: Duration) -> Self {
        let deadline = Instant::now() + time;
        let mut hosts = Hosts::new(test);
        hosts.set_up(
            "
            ip netns add @switch && ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up
            n=6; for h in api-1 api-2 api-3; do n=$((n + 1)); ip netns add @$h && ip -n @$h link set lo up && ip link add eth0 netns @$h type veth peer name $h netns @switch && ip -n @switch link set $h master br0 up && ip -n @$h addr add 10.0.0.$n/24 dev eth0 && ip -n @$h link set eth0 up || exit 1; done
            ",
        );
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join("hosts"), NAMES).expect("the directory takes a file");
        fs::write(dir.path().join("machine.sh"), include_str!("machine.sh")).expect("it takes another one");
        let bin = PathBuf::from(env!("CARGO_BIN_EXE_tidings"));
        let path =
            format!("{}:{}", bin.parent().expect("a folder").display(), std::env::var("PATH").unwrap());
        let shells = MACHINES.map(|name| {
            let home = dir.path().join(name);
            let said = dir.path().join(format!("{name}-said"));
            fs::create_dir(&home).and_then(|()| fs::create_dir(&said)).expect("the directory takes folders");
            let script = "hostname \"$0\" && mount --bind ../hosts /etc/hosts && mount -t tmpfs tmpfs /run &&
                mount -t tmpfs tmpfs /var/lib && mkdir /run/tidings && exec bash ../machine.sh";
            let mut command = hosts.command(name, "unshare");
            command.args(["--uts", "--mount", "bash", "-c", script, name]).current_dir(&home).env_clear();
            command.env("HOME", &home).env("SAID", &said).env("PATH", &path).env("LANG", "C.UTF-8");
            let (stdin, stdout) = hosts.talk(command.stderr(Stdio::inherit()));
            let (say, codes) = channel();
            // It ends with the shell.
            std::thread::spawn(move || {
                BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|code| say.send(code))
            });
            Shell { stdin, codes, number: 0 }
        });
        Self { _hosts: hosts, shells: shells.into(), dir, deadline }
    }

    /// Types a command at a machine. One that runs on is left alone after so many lines.
    pub(crate) fn run(&mut self, machine: &str, command: &str, lines: Option<usize>) -> Said {
        let place = MACHINES.iter().position(|name| *name == machine).expect("there is such a machine");
        let shell = &mut self.shells[place];
        shell.number += 1;
        let lines = lines.map(|lines| lines.to_string()).unwrap_or_default();
        write!(shell.stdin, "{lines}\0{command}\0").expect("the shell reads");
        let left = self.deadline.saturating_duration_since(Instant::now());
        let code = shell.codes.recv_timeout(left);
        let file = |end| {
            let name = format!("{machine}-said/{}{end}", shell.number);
            String::from_utf8_lossy(&fs::read(self.dir.path().join(name)).unwrap_or_default()).into_owned()
        };
        let out = file("");
        let errors = file(".errors");
        let Ok(code) = code else {
            panic!("{machine} does not end this before the page has had its time: {command}\n{out}{errors}");
        };
        Said { code, out, errors }
    }

    /// Gives a machine a file in the home folder.
    pub(crate) fn write(&self, machine: &str, name: &str, text: &str) {
        fs::write(self.dir.path().join(machine).join(name), text).expect("the directory takes a file");
    }
}
