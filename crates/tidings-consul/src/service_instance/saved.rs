//! The serialised form of an [`Instance`]. The names of all fields and variants in this file are a stored format.
//!
//! Each check is stored in two parts: a [`SavedCheck`], and [`SavedOptions`] unless those are the defaults. The format
//! has only three kinds of check, so gRPC and script checks are stored as HTTP checks with `grpc://` and `script:`
//! URLs, and their options say what they are.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ConsulService, Instance, SourceFiles};
use crate::health_check::{Check, CheckKind, CheckTls, GrpcTarget, HttpCheckRequest, Status};

#[derive(Serialize, Deserialize)]
pub(super) struct SavedInstance {
    #[serde(flatten)]
    service: ConsulService,
    #[serde(default)]
    checks: Vec<SavedCheck>,
    /// Releases 0.1.1 to 0.1.5 stored some checks here, by check ID, and left a placeholder in `checks`.
    #[serde(default, skip_serializing)]
    extended_checks: BTreeMap<String, SavedCheck>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    check_options: BTreeMap<String, SavedOptions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unfit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_check_ids: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sources: Option<SourceFiles>,
}

#[derive(Serialize, Deserialize)]
struct SavedCheck {
    id: String,
    name: String,
    kind: SavedKind,
    #[serde(rename = "every")]
    interval: Duration,
    #[serde(rename = "limit")]
    timeout: Duration,
    remove_after: Option<Duration>,
    /// The successes before passing, and the failures before critical.
    #[serde(rename = "needed")]
    thresholds: (u16, u16),
    status: Status,
    output: String,
    #[serde(default, rename = "heard")]
    last_heartbeat_at: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum SavedKind {
    Ttl,
    Tcp(String),
    Http {
        url: String,
        method: String,
        headers: BTreeMap<String, Vec<String>>,
        body: String,
        #[serde(rename = "is_any_certificate")]
        skip_verify: bool,
    },
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedOptions {
    grpc: Option<GrpcTarget>,
    #[serde(skip_serializing_if = "Option::is_none")]
    script: Option<Vec<String>>,
    /// Whether a gRPC or TCP check uses TLS. This is never set for an HTTP check, and nor is `tls_skip_verify`.
    use_tls: bool,
    tls_skip_verify: bool,
    tls_server_name: Option<String>,
    disable_redirects: bool,
    failures_before_warning: Option<u16>,
    notes: String,
    max_output_bytes: Option<usize>,
}

impl From<Instance> for SavedInstance {
    fn from(instance: Instance) -> Self {
        let Instance { service, checks, unfit, file_check_ids, sources } = instance;
        let mut saved = Self {
            service,
            checks: Vec::new(),
            extended_checks: BTreeMap::new(),
            check_options: BTreeMap::new(),
            unfit,
            sources: file_check_ids.is_some().then_some(sources),
            file_check_ids,
        };
        for (check, options) in checks.into_iter().map(split_check) {
            if options != SavedOptions::default() {
                saved.check_options.insert(check.id.clone(), options);
            }
            saved.checks.push(check);
        }
        saved
    }
}

impl From<SavedInstance> for Instance {
    fn from(mut saved: SavedInstance) -> Self {
        let restore = |check: SavedCheck| {
            let options = saved.check_options.remove(&check.id).unwrap_or_default();
            join_check(saved.extended_checks.remove(&check.id).unwrap_or(check), options)
        };
        Self {
            service: saved.service,
            checks: saved.checks.into_iter().map(restore).collect(),
            unfit: saved.unfit,
            file_check_ids: saved.file_check_ids,
            sources: saved.sources.unwrap_or_default(),
        }
    }
}

fn split_check(check: Check) -> (SavedCheck, SavedOptions) {
    let Check {
        id,
        name,
        notes,
        kind,
        interval,
        timeout,
        remove_after,
        successes_before_passing,
        failures_before_warning,
        failures_before_critical,
        max_output_bytes,
        status,
        output,
        last_heartbeat_at,
    } = check;
    let (kind, kind_options) = split_kind(kind);
    let thresholds = (successes_before_passing, failures_before_critical);
    (
        SavedCheck {
            id,
            name,
            kind,
            interval,
            timeout,
            remove_after,
            thresholds,
            status,
            output,
            last_heartbeat_at,
        },
        SavedOptions { failures_before_warning, notes, max_output_bytes, ..kind_options },
    )
}

fn split_kind(kind: CheckKind) -> (SavedKind, SavedOptions) {
    let as_http = |url, skip_verify| SavedKind::Http {
        url,
        method: "POST".to_owned(),
        headers: BTreeMap::new(),
        body: String::new(),
        skip_verify,
    };
    let tls_options = |tls: Option<CheckTls>| SavedOptions {
        use_tls: tls.is_some(),
        tls_skip_verify: tls.as_ref().is_some_and(|tls| tls.skip_verify),
        tls_server_name: tls.and_then(|tls| tls.server_name),
        ..SavedOptions::default()
    };
    match kind {
        CheckKind::Ttl => (SavedKind::Ttl, SavedOptions::default()),
        CheckKind::Tcp { address, tls } => (SavedKind::Tcp(address), tls_options(tls)),
        CheckKind::Http(HttpCheckRequest { url, method, headers, body, tls, disable_redirects }) => (
            SavedKind::Http { url, method, headers, body, skip_verify: tls.skip_verify },
            SavedOptions { tls_server_name: tls.server_name, disable_redirects, ..SavedOptions::default() },
        ),
        CheckKind::Grpc { target, tls } => {
            let options = tls_options(tls);
            let url = format!("grpc://{}/{}", target.address, target.service);
            (as_http(url, options.tls_skip_verify), SavedOptions { grpc: Some(target), ..options })
        }
        CheckKind::Script(args) => {
            let url = format!("script:{}", args[0]);
            (as_http(url, false), SavedOptions { script: Some(args), ..SavedOptions::default() })
        }
    }
}

fn join_check(check: SavedCheck, options: SavedOptions) -> Check {
    let (successes_before_passing, failures_before_critical) = check.thresholds;
    Check {
        id: check.id,
        name: check.name,
        kind: join_kind(check.kind, &options),
        notes: options.notes,
        interval: check.interval,
        timeout: check.timeout,
        remove_after: check.remove_after,
        successes_before_passing,
        failures_before_warning: options.failures_before_warning,
        failures_before_critical,
        max_output_bytes: options.max_output_bytes,
        status: check.status,
        output: check.output,
        last_heartbeat_at: check.last_heartbeat_at,
    }
}

fn join_kind(kind: SavedKind, options: &SavedOptions) -> CheckKind {
    let tls_with = |skip_verify| CheckTls { skip_verify, server_name: options.tls_server_name.clone() };
    let tls = options.use_tls.then(|| tls_with(options.tls_skip_verify));
    if let Some(args) = options.script.clone().filter(|args| !args.is_empty()) {
        return CheckKind::Script(args);
    }
    if let Some(target) = options.grpc.clone() {
        return CheckKind::Grpc { target, tls };
    }
    match kind {
        SavedKind::Ttl => CheckKind::Ttl,
        SavedKind::Tcp(address) => CheckKind::Tcp { address, tls },
        SavedKind::Http { url, method, headers, body, skip_verify } => CheckKind::Http(HttpCheckRequest {
            url,
            method,
            headers,
            body,
            tls: tls_with(skip_verify),
            disable_redirects: options.disable_redirects,
        }),
    }
}
