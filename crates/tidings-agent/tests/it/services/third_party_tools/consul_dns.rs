//! Tests HAProxy and nginx with configurations that were written for Consul's DNS interface.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::{start_nginx, start_server, write_temp_file};
use crate::harness::stub_server::RecordingServer;
use crate::harness::wait::wait_until;
use crate::harness::{Agent, http_request, reserve_address};

/// An agent with the instances `blue` and `green` of the service `web`.
struct WebService {
    agent: Agent,
    dns_address: SocketAddr,
    /// The port of both instances. They share it because nginx reads only A records.
    port: u16,
}

impl WebService {
    fn start() -> Self {
        let agent = Agent::start("n1", &["--consul", "127.0.0.1:0", "--dns", "127.0.0.1:0"]);
        let dns_address = agent.dns_address.expect("the agent serves DNS");
        let port = reserve_address().port();
        let service = Self { agent, dns_address, port };
        // One SRV target is a node's name, and the other is an encoded address.
        for (id, ip, address) in [("blue", "127.0.0.1", ""), ("green", "127.0.0.2", "127.0.0.2")] {
            serve_text(TcpListener::bind((ip, port)).expect("the port is free"), id);
            let check = json!({"CheckID": id, "TTL": "1h", "Status": "passing"});
            let body = json!({"Name": "web", "ID": id, "Address": address, "Port": port, "Check": check});
            service.put("service/register", &body.to_string());
        }
        service
    }

    fn put(&self, path: &str, body: &str) {
        let api = self.agent.consul_address.expect("the agent serves the Consul API");
        let request = format!("PUT /v1/agent/{path} HTTP/1.1");
        let response = http_request(api, &request, &[&format!("Host: {api}")], body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.body);
    }

    /// Both instances keep serving throughout, so the proxy can learn their health only from DNS.
    fn assert_proxy_follows_health(&self, proxy: SocketAddr) {
        let wait_for_instances = |expected: &[&str]| {
            wait_until(&format!("requests reach exactly {expected:?}"), || {
                let responses = (0..30).map(|_| http_request(proxy, "GET / HTTP/1.1", &["Host: web"], b""));
                responses.map(|response| response.body).collect::<BTreeSet<_>>().iter().eq(expected)
            });
        };
        wait_for_instances(&["blue", "green"]);
        self.put("check/fail/blue", "");
        wait_for_instances(&["green"]);
        self.put("check/pass/blue", "");
        wait_for_instances(&["blue", "green"]);
    }
}

/// Answers every HTTP request with `text`.
fn serve_text(listener: TcpListener, text: &'static str) {
    let response = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len());
    RecordingServer::start_on(listener, None, move |_| response.clone());
}

#[test]
#[ignore = "needs haproxy"]
fn haproxy_server_template_follows_instance_health() {
    let service = WebService::start();
    for name in ["_web._tcp.service.consul", &format!("web.service.consul:{}", service.port)] {
        let address = reserve_address();
        let config = format!(
            "defaults\n mode http\n timeout connect 2s\n timeout client 60s\n timeout server 60s\n\
             resolvers consul\n nameserver consul {}\n accepted_payload_size 8192\n hold valid 5s\n hold nx 1s\n\
             listen web\n bind {address}\n balance roundrobin\n\
             server-template web 4 {name} resolvers consul resolve-prefer ipv4 init-addr none check\n",
            service.dns_address
        );
        let (_dir, path) = write_temp_file("conf", &config);
        let _haproxy = start_server(Command::new("haproxy").args(["-db", "-f", &path]), address);
        service.assert_proxy_follows_health(address);
    }
}

#[test]
#[ignore = "needs nginx"]
fn nginx_resolver_follows_instance_health() {
    let service = WebService::start();
    let dir = TempDir::new().expect("a directory");
    let address = reserve_address();
    let resolver = format!("resolver {} valid=1s;", service.dns_address);
    let location = format!("set $web web.service.consul; proxy_pass http://$web:{};", service.port);
    let _nginx = start_nginx(dir.path(), &resolver, &location, address);
    service.assert_proxy_follows_health(address);
}
