//! Executes the recipes in `docs/recipes.md` as they are written, each with a node that fails midway.

use std::time::{Duration, Instant};

use crate::manual::doc_example_parser::{parse_commands, parse_examples, read_page};
use crate::manual::simulated_machines::{MACHINE_NAMES, SimulatedMachines};

pub(crate) const PAGE: &str = "docs/recipes.md";

const KILL_AGENT: &str = "kill -9 $agent; wait $agent; true";
const CUT_OFF: &str = "nft 'table ip cut { chain i { type filter hook input priority 0; iifname eth0 drop; };
    chain o { type filter hook output priority 0; oifname eth0 drop; }; }'";
const RECONNECT: &str = "nft delete table ip cut";
const START_SERVER: &str = "python3 -m http.server --directory site 8080 >web.log 2>&1 & server=$!";
const SAVED_SERVERS: &str = "/var/lib/haproxy-saved.cfg";
const HAPROXY_WORKER: &str = "$(echo 'show info' | socat - /run/haproxy.sock | sed -n 's/^Pid: //p')";
const HAPROXY_STATUS: &str = "curl -so /dev/null -w '%{http_code}' api-1:8000/health";

/// Three machines with the page's files and agents.
struct Cluster {
    machines: SimulatedMachines,
    commands: Vec<String>,
}

impl Cluster {
    fn start(test_name: &str) -> Self {
        Self::start_after(test_name, "true")
    }

    /// Runs `setup` on each machine before its agent starts.
    fn start_after(test_name: &str, setup: &str) -> Self {
        let mut cluster = Self { machines: SimulatedMachines::new(test_name), commands: Vec::new() };
        for example in parse_examples(&read_page(PAGE)) {
            if example.language == "console" {
                cluster
                    .commands
                    .extend(parse_commands(&example.text).into_iter().map(|command| command.text));
            } else {
                let name = example.text.lines().find_map(|line| line.strip_prefix("# "));
                cluster.install(name.expect("the first comment names the file"), &example.text);
            }
        }
        cluster.run_everywhere(&cluster.documented("(umask"));
        cluster.run_everywhere(&cluster.documented("export TIDINGS_API_TOKEN_FILE"));
        cluster.run_everywhere("admin() { tidings \"$@\" --api-token-file ~/admin.token; }");
        cluster.run_everywhere(setup);
        for machine in MACHINE_NAMES {
            cluster.start_agent(machine);
        }
        cluster.run_everywhere(&cluster.documented("tidings wait"));
        cluster
    }

    fn documented(&self, prefix: &str) -> String {
        self.commands.iter().find(|command| command.starts_with(prefix)).expect(prefix).clone()
    }

    fn install(&mut self, name: &str, text: &str) {
        for machine in MACHINE_NAMES {
            self.machines.write_file(machine, name, text);
        }
        self.run_everywhere(&format!("chmod +x {name}"));
    }

    fn start_agent(&mut self, machine: &str) {
        self.run(machine, &format!("{} agent=$!", self.documented("tidings agent")));
    }

    fn run(&mut self, machine: &str, command: &str) -> String {
        let output = self.machines.run(machine, command, None);
        assert_eq!(output.exit_code, "0", "{machine}: {command}\n{}{}", output.stdout, output.stderr);
        output.stdout.trim_end().to_owned()
    }

    fn run_everywhere(&mut self, command: &str) -> String {
        MACHINE_NAMES.map(|machine| self.run(machine, command)).concat()
    }

    fn assert_fails(&mut self, machine: &str, command: &str, reason: &str) {
        let output = self.machines.run(machine, command, None);
        assert_ne!(output.exit_code, "0", "{machine}: {command}\n{}", output.stdout);
        assert!(output.stderr.contains(reason), "{machine}: {command}\n{}", output.stderr);
    }

    fn wait_for_output(&mut self, machine: &str, command: &str, expected: &str) {
        self.run(machine, &format!("until [ \"$({command})\" = '{expected}' ]; do sleep 0.02; done"));
    }

    /// Starts `HAProxy` and its handler on api-1.
    fn start_haproxy(&mut self) {
        self.run("api-1", &self.documented("tidings services web"));
        self.run("api-1", &format!("until [ -e {SAVED_SERVERS} ]; do :; done"));
        self.run("api-1", &self.documented("haproxy"));
    }

    /// Reloads `HAProxy`, and waits until the old worker has exited.
    fn reload_haproxy(&mut self) {
        self.run("api-1", &format!("old={HAPROXY_WORKER}; {}", self.documented("kill -USR2")));
        self.run("api-1", "while [ -e /proc/$old ]; do sleep 0.01; done");
    }

    /// Registers the service of `by-route.sh` on `machines`, and waits until all agents know them.
    fn register_for_jobs(&mut self, machines: &[&str]) {
        for machine in machines {
            self.run(machine, &self.documented("tidings service register nightly"));
        }
        self.run_everywhere(&format!("tidings wait --service nightly={}", machines.len()));
    }

    /// Starts two more members on each machine. They run no jobs, like an application's workers.
    fn start_other_members(&mut self) {
        self.run_everywhere(
            "for port in 9001 9002; do
                tidings agent --name $HOSTNAME-$port --listen $(hostname -i):$port --api 127.0.0.1:1$port \
                    --data-dir off --cluster shop-production --seed $HOSTNAME --key-file ~/keys >$port.log 2>&1 &
            done",
        );
        self.run_everywhere("tidings wait --members 9");
    }

    /// Starts a Python process that runs `setup`, and then evaluates the expressions of the shell function `ask`.
    fn start_worker(&mut self, machine: &str, setup: &str) {
        let program = format!(
            "import sys\n{setup}\nfor line in sys.stdin:\n    try: print(eval(line))\n    except OSError: print('error')\n"
        );
        self.machines.write_file(machine, "worker.py", &program);
        let script = r#"mkfifo questions answers; python3 -u worker.py <questions >answers &
            exec 5>questions 6<answers; ask() { echo "$1" >&5 && read -r answer <&6 && echo "$answer"; }"#;
        self.run(machine, script);
    }
}

#[test]
#[ignore = "needs root, ip and nft"]
fn flags_outlive_their_writer_and_an_isolated_restart() {
    const FLAG: &str = r#"ask 'flags.load().get("dark-mode")'"#;
    const NEW_WORKER: &str = r#"python3 -c 'import flags; print(flags.load()["dark-mode"])'"#;
    let mut cluster = Cluster::start("flags");
    cluster.run_everywhere(&format!("2>watch.log {}", cluster.documented("tidings shared watch")));
    cluster.run("api-1", &cluster.documented("tidings shared set"));
    for machine in MACHINE_NAMES {
        cluster.start_worker(machine, "import flags");
        cluster.wait_for_output(machine, FLAG, "on");
    }

    cluster.run("api-1", KILL_AGENT);
    cluster.run("api-3", "mkdir flags.new");
    cluster.run("api-2", "tidings shared set flags/dark-mode off");
    cluster.run("api-3", "until grep flags.new watch.log; do :; done; rmdir flags.new");
    cluster.wait_for_output("api-3", FLAG, "off");
    assert_eq!(cluster.run("api-1", NEW_WORKER), "on");

    cluster.run("api-1", &format!("rm -r data; {CUT_OFF}"));
    cluster.start_agent("api-1");
    cluster.run("api-1", "until tidings status | grep 'no seed has answered'; do :; done");
    assert_eq!(cluster.run("api-1", FLAG), "on");
    cluster.run("api-1", RECONNECT);
    cluster.wait_for_output("api-1", FLAG, "off");
}

#[test]
#[ignore = "needs root, jq, socat and haproxy"]
fn rolling_upgrade_fails_no_request() {
    // The old server fails every request while it is being replaced, which HAProxy's retries do not hide.
    const DEPLOY: &str = "#!/bin/bash
        mkdir -p site; touch site/health; rm -f site/version
        if [ -e web.pid ]; then
            for _ in {1..20}; do curl -fsS api-1:8000/version || exit; done
            kill $(cat web.pid); while curl -s 127.0.0.1:8080; do :; done
        fi
        echo $VERSION >site/version
        python3 -m http.server --directory site 8080 >web.log 2>&1 & echo $! >web.pid";
    const START_CLIENT: &str = "rm -f stop; until [ -e stop ]; do
        curl -fsS api-1:8000/version; done >>replies 2>&1 & client=$!";
    const STOP_CLIENT: &str = "touch stop; wait $client; sort -u replies";
    let mut cluster = Cluster::start("upgrade");
    let upgrade = cluster.documented("./upgrade.sh");
    cluster.install("deploy-web", DEPLOY);
    cluster.run_everywhere("VERSION=1 ./deploy-web; export VERSION=2; until curl 127.0.0.1:8080; do :; done");
    cluster.run_everywhere(&cluster.documented("tidings service register web"));
    cluster.run_everywhere("tidings wait --service web=3");
    cluster.start_haproxy();
    cluster.wait_for_output("api-1", "curl -fs api-1:8000/version", "1");

    cluster.run("api-1", START_CLIENT);
    cluster.run("api-1", &upgrade);
    // A request that is in progress on the failing server would rightly fail.
    cluster.run("api-1", STOP_CLIENT);
    cluster.run("api-3", &format!("kill -9 $(cat web.pid); {KILL_AGENT}"));
    cluster.run("api-1", START_CLIENT);
    cluster.run("api-2", "tidings wait --members 2");
    cluster.run("api-2", &upgrade);
    assert_eq!(cluster.run("api-1", STOP_CLIENT), "1\n2");
    assert_eq!(cluster.run("api-1", "curl -fsS 'api-1:8000/version?[1-9]' | grep -cx 2"), "9");

    cluster.run("api-2", KILL_AGENT);
    cluster.run("api-1", "tidings wait --members 1");
    cluster.assert_fails("api-1", &upgrade, "no other machine");
}

/// Starts a server on each machine, and Traefik on api-1 as the manual says. The agents serve Consul's API.
#[cfg(feature = "consul")]
fn start_behind_traefik(test_name: &str) -> Cluster {
    // The server is down for a while, which is when a proxy with an old list fails.
    const DEPLOY: &str = "#!/bin/bash
        if [ -e web.pid ]; then kill $(cat web.pid); while curl -s 127.0.0.1:8080; do :; done; sleep 1; fi
        mkdir -p site; touch site/health; echo $VERSION >site/version
        python3 -m http.server --directory site 8080 >web.log 2>&1 & echo $! >web.pid";
    let mut cluster =
        Cluster::start_after(test_name, "export TIDINGS_CONSUL=127.0.0.1:8501 TIDINGS_API_TOKEN_FOR=writes");
    cluster.install("deploy-web", DEPLOY);
    cluster.run_everywhere("VERSION=0 ./deploy-web; until curl 127.0.0.1:8080; do :; done");
    cluster.run_everywhere(&cluster.documented("tidings service register web"));
    cluster.run_everywhere("tidings wait --service web=3");
    let examples = parse_examples(&read_page("docs/consul-migration.md"));
    let settings =
        examples.iter().find(|example| example.text.contains("# traefik.yaml")).expect("the settings");
    cluster.install("traefik.yaml", &settings.text);
    let other_settings =
        "global: {checkNewVersion: false}\nentryPoints: {web: {address: \":8000\"}}\nlog: {level: ERROR}";
    cluster.run("api-1", &format!("echo '{other_settings}' >>traefik.yaml; traefik >traefik.log 2>&1 &"));
    cluster.wait_for_output("api-1", "curl -fsH 'Host: web' api-1:8000/version", "0");
    cluster
}

#[test]
#[cfg(feature = "consul")]
#[ignore = "needs root, jq and traefik"]
fn real_consul_client_traefik_fails_no_request_in_three_rolling_upgrades() {
    const START_CLIENT: &str = "until [ -e stop ]; do curl -fsSH 'Host: web' api-1:8000/version; sleep 0.01; done >replies 2>&1 & client=$!";
    let mut cluster = start_behind_traefik("traefik");
    cluster.run("api-1", START_CLIENT);
    for version in 1..=3 {
        cluster.run_everywhere(&format!("VERSION={version} {}", cluster.documented("./upgrade.sh")));
    }
    assert_eq!(cluster.run("api-1", "touch stop; wait $client; sort -u replies"), "0\n1\n2\n3");
    println!("{} requests", cluster.run("api-1", "wc -l <replies"));
}

#[test]
#[cfg(feature = "consul")]
#[ignore = "needs root and traefik"]
fn real_consul_client_traefik_keeps_its_routes_when_its_agent_begins_to_require_a_token() {
    let mut cluster = start_behind_traefik("token");
    cluster.run("api-1", &format!("{KILL_AGENT}; unset TIDINGS_API_TOKEN_FOR"));
    cluster.start_agent("api-1");
    cluster.run("api-1", "until [ $(grep -c 403 traefik.log) -ge 3 ]; do sleep 0.1; done");
    assert_eq!(cluster.run("api-1", "curl -fsSH 'Host: web' 'api-1:8000/version?[1-9]' | sort -u"), "0");
}

/// Starts a web server on each of the `hosts`, and `HAProxy` on api-1. The servers outlive their registrations.
fn start_behind_haproxy(test_name: &str, hosts: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(test_name);
    for host in hosts {
        cluster.run(host, "mkdir site; hostname >site/health");
        cluster.run(host, START_SERVER);
        cluster.run(host, &cluster.documented("tidings service register web"));
    }
    cluster.run("api-1", &format!("tidings wait --service web={}", hosts.len()));
    cluster.start_haproxy();
    for host in hosts {
        cluster.wait_for_output("api-1", "curl -fs api-1:8000/health", host);
    }
    cluster
}

#[test]
#[ignore = "needs root, jq, socat and haproxy"]
fn haproxy_answers_503_once_the_last_instance_has_gone() {
    let mut cluster = start_behind_haproxy("last", &["api-2"]);
    let restart_server = format!("kill $server; wait $server; {START_SERVER}");
    for (withdrawal, recovery) in [
        ("admin maintenance on", "admin maintenance off"),
        ("tidings service drain web", &restart_server),
        ("admin leave; wait $agent", &cluster.documented("tidings agent")),
    ] {
        let started_at = Instant::now();
        cluster.run("api-2", withdrawal);
        while cluster.run("api-1", HAPROXY_STATUS) != "503" {
            assert!(started_at.elapsed() < Duration::from_secs(10), "{withdrawal}");
        }
        assert_eq!(cluster.run("api-1", "curl -fsS api-2:8080/health"), "api-2");
        cluster.run("api-2", recovery);
        cluster.wait_for_output("api-1", HAPROXY_STATUS, "200");
    }
}

#[test]
#[ignore = "needs root, nft, jq, socat and haproxy"]
fn haproxy_keeps_its_servers_while_its_agent_has_no_answer() {
    // This outlasts `hold nx`, and the three attempts after which HAProxy gives up a query.
    const REQUESTS: &str =
        "curl -fsS --fail-early --rate 10/s 'api-1:8000/health?[1-60]' >replies && sort -u replies";
    const BOTH: &str = "api-2\napi-3";
    let drop_gossip =
        CUT_OFF.replace("priority 0;", "priority 0; tcp sport 8080 accept; tcp dport 8080 accept;");
    let mut cluster = start_behind_haproxy("keep", &["api-2", "api-3"]);
    cluster.run("api-1", &format!("({REQUESTS}) >during 2>&1 & client=$!"));
    cluster.run("api-1", "admin restart && tidings wait --ready && admin restart");
    assert_eq!(cluster.run("api-1", "wait $client; cat during"), BOTH, "restarting");

    cluster.run("api-1", &format!("{drop_gossip}; ({REQUESTS}) >during 2>&1 & client=$!"));
    cluster.run("api-1", "tidings wait --members 1");
    assert_eq!(cluster.run("api-1", "wait $client; cat during"), BOTH, "losing its peers");
    assert_eq!(cluster.run("api-1", REQUESTS), BOTH, "cut off");
    cluster.run("api-1", KILL_AGENT);
    assert_eq!(cluster.run("api-1", REQUESTS), BOTH, "down");
    cluster.start_agent("api-1");
    cluster.run(
        "api-1",
        "until dig -p 8600 @127.0.0.1 _web._tcp.service.tidings SRV | grep SERVFAIL; do :; done",
    );
    assert_eq!(cluster.run("api-1", REQUESTS), BOTH, "starting");

    cluster.run("api-1", &format!("{RECONNECT}; tidings wait --at-least 3"));
    cluster.run("api-3", "admin maintenance on");
    cluster.wait_for_output("api-1", "curl -fsS 'api-1:8000/health?[1-4]' | sort -u", "api-2");
}

#[test]
#[ignore = "needs root, jq, socat and haproxy"]
fn haproxy_fails_no_request_in_twenty_reloads_with_or_without_its_agent() {
    // Two clients reconnect for each request, and two keep their connections. Unlike curl, none of them retries.
    const CLIENT: &str = "import http.client, os, sys
connection = http.client.HTTPConnection('api-1', 8000)
while not os.path.exists('stop'):
    connection.request('GET', '/health', headers={'Connection': sys.argv[1]})
    print(connection.getresponse().read().decode().strip(), flush=True)";
    const START_CLIENTS: &str =
        "rm -f stop replies; clients=; for mode in close close keep-alive keep-alive; do
        python3 client.py $mode >>replies 2>&1 & clients+=\" $!\"; done";
    const WAIT_FOR_REPLIES: &str = "goal=$(($(wc -l <replies) + 20))
        while [ $(wc -l <replies) -lt $goal ] && kill -0 $clients; do sleep 0.01; done";
    const SERVERS: &str = "curl -fsS 'api-1:8000/health?[1-4]' | sort -u";
    let mut cluster = start_behind_haproxy("reload", &["api-2", "api-3"]);
    cluster.install("client.py", CLIENT);
    for setup in ["true", KILL_AGENT] {
        cluster.run("api-1", &format!("{setup}; {START_CLIENTS}; touch replies"));
        for _ in 0..20 {
            cluster.reload_haproxy();
            cluster.run("api-1", WAIT_FOR_REPLIES);
        }
        let replies = cluster.run("api-1", "touch stop; wait $clients; sort -u replies");
        assert_eq!(replies, "api-2\napi-3", "{setup}");
    }

    // HAProxy starts with a server that its agent will never mention.
    cluster.run("api-3", "admin maintenance on");
    cluster.reload_haproxy();
    assert_eq!(cluster.run("api-1", SERVERS), "api-2\napi-3");
    cluster.start_agent("api-1");
    cluster.wait_for_output("api-1", SERVERS, "api-2");

    cluster.reload_haproxy();
    cluster.run("api-2", "tidings service drain web");
    cluster.wait_for_output("api-1", HAPROXY_STATUS, "503");
    cluster.run("api-3", "admin maintenance off");
    cluster.wait_for_output("api-1", SERVERS, "api-3");
}

#[test]
#[ignore = "needs root, ip and nft"]
fn cache_is_invalidated_and_bypassed_without_contact() {
    const INVALIDATE: &str = r#"ask 'users.invalidate("7")'"#;
    let read = |database_value: u32| format!(r#"ask 'users.get("7", lambda key: {database_value})'"#);
    let mut cluster = Cluster::start("cache");
    for machine in MACHINE_NAMES {
        // Expiry must not hide a lost invalidation.
        cluster.start_worker(machine, "import cache; cache.MAX_AGE = 3600; users = cache.Cache()");
        cluster.wait_for_output(machine, "ask users.enabled", "True");
        cluster.run(machine, &read(1));
    }
    assert_eq!(cluster.run_everywhere(&read(2)), "111");
    assert_eq!(cluster.run("api-1", INVALIDATE), "None");
    for machine in MACHINE_NAMES {
        cluster.wait_for_output(machine, &read(2), "2");
    }

    cluster.run("api-3", CUT_OFF);
    cluster.run("api-1", INVALIDATE);
    cluster.wait_for_output("api-2", &read(3), "3");
    cluster.wait_for_output("api-3", &read(3), "3");
    assert_eq!(cluster.run("api-3", &read(4)), "4");
    assert_eq!(cluster.run("api-3", INVALIDATE), "error");

    cluster.run("api-2", KILL_AGENT);
    cluster.wait_for_output("api-2", &read(5), "5");
    cluster.start_agent("api-2");
    cluster.run("api-3", RECONNECT);
    for machine in MACHINE_NAMES {
        cluster.wait_for_output(machine, "ask users.enabled", "True");
    }
}

#[test]
#[ignore = "needs root and ip"]
fn cache_survives_ten_thousand_invalidations() {
    const SETUP: &str =
        "import cache; cache.MAX_AGE = 3600; users = cache.Cache(); keys = list(map(str, range(10_000)))";
    let count_stale = |database_value: u32| {
        format!("ask 'sum(users.get(key, lambda key: {database_value}) != {database_value} for key in keys)'")
    };
    // No message may expire and make room for another, however slow the machine is.
    let mut cluster = Cluster::start_after("batch", "export TIDINGS_RETENTION=10m");
    for machine in MACHINE_NAMES {
        cluster.start_worker(machine, SETUP);
        cluster.wait_for_output(machine, "ask users.enabled", "True");
        cluster.run(machine, &count_stale(1));
    }
    assert_eq!(cluster.run("api-2", &count_stale(2)), "10000");
    assert_eq!(cluster.run("api-1", "ask 'len([users.invalidate(key) for key in keys])'"), "10000");
    for machine in MACHINE_NAMES {
        cluster.wait_for_output(machine, &count_stale(2), "0");
    }
}

#[test]
#[ignore = "needs root, jq and nft"]
fn routed_job_moves_away_from_an_isolated_node() {
    let mut cluster = Cluster::start("route");
    let job = cluster.documented("./by-route.sh");
    cluster.register_for_jobs(&MACHINE_NAMES);
    cluster.install("report", "#!/bin/sh\nhostname");
    let first_runner = cluster.run_everywhere(&job);
    let others: Vec<_> = MACHINE_NAMES.into_iter().filter(|&machine| machine != first_runner).collect();
    assert_eq!(others.len(), 2, "{first_runner}");

    cluster.run(&first_runner, &format!("{CUT_OFF}; tidings wait --members 1"));
    cluster.assert_fails(&first_runner, &job, "the route is uncertain");
    let run_job = |machine: &&str| cluster.run(machine, &format!("tidings wait --members 2 >&2 && {job}"));
    let second_runner: String = others.iter().map(run_job).collect();
    assert!(others.contains(&&*second_runner), "{second_runner}");
}

#[test]
#[ignore = "needs root, jq and nft"]
fn routed_jobs_each_run_once_beside_members_that_run_no_jobs() {
    let mut cluster = Cluster::start("members");
    let job = cluster.documented("./by-route.sh");
    let assert_each_runs_once = |cluster: &mut Cluster, machines: [&str; 2]| {
        let jobs = format!("(for n in {{0..9}}; do {job} $n || exit; done)");
        let mut runs: Vec<_> = machines.map(|machine| cluster.run(machine, &jobs)).concat().chars().collect();
        runs.sort_unstable();
        assert_eq!(String::from_iter(runs), "0123456789");
    };
    cluster.install("report", "#!/bin/sh\nprintf $2");
    cluster.start_other_members();
    cluster.assert_fails("api-1", &job, "nightly");
    cluster.register_for_jobs(&["api-1", "api-2"]);
    assert_each_runs_once(&mut cluster, ["api-1", "api-2"]);
    cluster.assert_fails("api-3", &job, "register the service on this machine");

    // An isolated machine still has its workers, so its agent does not consider itself cut off.
    cluster.run("api-3", &cluster.documented("tidings service register nightly"));
    cluster.run_everywhere("tidings wait --service nightly=3");
    cluster.run("api-1", CUT_OFF);
    cluster.assert_fails("api-1", &job, "the route is uncertain");
    for machine in ["api-2", "api-3"] {
        cluster.run(machine, "tidings wait --members 6");
    }
    assert_each_runs_once(&mut cluster, ["api-2", "api-3"]);
    cluster.assert_fails("api-2", "./by-route.sh nightly 3 true", "the route is uncertain");

    cluster.run("api-1", RECONNECT);
    cluster.run_everywhere("admin maintenance on");
    cluster.wait_for_output("api-2", "tidings services nightly --live -o json", "[]");
    cluster.assert_fails("api-2", &job, "the route is uncertain");
}

#[test]
#[ignore = "needs root and ip"]
fn leased_job_runs_once_a_day_and_reports_a_missing_owner() {
    let mut cluster = Cluster::start("lease");
    let job = cluster.documented("./by-lease.sh");
    cluster.install("report", "#!/bin/sh\nhostname");
    cluster.install("date", "#!/bin/sh\necho $DAY");
    cluster.run_everywhere("export PATH=$HOME:$PATH DAY=monday");
    cluster.run_everywhere(&format!("{job} >runner & job=$!"));
    let runner = cluster.run_everywhere("wait $job && cat runner");
    assert!(MACHINE_NAMES.contains(&&*runner), "{runner}");

    cluster.run("api-1", KILL_AGENT);
    cluster.assert_fails("api-2", &format!("DAY=tuesday {job}"), "api-1");
    cluster.start_agent("api-1");
    cluster.run_everywhere(&cluster.documented("tidings wait"));
    assert_eq!(cluster.run_everywhere(&job), "");
    cluster.run("api-3", KILL_AGENT);
    assert_eq!(cluster.run("api-2", &format!("DAY=wednesday {job}")), "api-2");
}

#[test]
#[ignore = "needs root and jq"]
fn different_jobs_each_run_once() {
    let mut cluster = Cluster::start("jobs");
    cluster.start_other_members();
    cluster.register_for_jobs(&MACHINE_NAMES);
    for script in ["./by-route.sh nightly 2", "./by-lease.sh"] {
        // The last two differ only in an argument, like two scripts for one interpreter.
        for (job, output) in [("id -un", "root"), ("echo report", "report"), ("echo backup", "backup")] {
            assert_eq!(cluster.run_everywhere(&format!("{script} {job}")), output, "{script}");
        }
    }
    let repeated = cluster.run("api-2", "./by-lease.sh echo backup 2>&1");
    assert!(repeated.starts_with("skipped echo backup, because api-1:"), "{repeated}");
}
