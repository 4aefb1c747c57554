//! Reads questions, and writes answers.

use std::net::IpAddr;

use domain::base::iana::{Class, ExtendedErrorCode, Opcode, OptRcode, Rcode};
use domain::base::message_builder::{AnswerBuilder, StaticCompressor};
use domain::base::name::{Name, ToLabelIter as _, ToName as _};
use domain::base::{Message, MessageBuilder, Serial, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv};

use super::DnsServer;
use super::names::{DOMAIN, DnsLookup, DnsRecord};

/// How large a question over UDP may be, as clients are told.
pub(super) const ADVERTISED_UDP_PAYLOAD_SIZE: u16 = 1_232;
/// How large an answer over UDP may be if the client names no size.
const DEFAULT_UDP_PAYLOAD_SIZE: u16 = 512;
/// The size of an OPT record without options, and that of the option which says that an answer may be out of date (RFC
/// 8914).
const OPT_RECORD_BYTES: usize = 11;
const STALE_ANSWER_OPTION_BYTES: usize = 6;

/// Clients must not keep an answer, since an instance can fail at any moment.
const RECORD_TTL: Ttl = Ttl::ZERO;

type DnsAnswerBuilder = AnswerBuilder<StaticCompressor<Vec<u8>>>;

/// How a question came, which says how large its answer may be.
#[derive(Clone, Copy)]
pub(super) enum DnsTransport {
    Tcp,
    /// An answer has no more than so many bytes, even if the client takes more.
    Udp {
        max_response_bytes: u16,
    },
}

/// What a question says of its sender by an OPT record (RFC 6891). The answer has such a record if the
/// question has.
#[derive(Clone, Copy)]
struct EdnsParams {
    udp_payload_size: u16,
    version: u8,
    /// Whether it wants signatures. There are none, and the answer repeats the wish (RFC 3225).
    dnssec_ok: bool,
}

impl DnsServer {
    /// The answer to a message. `None` if the message is no question.
    pub(super) async fn build_response(&self, bytes: &[u8], way: DnsTransport) -> Option<Vec<u8>> {
        let message = Message::from_octets(bytes).ok()?;
        if message.header().qr() {
            return None;
        }
        let sender = message.opt().map(|opt| EdnsParams {
            udp_payload_size: opt.udp_payload_size(),
            version: opt.version(),
            dnssec_ok: opt.dnssec_ok(),
        });
        let fail = |rcode| {
            let builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
            finish_response(builder.start_error(&message, rcode), sender, &[], None, false)
        };
        if message.header().opcode() != Opcode::QUERY {
            return fail(Rcode::NOTIMP);
        }
        if sender.is_some_and(|sender| sender.version > 0) {
            // The OPT record says why.
            return fail(Rcode::NOERROR);
        }
        let Ok(question) = message.sole_question() else { return fail(Rcode::FORMERR) };
        let labels: Vec<String> = question
            .qname()
            .iter_labels()
            .filter(|label| !label.is_root())
            .map(|label| String::from_utf8_lossy(label.as_slice()).to_ascii_lowercase())
            .collect();
        let is_internet = matches!(question.qclass(), Class::IN | Class::ANY);
        let found = if is_internet {
            self.resolve_name(&labels, question.qtype()).await
        } else {
            DnsLookup::OutsideZone
        };
        let is_doubtful = matches!(found, DnsLookup::DoubtfulRecords(_));
        let (rcode, records) = match found {
            DnsLookup::Records(records) | DnsLookup::DoubtfulRecords(records) => (Rcode::NOERROR, records),
            DnsLookup::NoSuchName => (Rcode::NXDOMAIN, Vec::new()),
            DnsLookup::OutsideZone => return fail(Rcode::REFUSED),
            DnsLookup::NotReady => return fail(Rcode::SERVFAIL),
        };
        let size = match way {
            DnsTransport::Tcp => u16::MAX,
            DnsTransport::Udp { max_response_bytes: most } => sender
                .map_or(DEFAULT_UDP_PAYLOAD_SIZE, |sender| sender.udp_payload_size)
                .clamp(DEFAULT_UDP_PAYLOAD_SIZE, most),
        };
        let options = if is_doubtful { STALE_ANSWER_OPTION_BYTES } else { 0 };
        let room = usize::from(size) - if sender.is_some() { OPT_RECORD_BYTES + options } else { 0 };
        let mut builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
        builder.set_push_limit(room);
        let mut answer = builder.start_answer(&message, rcode).ok()?;
        answer.header_mut().set_aa(true);
        let owner = question.qname().to_vec();
        let whole = records.iter().all(|record| self.push_record(&mut answer, &owner, record));
        answer.header_mut().set_tc(!whole);
        finish_response(answer, sender, &records, records.is_empty().then(|| self.soa_record()), is_doubtful)
    }

    /// Adds a record. Returns whether it had room.
    fn push_record(&self, answer: &mut DnsAnswerBuilder, owner: &Name<Vec<u8>>, record: &DnsRecord) -> bool {
        let pushed = match record {
            DnsRecord::Address(IpAddr::V4(ip)) => answer.push((owner, Class::IN, RECORD_TTL, A::new(*ip))),
            DnsRecord::Address(IpAddr::V6(ip)) => answer.push((owner, Class::IN, RECORD_TTL, Aaaa::new(*ip))),
            DnsRecord::Soa => answer.push((owner, Class::IN, RECORD_TTL, self.soa_record())),
            DnsRecord::Ns => answer.push((owner, Class::IN, RECORD_TTL, Ns::new(self.name_server()))),
            DnsRecord::Srv { weight, port, .. } => {
                let Some((name, _)) = record.srv_target() else { return false };
                answer.push((owner, Class::IN, RECORD_TTL, Srv::new(1, *weight, *port, name)))
            }
        };
        pushed.is_ok()
    }

    /// The record that stands beside a "no". It says that the "no" holds for no time (RFC 2308).
    fn soa_record(&self) -> Soa<Name<Vec<u8>>> {
        let [hour, day] = [3_600, 86_400].map(Ttl::from_secs);
        Soa::new(self.name_server(), zone_apex(), Serial(1), hour, hour, day, Ttl::ZERO)
    }

    /// The name of the agent's own node.
    fn name_server(&self) -> Name<Vec<u8>> {
        let name = format!("{}.node.{DOMAIN}.", self.node.name());
        // Some names of nodes can't be names of DNS.
        Name::vec_from_str(&name).unwrap_or_else(|_| zone_apex())
    }
}

/// Adds what follows the `records` of an answer. Without records, that is the domain's own one.
fn finish_response(
    answer: DnsAnswerBuilder,
    sender: Option<EdnsParams>,
    records: &[DnsRecord],
    authority: Option<Soa<Name<Vec<u8>>>>,
    is_doubtful: bool,
) -> Option<Vec<u8>> {
    let mut rest = answer.authority();
    if let Some(authority) = authority {
        // Without room for it, the answer says the same.
        let _ = rest.push((zone_apex(), Class::IN, RECORD_TTL, authority));
    }
    let mut rest = rest.additional();
    // The addresses of the SRV targets save the client another question. Those that do not fit are left out.
    let mut targets: Vec<_> = records.iter().filter_map(DnsRecord::srv_target).collect();
    targets.sort_unstable_by_key(|(_, ip)| *ip);
    targets.dedup_by_key(|(_, ip)| *ip);
    for (name, ip) in targets {
        let _ = match ip {
            IpAddr::V4(ip) => rest.push((name, Class::IN, RECORD_TTL, A::new(ip))),
            IpAddr::V6(ip) => rest.push((name, Class::IN, RECORD_TTL, Aaaa::new(ip))),
        };
    }
    rest.clear_push_limit();
    if let Some(sender) = sender {
        rest.opt(|opt| {
            opt.set_udp_payload_size(ADVERTISED_UDP_PAYLOAD_SIZE);
            opt.set_dnssec_ok(sender.dnssec_ok);
            if sender.version > 0 {
                opt.set_rcode(OptRcode::BADVERS);
            }
            if is_doubtful {
                // That cannot fail: the option has no text that could be too long.
                let _ = opt.extended_error::<[u8; 0]>(ExtendedErrorCode::STALE_ANSWER, None);
            }
            Ok(())
        })
        .ok()?;
    }
    Some(rest.finish().into_target())
}

fn zone_apex() -> Name<Vec<u8>> {
    Name::vec_from_str(DOMAIN).expect("it is a label")
}
