//! Hosts with IPv4 and IPv6, with one of them, and behind routers that publish a port or lose what they should not. Each is a
//! network namespace, for which it takes root, `ip` and `nft`: `cargo test -p tidings-agent --test it -- --ignored hosts`.

use std::io::Read as _;
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

mod first_cluster;
mod sysctls;

/// Namespaces of a test, gone when it is dropped, with all that runs in them.
pub(crate) struct Hosts {
    of: String,
    agents: Vec<Child>,
}

impl Hosts {
    /// Those of the test of this name.
    pub(crate) fn new(test: &str) -> Self {
        Self { of: format!("{}-{test}", std::process::id()), agents: Vec::new() }
    }

    fn name(&self, host: &str) -> String {
        format!("tidings-{}-{host}", self.of)
    }

    /// Runs the lines of a script: `@host` stands for its namespace.
    pub(crate) fn set_up(&self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let line = line.replace('@', &format!("tidings-{}-", self.of));
            let done = Command::new("sh").args(["-c", &line]).output().expect("a shell runs");
            assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
        }
    }

    /// A program at a host.
    pub(crate) fn command(&self, host: &str, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host), program]);
        command
    }

    fn tidings(&self, host: &str) -> Command {
        let mut command = self.command(host, env!("CARGO_BIN_EXE_tidings"));
        command.env("TIDINGS_LOG", "warn");
        command
    }

    /// Starts a command, to write to it and to read from it.
    pub(crate) fn talk(&mut self, command: &mut Command) -> (ChildStdin, ChildStdout) {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the command starts");
        let ends = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        self.agents.push(child);
        ends
    }

    fn start(&mut self, host: &str, args: &[&str]) {
        let mut command = self.tidings(host);
        command.args(["agent", "--name", host]).args(args).stdout(Stdio::null()).stderr(Stdio::null());
        self.agents.push(command.spawn().expect("the agent starts"));
    }

    fn run(&self, host: &str, args: &[&str]) -> Output {
        self.tidings(host).args(args).output().expect("the command runs")
    }

    /// Whether an agent of `host` gets an answer of the one that serves HTTP at `address`, within half a second.
    fn answers(&self, host: &str, address: &str) -> bool {
        let mut request = self.command(host, "timeout");
        request.args(["0.5", env!("CARGO_BIN_EXE_tidings"), "status", "--api", address]);
        request.output().expect("the command runs").status.success()
    }

    /// Waits until `text` is in what a command prints.
    fn until(&self, host: &str, args: &[&str], text: &str) {
        let begun = Instant::now();
        loop {
            let out = String::from_utf8_lossy(&self.run(host, args).stdout).into_owned();
            if out.contains(text) {
                return;
            }
            assert!(
                begun.elapsed() < Duration::from_secs(60),
                "{host}: {args:?} never says {text:?}, but {out}"
            );
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            // It may have ended.
            let _ = agent.kill();
            let _ = agent.wait();
        }
        // What `ip netns exec` started may have started others.
        let script = "for name in $(ip netns list | grep -o \"^$0[^ ]*\"); do ip netns pids $name | xargs -r kill -9; ip netns del $name; done";
        let _ = Command::new("sh").args(["-c", script, &self.name("")]).output();
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn hosts_of_both_families_and_one_behind_a_router_are_one_cluster() {
    let mut hosts = Hosts::new("all");
    hosts.set_up(
        "
        for h in a b c d router switch; do ip netns add @$h && ip -n @$h link set lo up || exit 1; done
        ip -n @switch link add br0 type bridge && ip -n @switch link set br0 up
        for h in a b d router; do ip link add eth0 netns @$h type veth peer name port-$h netns @switch && ip -n @switch link set port-$h master br0 up && ip -n @$h link set eth0 up || exit 1; done
        ip -n @a addr add 10.9.0.1/24 dev eth0 && ip -n @a addr add fd09::1/64 dev eth0 nodad
        ip -n @b addr add fd09::2/64 dev eth0 nodad
        ip -n @router addr add 10.9.0.4/24 dev eth0 && ip -n @router addr add 10.9.0.5/24 dev eth0
        ip -n @d addr add 10.9.0.6/24 dev eth0
        ip link add eth1 netns @router type veth peer name eth0 netns @c
        ip -n @router addr add 192.168.50.1/24 dev eth1 && ip -n @router link set eth1 up
        ip -n @c addr add 192.168.50.2/24 dev eth0 && ip -n @c link set eth0 up && ip -n @c route add default via 192.168.50.1
        ip netns exec @router sysctl -qw net.ipv4.ip_forward=1
        ip netns exec @router nft 'table ip nat { chain in { type nat hook prerouting priority -100; ip daddr 10.9.0.5 dnat to numgen inc mod 2 map { 0 : 10.9.0.6, 1 : 10.9.0.1 }; iifname eth0 udp dport 8434 dnat to 192.168.50.2; iifname eth0 tcp dport 8434 dnat to 192.168.50.2; }; chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'
        ",
    );
    hosts.start("a", &["--listen", "[::]", "--advertise", "10.9.0.1"]);
    hosts.start("b", &["--seed", "[fd09::1]"]);
    hosts.start("c", &["--seed", "10.9.0.1", "--advertise", "10.9.0.4"]);
    let all = ["a", "b", "c"];
    for host in all {
        hosts.until(host, &["members"], "3 live · 0 unreachable");
        assert!(hosts.run(host, &["set", "from", host]).status.success());
    }
    for (host, other) in all.into_iter().flat_map(|host| all.map(|other| (host, other))) {
        hosts.until(host, &["get", other, "from"], other);
    }
    for host in all {
        hosts.until(host, &["status"], "all is well");
    }
    // The address of a balancer leads the first port that asks back to where it came from.
    hosts.start("d", &["--seed", "10.9.0.5"]);
    hosts.until("d", &["members"], "4 live · 0 unreachable");
    hosts.until("d", &["status"], "all is well");
    assert!(hosts.run("d", &["leave"]).status.success());
    assert!(hosts.run("c", &["leave"]).status.success());
    for host in ["a", "b"] {
        hosts.until(host, &["members"], "2 live · 0 unreachable · 2 departed");
    }
}

/// What the doctor of ann says of bob, who is behind a router that `weather` befalls.
#[test]
#[ignore = "needs root, ip and nft"]
fn a_doctor_tells_hosts_what_the_network_between_them_loses() {
    let mut hosts = Hosts::new("way");
    hosts.set_up(
        "
        for h in a b c router; do ip netns add @$h && ip -n @$h link set lo up && ip netns exec @$h sysctl -qw net.ipv6.conf.default.accept_dad=0 || exit 1; done
        for h in a b c; do ip link add eth0 netns @$h type veth peer name to-$h netns @router && ip -n @$h link set eth0 up && ip -n @router link set to-$h up || exit 1; done
        n=0; for h in a b c; do n=$((n + 1)); ip -n @$h addr add 10.9.$n.1/24 dev eth0 && ip -n @router addr add 10.9.$n.254/24 dev to-$h && ip -n @$h route add default via 10.9.$n.254 || exit 1; done
        n=0; for h in a b; do n=$((n + 1)); ip -n @$h addr add fd09:$n::1/64 dev eth0 nodad && ip -n @router addr add fd09:$n::fe/64 dev to-$h nodad && ip -n @$h route add default via fd09:$n::fe || exit 1; done
        ip netns exec @router sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        ip netns exec @router nft 'table ip nat { chain out { type nat hook postrouting priority 100; ip saddr 10.9.3.0/24 oifname != to-c masquerade; }; }'
        ",
    );
    hosts.start("b", &["--listen", "[::]", "--advertise", "10.9.2.1"]);
    hosts.until("b", &["status"], "all is well");
    let doctor = |host: &str, seed: &str| {
        let done = hosts.run(host, &["doctor", "--name", "ann", "--seed", seed]);
        (done.status.code(), String::from_utf8_lossy(&done.stdout).into_owned())
    };
    let [v4, v6] = ["10.9.2.1:8434", "[fd09:2::1]:8434"];
    for seed in [v4, v6] {
        let (code, said) = doctor("a", seed);
        assert!(code == Some(0) && said.contains(&format!("{seed} answers by UDP and TCP; ")), "{said}");
    }
    for (weather, fact) in [
        ("meta l4proto udp drop", "TCP gets through to SEED, and UDP does not: "),
        ("meta l4proto tcp drop", "UDP gets through to SEED, and TCP does not: "),
        ("meta l4proto { tcp, udp } drop", "nothing comes back from SEED, by UDP or by TCP: "),
        (
            "meta l4proto udp meta length > 1050 drop",
            "datagrams of more than 1000 bytes do not get to SEED and back, ",
        ),
    ] {
        let rule =
            format!("table inet way {{ chain f {{ type filter hook forward priority 0; {weather}; }}; }}");
        hosts.set_up(&format!("ip netns exec @router nft '{rule}'"));
        for seed in [v4, v6] {
            let (code, said) = doctor("a", seed);
            let fact = format!("  ! {}", fact.replace("SEED", seed));
            assert!(code == Some(1) && said.contains(&fact), "{weather}: {said}");
        }
        hosts.set_up("ip netns exec @router nft 'delete table inet way'");
    }
    // Datagrams with "don't fragment" are lost where the router may not say why.
    hosts.set_up(
        "
        ip -n @router link set to-b mtu 1000 && ip -n @b link set eth0 mtu 1000
        ip netns exec @router nft 'table ip way { chain o { type filter hook output priority 0; ip protocol icmp drop; }; }'
        ",
    );
    let (code, said) = doctor("a", v4);
    assert!(
        code == Some(1) && said.contains("  ! datagrams of more than 900 bytes do not get to "),
        "{said}"
    );
    let (code, said) = doctor("c", v4);
    let fact = format!("  ! {v4} sees this node at 10.9.2.254, but the node advertises 10.9.3.1:8434: ");
    assert!(code == Some(1) && said.contains(&fact), "{said}");
}

/// The machine of a service gets another address three times, the last time after it had none for a while. Clients find the
/// service there, and its node loses nothing.
#[test]
#[ignore = "needs root and ip"]
fn hosts_follow_a_machine_to_its_next_addresses() {
    let [v4, v6] = [("10.9.0.", "24"), ("fd09::", "64 nodad")];
    for (case, (net, bits), flags) in [
        ("v4", v4, &[][..]),
        ("v6", v6, &[]),
        ("named", v4, &["--advertise", "eth0"]),
        ("all", v4, &["--listen", "0.0.0.0", "--advertise", "eth0"]),
    ] {
        let mut hosts = Hosts::new(case);
        hosts.set_up(&format!(
            "
            ip netns add @x && ip netns add @y && ip link add eth0 netns @x type veth peer name eth0 netns @y
            for h in x y; do ip -n @$h link set lo up && ip -n @$h link set eth0 up || exit 1; done
            ip -n @x addr add {net}1/{bits} dev eth0 && ip -n @y addr add {net}2/{bits} dev eth0
            "
        ));
        let at = |last: u8, port: u16| SocketAddr::new(format!("{net}{last}").parse().expect("an IP"), port);
        let seed = at(1, 8434).to_string();
        hosts.start("x", &["--listen", &seed]);
        hosts.start("y", &[&["--seed", &seed], flags].concat());
        // Any program that answers will do.
        let mut web = hosts.tidings("y");
        web.args([
            "agent",
            "--name",
            "web",
            "--cluster",
            "web",
            "--listen",
            "127.0.0.1:9",
            "--api",
            "[::]:8080",
        ]);
        hosts.talk(&mut web);
        hosts.until("y", &["members"], "2 live");
        hosts.until("y", &["status"], "all is well");
        let check = ["--address", ":8080", "--check", "http://:8080/livez", "--every", "1s"];
        assert!(hosts.run("y", &[&["service", "register", "web"], &check[..]].concat()).status.success());
        assert!(hosts.run("y", &["set", "color", "green"]).status.success());
        let mut reader = hosts.tidings("y");
        reader.args(["subscribe", "news", "--since", "1h", "--count", "1"]);
        let (_, mut news) = hosts.talk(&mut reader);
        hosts.until("x", &["pick", "web"], &at(2, 8080).to_string());

        for last in 3..=5 {
            hosts.set_up("ip -n @y addr flush dev eth0 scope global");
            if last == 5 {
                hosts.until("y", &["status"], "this machine no longer has the address");
            }
            hosts.set_up(&format!("ip -n @y addr add {net}{last}/{bits} dev eth0"));
            let begun = Instant::now();
            let new = at(last, 8080).to_string();
            let mut failed = 0;
            let mut learned = None;
            while learned.is_none() || !hosts.answers("x", &new) {
                let picked = hosts.run("x", &["pick", "web"]).stdout;
                let picked = String::from_utf8_lossy(&picked).trim().to_owned();
                learned = learned.or_else(|| (picked == new).then(|| begun.elapsed()));
                failed += u32::from(!hosts.answers("x", &picked));
                assert!(begun.elapsed() < Duration::from_secs(60), "x takes {picked:?} for {new}");
            }
            println!("{case}: {failed} requests failed, and x had {new} after {learned:?}");
        }
        hosts.until("x", &["get", "y", "color"], "green");
        hosts.until("y", &["status"], "all is well");
        assert!(hosts.run("x", &["publish", "news", "moved"]).status.success());
        let mut said = String::new();
        news.read_to_string(&mut said).expect("the subscriber ends");
        assert!(said.contains("moved"), "{said}");
    }
}

/// A machine keeps only its IPv6 address, and later only an IPv4 address. Its node follows where the others can be asked by
/// both, and its status names what can't follow.
#[test]
#[ignore = "needs root and ip"]
fn hosts_follow_a_machine_from_ipv4_to_ipv6_and_back() {
    for (case, flags) in [("auto", &[][..]), ("interface", &["--listen", "[::]", "--advertise", "eth0"])] {
        let mut hosts = Hosts::new(case);
        hosts.set_up(
            "
            ip netns add @x && ip netns add @y && ip link add eth0 netns @x type veth peer name eth0 netns @y
            for h in x y; do ip -n @$h link set lo up && ip -n @$h link set eth0 up || exit 1; done
            ip -n @x addr add 10.9.0.1/24 dev eth0 && ip -n @x addr add fd09::1/64 dev eth0 nodad
            ip -n @y addr add 10.9.0.2/24 dev eth0 && ip -n @y addr add fd09::2/64 dev eth0 nodad
            ",
        );
        hosts.start("x", &["--listen", "[::]", "--advertise", "10.9.0.1"]);
        let seeds = ["--seed", "10.9.0.1", "--seed", "[fd09::1]", "--dns", "10.9.0.2:5353"];
        hosts.start("y", &[&seeds[..], flags].concat());
        hosts.until("y", &["members"], "2 live");
        hosts.until("y", &["status"], "all is well");
        for (id, address) in [("own", ":80"), ("written", "10.9.0.2:81"), ("other", "10.9.0.9:82")] {
            let register = ["service", "register", "web", "--id", id, "--address", address];
            assert!(hosts.run("y", &register).status.success());
        }
        let services = |ip: &str| {
            for address in [format!("{ip}:80"), format!("{ip}:81"), "10.9.0.9:82".to_owned()] {
                hosts.until("x", &["services", "web"], &address);
            }
        };
        services("10.9.0.2");
        hosts.set_up("ip -n @y addr del 10.9.0.2/24 dev eth0");
        services("[fd09::2]");
        hosts.until("y", &["status"], "no longer has the address 10.9.0.2, which `dns` names");
        assert!(hosts.run("y", &["set", "color", "green"]).status.success());
        hosts.until("x", &["get", "y", "color"], "green");
        hosts.set_up("ip -n @y addr flush dev eth0 scope global && ip -n @y addr add 10.9.0.2/24 dev eth0");
        services("10.9.0.2");
        hosts.until("x", &["members"], "2 live");
    }
}
