//! Renders the definition of a service instance for each API, and writes a host's definition files.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use anyhow::Result;
use serde_json::{Value, json};

use crate::cluster::name_resolver::{LOOPBACK_NAME, host_name};
use crate::cluster::service_layout::{
    CHECK_INTERVAL_SECS, CHECK_TIMEOUT_SECS, CheckKind, DefinitionSource, HostNames,
};
use crate::results::run_history::Node;
use crate::test_run::{HostedService, TestRun};

/// By how many seconds every other edit of a TTL check lengthens its TTL.
pub(crate) const TTL_EDIT_SECS: f64 = 1.0;

pub(crate) fn config_file(run: &TestRun, host: Node) -> PathBuf {
    run.output_dir.join(format!("{host}.toml"))
}

pub(crate) fn consul_config_dir(run: &TestRun, host: Node) -> PathBuf {
    run.output_dir.join(format!("{host}.consul.d"))
}

/// Writes the current definitions of those instances of `host` that are registered through files.
pub(crate) fn write_files(run: &TestRun, host: Node) -> Result<()> {
    let _files_guard = run.lock_definition_files(host);
    let mut service_tables = String::new();
    let mut consul_services = Vec::new();
    for hosted in run.services_on(host) {
        match hosted.instance.source {
            DefinitionSource::NativeFile => {
                writeln!(service_tables, "[[service]]\nname = \"{}\"", hosted.instance.service)?;
                // All fields are plain strings, which JSON and TOML write alike.
                for (field, value) in native_definition(hosted).as_object().into_iter().flatten() {
                    writeln!(service_tables, "{field} = {value}")?;
                }
            }
            DefinitionSource::ConsulFile => consul_services.push(consul_definition(hosted)),
            DefinitionSource::NativeApi | DefinitionSource::ConsulApi => {}
        }
    }
    replace_file(&config_file(run, host), &service_tables)?;
    let consul_dir = consul_config_dir(run, host);
    fs::create_dir_all(&consul_dir)?;
    replace_file(&consul_dir.join("services.json"), &json!({"services": consul_services}).to_string())
}

/// Replaces a file atomically, because a starting agent may read it at any time.
fn replace_file(path: &Path, content: &str) -> Result<()> {
    let temporary_path = path.with_extension("new");
    fs::write(&temporary_path, content)?;
    Ok(fs::rename(temporary_path, path)?)
}

pub(crate) fn native_definition(hosted: &HostedService) -> Value {
    let HostedService { port, instance, .. } = hosted;
    let mut definition = json!({"address": format!("{}:{port}", address_host(hosted))});
    if instance.check == CheckKind::Ttl {
        let extra_secs = f64::from(hosted.revision.load(Ordering::Relaxed) % 2) * TTL_EDIT_SECS;
        definition["check"] = format!("ttl:{}s", instance.ttl_secs() + extra_secs).into();
    } else {
        definition["check"] = check_url(hosted).into();
        definition["every"] = format!("{CHECK_INTERVAL_SECS}s").into();
        definition["timeout"] = format!("{CHECK_TIMEOUT_SECS}s").into();
    }
    if let Some(secs) = instance.remove_after_secs() {
        definition["remove_after"] = format!("{secs}s").into();
    }
    definition
}

pub(crate) fn consul_definition(hosted: &HostedService) -> Value {
    let HostedService { port, instance, .. } = hosted;
    let mut check = json!({
        "HTTP": check_url(hosted),
        "Interval": format!("{CHECK_INTERVAL_SECS}s"),
        "Timeout": format!("{CHECK_TIMEOUT_SECS}s"),
    });
    if let Some(secs) = instance.remove_after_secs() {
        check["DeregisterCriticalServiceAfter"] = format!("{secs}s").into();
    }
    json!({
        "ID": port.to_string(),
        "Name": instance.service,
        "Address": address_host(hosted),
        "Port": port,
        "Check": check,
    })
}

/// Returns the host in the instance's address, which is empty for the address of its node.
fn address_host(hosted: &HostedService) -> String {
    match hosted.instance.host_names {
        HostNames::AddressAndCheck => host_name(hosted.instance.node),
        HostNames::None | HostNames::CheckOnly => String::new(),
    }
}

fn check_url(hosted: &HostedService) -> String {
    let host = match hosted.instance.host_names {
        HostNames::None => "127.0.0.1".to_owned(),
        HostNames::AddressAndCheck => host_name(hosted.instance.node),
        HostNames::CheckOnly => LOOPBACK_NAME.to_owned(),
    };
    format!("http://{host}:{}/health/{}", hosted.port, hosted.revision.load(Ordering::Relaxed))
}
