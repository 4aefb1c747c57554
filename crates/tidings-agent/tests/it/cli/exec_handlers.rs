//! Tests `--exec` on `tidings watch` and `tidings services --watch`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cli::cluster_wide_reads::key_paths;
use crate::harness::process::{OUTPUT_TIMEOUT, Process};
use crate::harness::wait::wait_until;
use crate::harness::{Agent, reserve_address, run_tidings, tidings_command, wait_for_log};
use crate::manual::doc_example_parser::{parse_examples, read_page};
use crate::services::third_party_tools::start_server;

const WATCH_WEB: [&str; 4] = ["services", "web", "--live", "--watch"];

/// A running watch, with a process group and a working directory of its own.
struct Watch {
    process: Process,
    dir: TempDir,
}

impl Watch {
    fn start(agent: &Agent, args: &[&str], handler: &str) -> Self {
        let dir = TempDir::new().expect("a directory");
        // A handler blocks with `read _ <gate` until the test calls `open_gate`.
        assert!(Command::new("mkfifo").arg(dir.path().join("gate")).status().expect("mkfifo runs").success());
        let mut command = tidings_command();
        command
            .args(args)
            .args(["--exec", handler, "--api", &agent.api_endpoint])
            .current_dir(&dir)
            .stdout(Stdio::piped())
            .stderr(File::create(dir.path().join("stderr")).expect("the file is created"));
        Self { process: Process::spawn_group(&mut command).read_stdout(), dir }
    }

    #[track_caller]
    fn next_line(&self) -> String {
        self.process.next_line()
    }

    #[track_caller]
    fn next_json(&self) -> Value {
        self.process.next_json()
    }

    fn open_gate(&self) {
        fs::write(self.dir.path().join("gate"), "\n").expect("the handler reads");
    }

    fn finish_run(&self, exit_code: u8) {
        fs::write(self.dir.path().join("gate"), exit_code.to_string()).expect("the handler reads");
    }

    fn wait_for_warning(&self, text: &str) {
        wait_for_log(&self.dir.path().join("stderr"), &[text]);
    }
}

fn register_web(agent: &Agent, address: &str) {
    agent.run_cli_ok(&["service", "register", "web", "--address", address]);
}

#[test]
fn changes_during_a_run_are_combined_into_one_further_run() {
    let agent = Agent::start("api-1", &[]);
    let keys = Watch::start(&agent, &["watch", "service/"], "cat; read _ <gate; echo done");
    let instances = Watch::start(&agent, &WATCH_WEB, "cat; read _ <gate; echo done");
    assert!(key_paths(&keys.next_json()).is_empty());
    assert_eq!(instances.next_json(), json!([]));
    agent.run_cli_ok(&["set", "unrelated", "1"]);
    for address in [":81", ":82", ":83"] {
        register_web(&agent, address);
    }
    for watch in [&keys, &instances] {
        watch.open_gate();
        assert_eq!(watch.next_line(), "done");
    }
    assert_eq!(key_paths(&keys.next_json()).len(), 3);
    assert_eq!(instances.next_json()[2]["port"], 83);
}

#[test]
fn rewriting_a_value_runs_the_handler_unless_only_changes_are_wanted() {
    let agent = Agent::start("api-1", &[]);
    let next_value = |watch: &Watch| watch.next_json()[0]["entries"][0]["value"].clone();
    agent.run_cli_ok(&["set", "color", "green"]);
    let writes = Watch::start(&agent, &["watch"], "cat");
    let changes = Watch::start(&agent, &["watch", "--changes"], "cat");
    assert_eq!([&writes, &changes].map(next_value), ["green"; 2]);
    agent.run_cli_ok(&["set", "color", "green"]);
    assert_eq!(next_value(&writes), "green");
    agent.run_cli_ok(&["set", "color", "'$(echo blue)"]);
    assert_eq!([&writes, &changes].map(next_value), ["'$(echo blue)"; 2]);
}

#[test]
fn watch_survives_a_handler_that_fails_and_leaves_its_input_unread() {
    let agent = Agent::start("api-1", &[]);
    // JSON needs six bytes for each of these characters, so the input does not fit into a pipe.
    agent.run_cli_ok(&["set", "large", &"\u{1}".repeat(30_000)]);
    // The background process keeps the handler's stdin open.
    let watch = Watch::start(&agent, &["watch"], "exec 3<&0; cat gate & echo ran; exit 7");
    assert_eq!(watch.next_line(), "ran");
    watch.wait_for_warning("the --exec command failed (exit status: 7)");
    assert_eq!(watch.next_line(), "ran");
}

/// Prints its input, and exits with the code that the test gives to `Watch::finish_run`.
const SCRIPTED_HANDLER: &str = "cat; exit $(cat gate)";

#[test]
fn failed_handler_runs_again_with_the_current_state_in_every_kind_of_watch() {
    let agent = Agent::start("api-1", &[]);
    let write = |color: &str| {
        agent.run_cli_ok(&["set", "color", color]);
        agent.run_cli_ok(&["shared", "set", "color", color]);
        agent.run_cli_ok(&["service", "register", "web", "--address", ":80", "--tag", color]);
    };
    write("green");
    let watches = [&["watch", "color", "--changes"][..], &["shared", "watch", "color"], &WATCH_WEB]
        .map(|args| Watch::start(&agent, args, SCRIPTED_HANDLER));
    let expect_runs = |color: &str| {
        for watch in &watches {
            let input = watch.next_line();
            assert!(input.contains(color), "{color}: {input}");
        }
    };
    let finish_runs = |exit_code: u8| {
        for watch in &watches {
            watch.finish_run(exit_code);
        }
    };
    expect_runs("green");
    finish_runs(1);
    expect_runs("green");
    write("purple");
    finish_runs(2);
    expect_runs("purple");
    write("orange");
    finish_runs(0);
    expect_runs("orange");
    for watch in &watches {
        let log = wait_for_log(&watch.dir.path().join("stderr"), &["succeeded at attempt 3"]);
        assert_eq!(log.matches("failed").count(), 1, "{log}");
    }

    // The failed run may have applied a part of its list, so the list of the last success is needed again.
    write("purple");
    finish_runs(1);
    expect_runs("purple");

    drop(agent);
    finish_runs(1);
    expect_runs("purple");
}

#[test]
fn ctrl_c_stops_the_watch_and_its_handler() {
    let agent = Agent::start("api-1", &[]);
    let watch = Watch::start(&agent, &["watch"], "exec cat - gate");
    watch.next_json();
    kill_process_group(Pid::from_child(&watch.process.child), Signal::INT).expect("the watch runs");
    // Stdout closes only when both processes have exited.
    assert_eq!(watch.process.next_line_within(OUTPUT_TIMEOUT), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn handler_gets_no_empty_list_from_a_restarted_agent() {
    let [api, gossip, dead_seed] = [(); 3].map(|()| reserve_address().to_string());
    let start_agent = |args: &[&str]| Agent::start("api-1", &[&["--api", &api], args].concat());
    let agent = start_agent(&["--listen", &gossip]);
    let peer = Agent::start_with_seed("api-2", &agent, &[]);
    register_web(&peer, ":81");
    agent.run_cli_ok(&["wait", "--service", "web"]);
    let keys = Watch::start(&agent, &["watch", "service/"], "cat");
    assert_eq!(key_paths(&keys.next_json()).len(), 1);
    let instances = Watch::start(&agent, &WATCH_WEB, "cat");
    assert_eq!(instances.next_json()[0]["port"], 81);
    drop(agent);

    // These incarnations gossip at other addresses, where the peer cannot find them.
    for (args, warning) in [
        (&["--seed", &dead_seed, "--ready-alone-after", "never"][..], "not joined"),
        (&["--seed", &dead_seed, "--ready-alone-after", "1s"], "has not joined its cluster; run"),
        (&[], "found no other node since it restarted"),
    ] {
        let _isolated_agent = start_agent(args);
        instances.wait_for_warning(warning);
        // The event stream stays silent until the agent is ready.
        if !args.contains(&"never") {
            keys.wait_for_warning(warning);
        }
    }

    register_web(&peer, ":82");
    let _agent = start_agent(&["--listen", &gossip]);
    wait_until("both keys arrive", || {
        let paths = key_paths(&keys.next_json());
        assert!(!paths.is_empty());
        paths.len() == 2
    });
    wait_until("both instances arrive", || {
        let list = instances.next_json();
        assert_ne!(list, json!([]));
        list[1]["port"] == 82
    });
}

#[test]
fn handler_keeps_the_keys_of_a_member_that_the_restarted_agents_have_forgotten() {
    let api = reserve_address().to_string();
    let seed = Agent::start("seed", &[]);
    let agent = Agent::start_with_seed("api-1", &seed, &["--api", &api]);
    let owner = Agent::start_with_seed("owner", &seed, &[]);
    owner.run_cli_ok(&["set", "color", "green"]);
    agent.wait_for_key("owner/color");
    let watch = Watch::start(&agent, &["watch", "color"], "cat");
    assert_eq!(key_paths(&watch.next_json()).len(), 1);
    drop((agent, owner, seed));

    let seed = Agent::start("seed", &[]);
    let agent = Agent::start_with_seed("api-1", &seed, &["--api", &api]);
    watch.wait_for_warning("the keys of owner are unknown");
    let owner = Agent::start_with_seed("owner", &seed, &[]);
    assert_eq!(watch.next_json()[1]["name"], "owner");
    owner.run_cli_ok(&["set", "color", "red"]);
    while key_paths(&watch.next_json()).is_empty() {}
    drop((agent, owner, seed));

    // An agent with a data directory would report the member as missing unless it had been removed.
    let seed = Agent::start("seed", &[]);
    let dir = TempDir::new().unwrap();
    let _agent =
        Agent::start_with_seed("api-1", &seed, &["--api", &api, "--data-dir", dir.path().to_str().unwrap()]);
    while !key_paths(&watch.next_json()).is_empty() {}
}

#[test]
fn mistakes_fail_at_once() {
    let api = reserve_address().to_string();
    let run = |args: &[&str]| run_tidings(&[args, &["--api", &api]].concat());
    run(&["watch", "--exec", " "]).assert_failed(2, "give a shell command");
    run(&["services", "--exec", "cat"]).assert_failed(2, "--watch");
    run(&["watch", "--exec", "cat"]).assert_failed(3, "cannot reach an agent");
}

#[test]
#[ignore = "needs nginx, jq, curl and /dev/full"]
fn manual_example_keeps_an_nginx_upstream_up_to_date() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().to_str().expect("a path in UTF-8");
    let examples = parse_examples(&read_page("docs/proxies.md"));
    let example_with = |text| &examples.iter().find(|example| example.text.contains(text)).expect(text).text;
    let script = example_with("nginx -s reload")
        .replace("/etc/nginx/conf.d", path)
        .replace("\nnginx -", &format!("\nnginx -p {path} -c {path}/conf -"));
    let args: Vec<_> = example_with("--exec").split(' ').skip(1).take_while(|arg| *arg != "--exec").collect();

    let [proxy, first, second] = [(); 3].map(|()| reserve_address());
    let upstream_file = format!("{path}/web-upstream.conf");
    fs::write(&upstream_file, format!("upstream web {{ server {second}; }}")).expect("the file is written");
    let config = format!(
        "daemon off; pid pid; error_log error; events {{}}
         http {{ access_log logs/access; client_body_temp_path b; proxy_temp_path p; fastcgi_temp_path f;
                 uwsgi_temp_path u; scgi_temp_path s; include {upstream_file};
                 server {{ listen {proxy}; location / {{ proxy_pass http://web; }} }}
                 server {{ listen {first}; return 201; }}
                 server {{ listen {second}; return 202; }} }}"
    );
    fs::write(dir.path().join("conf"), config).expect("the file is written");
    fs::create_dir(dir.path().join("logs")).expect("the directory is created");
    let _nginx = start_server(Command::new("nginx").args(["-p", path, "-c", "conf"]), proxy);
    let wait_for_status = |status: u16| {
        // A worker that exits during a reload may drop the connection, which curl reports as status 000.
        let mut curl = Command::new("curl");
        curl.args(["-so", "/dev/null", "--noproxy", "*", "-w", "%{http_code}", &proxy.to_string()]);
        let mut fetch_status = || curl.output().expect("curl runs").stdout;
        wait_until(&format!("nginx responds with {status}"), || {
            fetch_status() == status.to_string().as_bytes()
        });
    };
    wait_for_status(202);

    let agent = Agent::start("api-1", &[]);
    register_web(&agent, &first.to_string());
    let watch = Watch::start(&agent, &args, &format!("(\n{script}\n); code=$?; echo $code; exit $code"));
    assert_eq!(watch.next_line(), "0");
    wait_for_status(201);

    // On a full disk, the handler fails for long enough to reach its longest pause.
    let new_file = format!("{upstream_file}.new");
    symlink("/dev/full", &new_file).expect("the link is created");
    agent.run_cli_ok(&["service", "drain", "web"]);
    for _ in 0..7 {
        assert_ne!(watch.next_line(), "0");
    }
    wait_for_status(201);
    fs::remove_file(&new_file).expect("the link is removed");
    let repaired_at = Instant::now();
    wait_for_status(502);
    assert!(repaired_at.elapsed() < Duration::from_secs(10));

    // The file is written, but nginx cannot be signalled, or cannot open its log and so would reject the reload.
    for (needed_file, maintenance, status) in [("pid", "off", 201), ("logs", "on", 502)] {
        while watch.next_line() != "0" {}
        let [needed, hidden] = [needed_file, "hidden"].map(|name| dir.path().join(name));
        fs::rename(&needed, &hidden).expect("the file is moved");
        agent.run_cli_ok(&["service", "maintenance", "web", maintenance]);
        assert_ne!(watch.next_line(), "0", "{needed_file}");
        fs::rename(&hidden, &needed).expect("the file is moved");
        wait_for_status(status);
    }

    // nginx would refuse the next reload if this address lacked its brackets.
    register_web(&agent, &format!("[::1]:{}", reserve_address().port()));
    register_web(&agent, &second.to_string());
    wait_for_status(202);
    agent.run_cli_ok(&["service", "deregister", "web"]);
    wait_for_status(502);
}

#[test]
fn a_watch_of_one_owner_lists_only_that_node() {
    let ann = Agent::start("ann", &[]);
    let bob = Agent::start_with_seed("bob", &ann, &[]);
    ann.run_cli_ok(&["set", "color", "green"]);
    bob.run_cli_ok(&["set", "color", "red"]);
    ann.wait_for_key("bob/color");
    let nodes = Watch::start(&ann, &["watch", "--prefix", "col", "--owner", "bob"], "cat; echo").next_json();
    assert_eq!((nodes.as_array().map(Vec::len), &nodes[0]["entries"][0]["value"]), (Some(1), &json!("red")));
    Watch::start(&ann, &["watch", "bob/color"], "true").wait_for_warning("`color --owner bob`");

    let args = ["watch", "--owner", "bob", "-o", "jsonl", "--api", &ann.api_endpoint];
    let watch = Process::spawn_reading(tidings_command().args(args));
    let snapshot: String = watch.lines().take_while(|line| !line.contains("synced")).collect();
    assert!(snapshot.contains("red") && !snapshot.contains("ann"), "{snapshot}");
}

#[test]
fn a_watch_outlives_the_replacement_of_its_token() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("token");
    fs::write(&file, "a".repeat(16)).unwrap();
    let token_flag = format!("--api-token-file={}", file.display());
    let agent = Agent::start("a", &[&token_flag, "--api-token-for", "all"]);
    let watch = Watch::start(&agent, &[&WATCH_WEB[..], &[&token_flag]].concat(), "cat");
    assert_eq!(watch.next_json(), json!([]));
    let [old_token, new_token] = ["a", "b"].map(|letter| letter.repeat(16));
    // This is the procedure in the manual: the agent accepts both tokens before a client sends the new one.
    for tokens in [format!("{old_token}\n{new_token}"), new_token] {
        fs::write(&file, tokens).unwrap();
        agent.run_cli_ok(&["reload", &token_flag]);
    }
    agent.run_cli_ok(&["service", "register", "web", "--address", ":80", &token_flag]);
    assert_eq!(watch.next_json()[0]["port"], 80);
}
