//! Tests the `sd_notify` messages that the agent sends to a supervisor such as systemd.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::harness::Agent;

#[test]
fn agent_sends_timeout_extensions_then_ready_then_watchdog_pings() {
    let dir = tempfile::tempdir().expect("a directory");
    let socket_path = dir.path().join("notify");
    let notify_socket = UnixDatagram::bind(&socket_path).expect("the socket is bound");
    notify_socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a time");
    let next_notification = || {
        let mut bytes = [0; 256];
        let len = notify_socket.recv(&mut bytes).expect("the agent writes a message");
        String::from_utf8_lossy(&bytes[..len]).into_owned()
    };
    // This seed never responds, so the agent is not ready until the second agent contacts it.
    let silent_seed = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port is free");
    let seed = silent_seed.local_addr().expect("it is bound").to_string();
    let script = format!("NOTIFY_SOCKET={} WATCHDOG_USEC=300000 exec \"$0\" \"$@\"", socket_path.display());
    let agent = Agent::start_via_shell(&script, "api-1", &["--seed", &seed, "--ready-alone-after", "never"]);
    assert_eq!(next_notification(), "EXTEND_TIMEOUT_USEC=60000000\n");
    let _peer = Agent::start_with_seed("api-2", &agent, &[]);
    assert_eq!(
        [next_notification(), next_notification(), next_notification()],
        ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"]
    );
}
