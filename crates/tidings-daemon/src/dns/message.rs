//! Parses DNS queries and encodes the responses, including EDNS (RFC 6891) and truncation. The
//! `name_resolution` and `consul_zone` modules decide which records a name has.

use std::net::IpAddr;

use domain::base::iana::{Class, ExtendedErrorCode, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AnswerBuilder, StaticCompressor};
use domain::base::name::ToName as _;
use domain::base::{Message, MessageBuilder, Serial, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv};

use super::DnsServer;
use super::records::{DnsLookupResult, DnsName, DnsRecord, Zone};

/// The maximum size of a UDP query, in bytes, as advertised to clients in the OPT record.
pub(super) const ADVERTISED_UDP_PAYLOAD_SIZE: u16 = 1_232;
/// The maximum size of a UDP response, in bytes, if the client advertises no size.
const DEFAULT_UDP_PAYLOAD_SIZE: u16 = 512;
/// The size of an OPT record without options.
const OPT_RECORD_BYTES: usize = 11;
/// The size of the "Stale Answer" extended error option (RFC 8914), which marks a response as possibly out of
/// date.
const STALE_ANSWER_OPTION_BYTES: usize = 6;

/// The TTL of all records. Clients must not cache them, because an instance can fail at any moment.
const RECORD_TTL: Ttl = Ttl::ZERO;

type DnsAnswerBuilder = AnswerBuilder<StaticCompressor<Vec<u8>>>;

/// The transport over which a query arrived, which limits the size of the response.
#[derive(Clone, Copy)]
pub(super) enum DnsTransport {
    Tcp,
    /// UDP, with a size limit that applies even if the client advertises a larger one.
    Udp {
        max_response_bytes: u16,
    },
}

/// The client's EDNS parameters, from the OPT record of its query (RFC 6891). The response has an OPT record
/// only if the query has one.
#[derive(Clone, Copy)]
struct EdnsParams {
    udp_payload_size: u16,
    version: u8,
    /// Whether the client wants DNSSEC records. This server has none, but echoes the flag as RFC 3225
    /// requires.
    dnssec_ok: bool,
}

impl DnsServer {
    /// Builds the encoded response to the DNS message in `bytes`. Returns `None` if the message is not a
    /// query.
    pub(super) async fn build_response(
        &self,
        bytes: &[u8],
        client: IpAddr,
        transport: DnsTransport,
    ) -> Option<Vec<u8>> {
        let message = Message::from_octets(bytes).ok()?;
        if message.header().qr() {
            return None;
        }
        let edns = message.opt().map(|opt| EdnsParams {
            udp_payload_size: opt.udp_payload_size(),
            version: opt.version(),
            dnssec_ok: opt.dnssec_ok(),
        });
        let error_response = |rcode| {
            let builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
            finish_response(builder.start_error(&message, rcode), edns, &[], None, false)
        };
        if message.header().opcode() != Opcode::QUERY {
            return error_response(Rcode::NOTIMP);
        }
        if edns.is_some_and(|edns| edns.version > 0) {
            // The OPT record carries the real error, BADVERS.
            return error_response(Rcode::NOERROR);
        }
        let Ok(question) = message.sole_question() else { return error_response(Rcode::FORMERR) };
        let query_type = question.qtype();
        let is_zone_transfer = matches!(query_type, Rtype::AXFR | Rtype::IXFR);
        if is_zone_transfer || !matches!(question.qclass(), Class::IN | Class::ANY) {
            return error_response(Rcode::REFUSED);
        }
        let name = question.qname().to_vec();
        let Some((zone, mut lookup)) = self.resolve(&name, query_type).await else {
            return error_response(Rcode::REFUSED);
        };
        lookup.hide_loopback_from(client);
        let is_doubtful = matches!(lookup, DnsLookupResult::PossiblyStaleRecords(_));
        let (rcode, mut records) = match lookup {
            DnsLookupResult::Records(records) | DnsLookupResult::PossiblyStaleRecords(records) => {
                (Rcode::NOERROR, records)
            }
            DnsLookupResult::NoSuchName => (Rcode::NXDOMAIN, Vec::new()),
            DnsLookupResult::NotReady => return error_response(Rcode::SERVFAIL),
        };
        records.retain(|record| record.answers(query_type));
        let max_bytes = match transport {
            DnsTransport::Tcp => u16::MAX,
            DnsTransport::Udp { max_response_bytes } => edns
                .map_or(DEFAULT_UDP_PAYLOAD_SIZE, |edns| edns.udp_payload_size)
                .clamp(DEFAULT_UDP_PAYLOAD_SIZE, max_response_bytes),
        };
        let option_bytes = if is_doubtful { STALE_ANSWER_OPTION_BYTES } else { 0 };
        let push_limit =
            usize::from(max_bytes) - if edns.is_some() { OPT_RECORD_BYTES + option_bytes } else { 0 };
        let mut builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
        builder.set_push_limit(push_limit);
        let mut answer = builder.start_answer(&message, rcode).ok()?;
        answer.header_mut().set_aa(true);
        let mut owner_name = &name;
        let all_fit =
            records.iter().all(|record| self.push_record(&mut answer, zone, &mut owner_name, record));
        answer.header_mut().set_tc(!all_fit);
        let authority = records.is_empty().then(|| (zone.apex(), self.soa_record(zone)));
        finish_response(answer, edns, &records, authority, is_doubtful)
    }

    /// Appends a record of `next_owner` to the answer section. A CNAME makes its target the next owner.
    /// Returns `false` if the record does not fit.
    fn push_record<'a>(
        &self,
        answer: &mut DnsAnswerBuilder,
        zone: Zone<'_>,
        next_owner: &mut &'a DnsName,
        record: &'a DnsRecord,
    ) -> bool {
        let owner_name = *next_owner;
        let push_result = match record {
            DnsRecord::Address(IpAddr::V4(ip)) => {
                answer.push((owner_name, Class::IN, RECORD_TTL, A::new(*ip)))
            }
            DnsRecord::Address(IpAddr::V6(ip)) => {
                answer.push((owner_name, Class::IN, RECORD_TTL, Aaaa::new(*ip)))
            }
            DnsRecord::Soa => answer.push((owner_name, Class::IN, RECORD_TTL, self.soa_record(zone))),
            DnsRecord::Ns => {
                answer.push((owner_name, Class::IN, RECORD_TTL, Ns::new(self.name_server(zone))))
            }
            DnsRecord::Srv { weight, port, target } => {
                answer.push((owner_name, Class::IN, RECORD_TTL, Srv::new(1, *weight, *port, &target.name)))
            }
            #[cfg(feature = "consul")]
            DnsRecord::Cname(target) => {
                *next_owner = target;
                answer.push((owner_name, Class::IN, RECORD_TTL, domain::rdata::Cname::new(target)))
            }
        };
        push_result.is_ok()
    }

    /// Returns the zone's SOA record, which accompanies negative responses. Its minimum TTL of zero forbids
    /// caching them (RFC 2308).
    fn soa_record(&self, zone: Zone<'_>) -> Soa<DnsName> {
        let [hour, day] = [3_600, 86_400].map(Ttl::from_secs);
        Soa::new(self.name_server(zone), zone.mailbox(), Serial(1), hour, hour, day, Ttl::ZERO)
    }

    /// Returns the DNS name of this agent's node, which is the zone's name server.
    fn name_server(&self, zone: Zone<'_>) -> DnsName {
        zone.node_name(self.node.name().as_str()).unwrap_or_else(|| zone.apex())
    }
}

/// Appends the authority and additional sections, and returns the encoded response. `authority` is the SOA
/// record for a response that has no `records`.
fn finish_response(
    answer: DnsAnswerBuilder,
    edns: Option<EdnsParams>,
    records: &[DnsRecord],
    authority: Option<(DnsName, Soa<DnsName>)>,
    is_doubtful: bool,
) -> Option<Vec<u8>> {
    let mut authority_section = answer.authority();
    if let Some((apex, soa)) = authority {
        // The response means the same without the SOA record, so the record is left out if it does not fit.
        let _ = authority_section.push((apex, Class::IN, RECORD_TTL, soa));
    }
    let mut additional_section = authority_section.additional();
    // The addresses of the SRV targets save the client another query. Those that do not fit are left out.
    let mut srv_targets: Vec<_> = records.iter().filter_map(DnsRecord::srv_target).collect();
    srv_targets.sort_unstable();
    srv_targets.dedup();
    for (name, ip) in srv_targets {
        let _ = match ip {
            IpAddr::V4(ip) => additional_section.push((name, Class::IN, RECORD_TTL, A::new(ip))),
            IpAddr::V6(ip) => additional_section.push((name, Class::IN, RECORD_TTL, Aaaa::new(ip))),
        };
    }
    additional_section.clear_push_limit();
    if let Some(edns) = edns {
        additional_section
            .opt(|opt| {
                opt.set_udp_payload_size(ADVERTISED_UDP_PAYLOAD_SIZE);
                opt.set_dnssec_ok(edns.dnssec_ok);
                if edns.version > 0 {
                    opt.set_rcode(OptRcode::BADVERS);
                }
                if is_doubtful {
                    // This cannot fail, because the option has no text that could be too long.
                    let _ = opt.extended_error::<[u8; 0]>(ExtendedErrorCode::STALE_ANSWER, None);
                }
                Ok(())
            })
            .ok()?;
    }
    Some(additional_section.finish().into_target())
}
