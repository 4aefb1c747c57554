//! Parses the address of a service instance, and explains errors in an instance's definition.
//!
//! The daemon and the client share this code, so that both report a mistake in the same words.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use tidings::services::{InvalidRegistration, LabelError};

use crate::likely_mistakes::describe_lookalike;
use crate::listen_address::add_missing_ipv6_brackets;

/// An error in a user's definition of a service instance, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceDefinitionError {
    pub message: String,
    pub suggested_fix: String,
}

impl InstanceDefinitionError {
    pub fn new(message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { message: message.into(), suggested_fix: fix.into() }
    }

    /// Replaces the suggested fix if the refused `text` has a character that only looks like ASCII.
    #[must_use]
    pub fn with_lookalike_fix(self, text: &str) -> Self {
        Self { suggested_fix: describe_lookalike(text).unwrap_or(self.suggested_fix), ..self }
    }
}

impl fmt::Display for InstanceDefinitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.message, self.suggested_fix)
    }
}

impl From<LabelError> for InstanceDefinitionError {
    fn from(error: LabelError) -> Self {
        let prefix = "a service name or instance ID cannot";
        let message = match error {
            LabelError::Empty => format!("{prefix} be empty"),
            LabelError::TooLong(len) => format!("{prefix} be {len} characters long"),
            LabelError::Character(character) => format!("{prefix} contain {character:?}"),
        };
        Self::new(message, "use 1 to 63 characters from a-z, 0-9 and -")
    }
}

impl From<InvalidRegistration> for InstanceDefinitionError {
    fn from(error: InvalidRegistration) -> Self {
        match error {
            InvalidRegistration::NoPort => Self::new("invalid port 0", "use a port from 1 to 65535"),
            InvalidRegistration::Nowhere(ip) => Self::new(
                format!("{ip} is not an address that clients can connect to"),
                "use the instance's own IP address, or write :PORT to use the node's IP address",
            ),
            InvalidRegistration::NoWeight => Self::new(
                "an instance's weight cannot be 0",
                "use a weight from 1 to 65535; to take an instance out of service, put it in maintenance",
            ),
            InvalidRegistration::TooManyTags(count) => {
                Self::new(format!("the instance has too many tags ({count})"), "use at most 32 tags")
            }
            InvalidRegistration::Text(text) => Self::new(
                format!("invalid tag or zone {text:?}"),
                "use text without control characters, of at most 128 bytes for a tag or 63 bytes for a zone",
            ),
        }
    }
}

/// The host part of a service instance's address.
#[derive(Debug, PartialEq, Eq)]
pub enum Host {
    Ip(IpAddr),
    Hostname(String),
}

/// Parses `HOST:PORT`, `HOST`, `:PORT`, `PORT` or an empty string. Missing parts are returned as `None`.
pub fn parse_host_and_port(text: &str) -> Result<(Option<Host>, Option<u16>), InstanceDefinitionError> {
    let text = text.trim();
    if let Some((_, after_scheme)) = text.split_once("://") {
        let authority = after_scheme.split('/').next().unwrap_or_default();
        let suggestion = if parse_host_and_port(authority).is_ok_and(|(_, port)| port.is_some()) {
            authority
        } else {
            ADDRESS_EXAMPLES
        };
        return Err(InstanceDefinitionError::new(
            format!("the instance's address must be HOST:PORT, but {text:?} is a URL"),
            format!("use {suggestion}"),
        ));
    }
    if let Ok(ip) = text.parse::<Ipv6Addr>() {
        return Ok((Some(Host::Ip(ip.into())), None));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        _ if !text.is_empty() && text.chars().all(|c| c.is_ascii_digit()) => ("", text),
        _ => (text, ""),
    };
    if host.parse::<Ipv6Addr>().is_ok() {
        return Err(InstanceDefinitionError::new(
            format!("the IPv6 address in {text:?} must be in square brackets"),
            address_syntax_hint(text),
        ));
    }
    let port = if port.is_empty() { None } else { Some(parse_port(port)?) };
    if host.is_empty() {
        return Ok((None, port));
    }
    let unbracketed_host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_hostname_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    match unbracketed_host.parse() {
        Ok(ip) => Ok((Some(Host::Ip(ip)), port)),
        // A host with only digits and dots is a mistyped IP address, not a host name.
        Err(_)
            if host.chars().all(is_hostname_char)
                && host.contains(|c: char| !c.is_ascii_digit() && c != '.') =>
        {
            Ok((Some(Host::Hostname(host.to_owned())), port))
        }
        Err(_) => Err(InstanceDefinitionError::new(
            format!("{host:?} is not a valid host name or IP address"),
            format!("use {ADDRESS_EXAMPLES}"),
        )
        .with_lookalike_fix(host)),
    }
}

/// Returns the port of `address`, or an error if it has none. The host is not resolved.
pub fn parse_required_port(address: &str) -> Result<u16, InstanceDefinitionError> {
    parse_host_and_port(address)?.1.ok_or_else(|| missing_port_error(address))
}

/// Builds the error for an `address` that has no port.
pub fn missing_port_error(address: &str) -> InstanceDefinitionError {
    let address = address.trim();
    if address.is_empty() {
        return InstanceDefinitionError::new(
            "the instance's port is missing",
            format!("use {ADDRESS_EXAMPLES}"),
        );
    }
    InstanceDefinitionError::new(format!("the address {address} has no port"), address_syntax_hint(address))
}

/// Suggests how to correct an address that lacks a port, or lacks the brackets around an IPv6 address.
fn address_syntax_hint(text: &str) -> String {
    add_missing_ipv6_brackets(text).map_or_else(
        || format!("use {ADDRESS_EXAMPLES}"),
        |address| format!("use {address}, with the square brackets"),
    )
}

/// Examples of valid addresses, for error messages.
const ADDRESS_EXAMPLES: &str =
    "an address such as 10.0.0.7:8080 or [::1]:8080, or just :8080 for the node's own IP address";

pub fn parse_port(text: &str) -> Result<u16, InstanceDefinitionError> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| {
        InstanceDefinitionError::new(format!("invalid port {text:?}"), "use a port from 1 to 65535")
            .with_lookalike_fix(text)
    })
}
