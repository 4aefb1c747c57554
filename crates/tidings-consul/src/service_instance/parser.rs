//! Parses and validates the definition of a service instance, apart from its checks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{ConsulService, Locality, ServicePort, TaggedAddress, Weights};
use crate::error::RequestError;
use crate::json_fields::JsonFields;
use crate::warnings::Warnings;

/// Removes the fields that describe the service from a registration, and parses them.
pub(super) fn take_service(
    fields: &mut JsonFields,
    warnings: &mut Warnings,
) -> Result<ConsulService, RequestError> {
    let name = fields.take_string("name")?;
    if name.trim().is_empty() {
        return Err(RequestError::bad_request("Missing service name"));
    }
    reject_service_mesh(fields)?;
    fields.discard(&["token"]);
    let ports = warnings.or_default(take_ports(fields));
    let default_port = ports.iter().find(|port| port.default).map_or(0, |port| port.port);
    Ok(ConsulService {
        id: fields.take_optional_string("id")?.unwrap_or_else(|| name.clone()),
        name,
        tags: fields.take_string_list("tags")?,
        meta: fields.take_string_map("meta")?,
        address: take_address(fields, warnings)?,
        port: Some(fields.take_u16("port", 0)?).filter(|port| *port != 0).unwrap_or(default_port),
        ports,
        socket_path: warnings.or_default(fields.take_string("socketpath")),
        tagged_addresses: take_tagged_addresses(fields)?,
        weights: take_weights(fields, warnings)?,
        enable_tag_override: warnings.or_default(fields.take_bool("enabletagoverride")),
        locality: warnings.or_default(take_locality(fields)),
        reason: String::new(),
    })
}

fn reject_service_mesh(fields: &mut JsonFields) -> Result<(), RequestError> {
    let is_typical = ["", "typical"].contains(&fields.take_string("kind")?.as_str());
    let has_connect = fields.has_non_empty_field("connect");
    let mut connect = fields.take_object("connect").ok().flatten().unwrap_or_default();
    // Even an empty `SidecarService` asks for a proxy, with default settings.
    let has_sidecar = connect.take_object("sidecarservice")?.is_some();
    if !is_typical || has_sidecar || has_connect || fields.has_non_empty_field("proxy") {
        let reason = "Tidings has no service mesh: register the service without Kind, Connect and Proxy";
        return Err(RequestError::permission_denied(reason));
    }
    Ok(())
}

fn take_address(fields: &mut JsonFields, warnings: &mut Warnings) -> Result<String, RequestError> {
    let address = fields.take_string("address")?;
    let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() else { return Ok(address) };
    // Go prints the address of a listener on all interfaces in this form, which earlier releases accepted.
    if ip.is_unspecified() && address.starts_with('[') {
        warnings.push(format!("clients cannot connect to {address}, so the node's address is used instead"));
        return Ok(String::new());
    }
    if ip.is_unspecified() || ip.is_multicast() {
        return Err(RequestError::bad_request("Invalid service address"));
    }
    Ok(address)
}

fn take_tagged_addresses(fields: &mut JsonFields) -> Result<BTreeMap<String, TaggedAddress>, RequestError> {
    let mut addresses = BTreeMap::new();
    for (tag, mut entry) in fields.take_object_map("taggedaddresses")? {
        let address = entry.take_string("address")?;
        addresses.insert(tag, TaggedAddress { address, port: entry.take_u16("port", 0)? });
    }
    Ok(addresses)
}

fn take_ports(fields: &mut JsonFields) -> Result<Vec<ServicePort>, RequestError> {
    let parse_port = |mut entry: JsonFields| {
        Ok(ServicePort {
            name: entry.take_string("name")?,
            port: entry.take_u16("port", 0)?,
            default: entry.take_bool("default")?,
        })
    };
    fields.take_object_list("ports")?.into_iter().map(parse_port).collect()
}

fn take_locality(fields: &mut JsonFields) -> Result<Option<Locality>, RequestError> {
    let Some(mut locality) = fields.take_object("locality")? else { return Ok(None) };
    Ok(Some(Locality { region: locality.take_string("region")?, zone: locality.take_string("zone")? }))
}

fn take_weights(fields: &mut JsonFields, warnings: &mut Warnings) -> Result<Weights, RequestError> {
    let Some(mut weights) = fields.take_object("weights")?.filter(|weights| !weights.is_empty()) else {
        return Ok(Weights::default());
    };
    let passing = weights.take_u16("passing", 1)?;
    if passing == 0 {
        warnings.push("the passing weight 0 counts as 1: use maintenance mode to stop traffic");
    }
    Ok(Weights { passing: passing.max(1), warning: weights.take_u16("warning", 0)? })
}
