//! Parses the DNS names that Consul defines, such as `primary.db.service.dc1.consul`.

/// What a name under `consul.` refers to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConsulName<'a> {
    Service {
        service: &'a str,
        tag: Option<String>,
        /// The name of one of the instances' ports.
        port: Option<&'a str>,
    },
    Node(String),
    /// An IP address in hexadecimal.
    Address(&'a str),
    /// A name without records that has subdomains, such as `service.consul`.
    EmptyNonTerminal,
    OtherDatacenter,
}

impl<'a> ConsulName<'a> {
    /// Parses the lower-case labels before `consul`. Returns `None` if they have no supported form.
    pub(super) fn parse(labels: &[&'a str], local_datacenter: &str) -> Option<Self> {
        Self::parse_classic(labels, local_datacenter)
            .or_else(|| Self::parse_labelled(labels, local_datacenter))
    }

    /// Parses the newer form, in which pairs such as `admin.port` and `dc1.dc` follow the name.
    fn parse_labelled(mut labels: &[&'a str], local_datacenter: &str) -> Option<Self> {
        let mut port_name = None;
        let mut is_local = true;
        loop {
            labels = match *labels {
                [ref rest @ .., name, "port"] => {
                    port_name = Some(name);
                    rest
                }
                [ref rest @ .., name, kind @ ("dc" | "ns" | "ap" | "peer" | "sg")] => {
                    is_local &= match kind {
                        "dc" => name.eq_ignore_ascii_case(local_datacenter),
                        "ns" | "ap" => name == "default",
                        _ => false,
                    };
                    rest
                }
                ["port" | "dc" | "ns" | "ap" | "peer" | "sg"] => return Some(Self::EmptyNonTerminal),
                _ => break,
            };
        }
        match Self::parse_local(labels)? {
            Self::Service { .. } | Self::Node(_) if !is_local => Some(Self::OtherDatacenter),
            Self::Service { service, tag, .. } => Some(Self::Service { service, tag, port: port_name }),
            name @ (Self::Node(_) | Self::Address(_) | Self::EmptyNonTerminal | Self::OtherDatacenter) => {
                Some(name)
            }
        }
    }

    /// Parses the form in which only the name of a datacentre may follow.
    fn parse_classic(labels: &[&'a str], local_datacenter: &str) -> Option<Self> {
        let (datacenter, rest) = labels.split_last()?;
        if datacenter.eq_ignore_ascii_case(local_datacenter) {
            return Self::parse_local(rest).or_else(|| Self::parse_local(labels));
        }
        Self::parse_local(labels).or_else(|| match Self::parse_local(rest)? {
            address @ Self::Address(_) => Some(address),
            Self::EmptyNonTerminal => None,
            Self::Service { .. } | Self::Node(_) | Self::OtherDatacenter => Some(Self::OtherDatacenter),
        })
    }

    /// Parses a name without a datacentre.
    fn parse_local(labels: &[&'a str]) -> Option<Self> {
        Some(match *labels {
            [] | ["service" | "node" | "addr"] => Self::EmptyNonTerminal,
            [protocol] if protocol.starts_with('_') => Self::EmptyNonTerminal,
            // In Consul's RFC 2782 names, every protocol but `_tcp` is a tag.
            [service, protocol] | [service, protocol, "service"]
                if service.starts_with('_') && protocol.starts_with('_') =>
            {
                let tag = (protocol != "_tcp").then(|| protocol[1..].to_owned());
                Self::Service { service: &service[1..], tag, port: None }
            }
            [service, "service"] => Self::Service { service, tag: None, port: None },
            [ref tag @ .., service, "service"] => {
                Self::Service { service, tag: Some(tag.join(".")), port: None }
            }
            [ref node @ .., "node"] => Self::Node(node.join(".")),
            [address, "addr"] => Self::Address(address),
            _ => return None,
        })
    }
}
