//! Describes the agent's machine for `/v1/agent/host`.

use serde_json::{Value, json};
use tidings_api::timestamps::unix_time_ms;

/// Returns the machine's name, operating system and memory. Facts that are not available are `null`.
pub(super) fn collect() -> Value {
    let meminfo = read_proc_file("meminfo").unwrap_or_default();
    let memory_bytes = |label: &str| {
        let amount = meminfo.lines().find_map(|line| line.strip_prefix(label))?;
        amount.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
    };
    json!({
        "CollectionTime": unix_time_ms().saturating_mul(1_000_000),
        "Host": {
            "hostname": read_proc_file("sys/kernel/hostname"),
            "kernelVersion": read_proc_file("sys/kernel/osrelease"),
            "os": std::env::consts::OS,
        },
        "Memory": {
            "total": memory_bytes("MemTotal:"),
            "available": memory_bytes("MemAvailable:"),
            "free": memory_bytes("MemFree:"),
        },
        "CPU": null,
        "Disk": null,
        "Errors": null,
    })
}

/// Reads a file under `/proc`. These files are in memory, so reading them does not block the runtime.
fn read_proc_file(path: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/{path}")).ok().map(|text| text.trim().to_owned())
}
