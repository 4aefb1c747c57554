//! Runs Traefik's catalogue provider on one of two machines, while the other one is lost.

use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::NamespacedHosts;
use crate::harness::process::Process;
use crate::harness::wait::poll_until_ok;

/// Serves the text `name` on `port` of `host`.
fn start_backend(hosts: &mut NamespacedHosts, dir: &TempDir, (host, port): (&str, &str), name: &str) {
    let root = dir.path().join(name);
    std::fs::create_dir(&root).unwrap();
    std::fs::write(root.join("index.html"), name).unwrap();
    // The module `http.server` looks up its host's name when it starts, which takes long without DNS.
    let script = "import http.server as h, socketserver as s, sys; \
                  s.TCPServer(('', int(sys.argv[1])), h.SimpleHTTPRequestHandler).serve_forever()";
    let mut server = hosts.command(host, "python3");
    hosts.spawn_piped(server.args(["-c", script, port]).current_dir(root).stderr(Stdio::null()));
}

fn start_traefik(hosts: &NamespacedHosts, refresh_flag: &str) -> Process {
    let mut traefik = hosts.command("a", "traefik");
    traefik.args(["--global.checknewversion=false", "--entrypoints.web.address=127.0.0.1:80", refresh_flag]);
    Process::spawn(traefik.stdout(Stdio::null()).stderr(Stdio::null()))
}

fn get(hosts: &NamespacedHosts, service: &str) -> String {
    let args = ["-s", "-m", "1", "-H", &format!("Host: {service}"), "http://127.0.0.1/"];
    String::from_utf8(hosts.command("a", "curl").args(args).output().unwrap().stdout).unwrap()
}

#[track_caller]
fn wait_for_route(hosts: &NamespacedHosts, service: &str, backend: &str, after: &str) {
    let started_at = Instant::now();
    poll_until_ok(Duration::from_secs(30), || {
        let body = get(hosts, service);
        if body == backend { Ok(()) } else { Err(format!("after {after}, {service} answers {body:?}")) }
    });
    println!("{:>5} ms until {service} reaches {backend} after {after}", started_at.elapsed().as_millis());
}

fn register(hosts: &NamespacedHosts, host: &str, service: &str, port: &str) {
    let address = format!(":{port}");
    assert!(
        hosts
            .run(host, &["service", "register", service, "--id", port, "--address", &address])
            .status
            .success()
    );
}

fn follows_the_survivor_of_two(refresh_flag: &str) {
    let dir = TempDir::new().unwrap();
    let mut hosts = NamespacedHosts::on_one_switch("traefik", &["a", "b"]);
    for host in ["a", "b"] {
        let data_dir = dir.path().join(host);
        let flags = ["--seed", "10.9.0.1", "--seed", "10.9.0.2", "--consul", "127.0.0.1:8500", "--data-dir"];
        hosts.start_agent(host, &[&flags[..], &[data_dir.to_str().unwrap()]].concat());
    }
    start_backend(&mut hosts, &dir, ("a", "8001"), "shop-1");
    start_backend(&mut hosts, &dir, ("a", "8002"), "shop-2");
    start_backend(&mut hosts, &dir, ("b", "8001"), "wiki");
    start_backend(&mut hosts, &dir, ("a", "8003"), "blog");
    hosts.wait_for_output("a", &["members"], "2 live");
    hosts.wait_for_output("b", &["members"], "2 live");
    register(&hosts, "a", "shop", "8001");
    register(&hosts, "b", "wiki", "8001");
    // The second instance of `blog` gives a wrong answer, which shows whether Traefik still uses it.
    register(&hosts, "a", "blog", "8003");
    register(&hosts, "b", "blog", "8001");
    let traefik = start_traefik(&hosts, refresh_flag);
    wait_for_route(&hosts, "wiki", "wiki", "the start");
    wait_for_route(&hosts, "blog", "wiki", "the start");
    let move_shop = |number: u8, after: &str| {
        register(&hosts, "a", "shop", &format!("800{number}"));
        let old_id = format!("800{}", 3 - number);
        assert!(hosts.run("a", &["service", "deregister", "shop", "--id", &old_id]).status.success());
        wait_for_route(&hosts, "shop", &format!("shop-{number}"), after);
    };

    hosts.run_script(
        "ip netns exec @b nft 'table ip f { chain i { type filter hook input priority 0; tcp dport != 8001 drop; meta l4proto udp drop; }; chain o { type filter hook output priority 0; meta l4proto udp drop; }; }'",
    );
    while !String::from_utf8_lossy(&hosts.run("a", &["members"]).stdout).contains("1 unreachable") {
        assert_eq!(get(&hosts, "wiki"), "wiki");
    }
    move_shop(2, "the agents lost contact");
    assert_eq!([(); 4].map(|()| get(&hosts, "blog")), ["blog"; 4]);
    assert_eq!(get(&hosts, "wiki"), "wiki");
    drop(traefik);
    let traefik = start_traefik(&hosts, refresh_flag);
    wait_for_route(&hosts, "wiki", "wiki", "Traefik restarted");

    hosts.run_script("ip -n @switch link set port-b down");
    move_shop(1, "the machine was disconnected");
    drop(traefik);
    let _traefik = start_traefik(&hosts, refresh_flag);
    move_shop(2, "Traefik restarted");
    assert!(hosts.run("a", &["restart"]).status.success());
    assert!(hosts.run("a", &["remove", "b"]).status.success());
    move_shop(1, "the agent restarted and the machine was removed");
    assert!(hosts.run("a", &["restart"]).status.success());
    move_shop(2, "the agent restarted again");
}

#[test]
#[ignore = "needs root, ip, nft and traefik"]
fn real_consul_client_traefik_polls_the_survivor_of_two() {
    follows_the_survivor_of_two("--providers.consulcatalog.refreshinterval=1s");
}

#[test]
#[ignore = "needs root, ip, nft and traefik"]
fn real_consul_client_traefik_watches_the_survivor_of_two() {
    follows_the_survivor_of_two("--providers.consulcatalog.watch=true");
}
