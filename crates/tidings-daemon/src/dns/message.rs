//! Reads questions, and writes answers.

use std::net::IpAddr;

use domain::base::iana::{Class, ExtendedErrorCode, Opcode, OptRcode, Rcode};
use domain::base::message_builder::{AnswerBuilder, StaticCompressor};
use domain::base::name::{Name, ToLabelIter as _, ToName as _};
use domain::base::{Message, MessageBuilder, Serial, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, Srv};

use super::Dns;
use super::names::{DOMAIN, Found, Record};

/// How large a question over UDP may be, as clients are told.
pub(super) const LARGEST_QUESTION: u16 = 1_232;
/// How large an answer over UDP may be if the client names no size.
const USUAL: u16 = 512;
/// The size of an OPT record without options, and that of the option which says that an answer may be out of date (RFC
/// 8914).
const OPT: usize = 11;
const DOUBT: usize = 6;

/// Clients must not keep an answer, since an instance can fail at any moment.
const LASTS: Ttl = Ttl::ZERO;

type Answer = AnswerBuilder<StaticCompressor<Vec<u8>>>;

/// How a question came, which says how large its answer may be.
#[derive(Clone, Copy)]
pub(super) enum Way {
    Stream,
    /// An answer has no more than so many bytes, even if the client takes more.
    Datagram {
        most: u16,
    },
}

/// What a question says of its sender by an OPT record (RFC 6891). The answer has such a record if the
/// question has.
#[derive(Clone, Copy)]
struct Sender {
    size: u16,
    version: u8,
    /// Whether it wants signatures. There are none, and the answer repeats the wish (RFC 3225).
    wants_signatures: bool,
}

impl Dns {
    /// The answer to a message. `None` if the message is no question.
    pub(super) async fn answer(&self, bytes: &[u8], way: Way) -> Option<Vec<u8>> {
        let message = Message::from_octets(bytes).ok()?;
        if message.header().qr() {
            return None;
        }
        let sender = message.opt().map(|opt| Sender {
            size: opt.udp_payload_size(),
            version: opt.version(),
            wants_signatures: opt.dnssec_ok(),
        });
        let fail = |rcode| {
            let builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
            finish(builder.start_error(&message, rcode), sender, &[], None, false)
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
        let found = if is_internet { self.find(&labels, question.qtype()).await } else { Found::NotOurs };
        let is_doubtful = matches!(found, Found::Doubtful(_));
        let (rcode, records) = match found {
            Found::Records(records) | Found::Doubtful(records) => (Rcode::NOERROR, records),
            Found::NoSuchName => (Rcode::NXDOMAIN, Vec::new()),
            Found::NotOurs => return fail(Rcode::REFUSED),
            Found::Unknown => return fail(Rcode::SERVFAIL),
        };
        let size = match way {
            Way::Stream => u16::MAX,
            Way::Datagram { most } => sender.map_or(USUAL, |sender| sender.size).clamp(USUAL, most),
        };
        let options = if is_doubtful { DOUBT } else { 0 };
        let room = usize::from(size) - if sender.is_some() { OPT + options } else { 0 };
        let mut builder = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
        builder.set_push_limit(room);
        let mut answer = builder.start_answer(&message, rcode).ok()?;
        answer.header_mut().set_aa(true);
        let owner = question.qname().to_vec();
        let whole = records.iter().all(|record| self.push(&mut answer, &owner, record));
        answer.header_mut().set_tc(!whole);
        finish(answer, sender, &records, records.is_empty().then(|| self.authority()), is_doubtful)
    }

    /// Adds a record. Returns whether it had room.
    fn push(&self, answer: &mut Answer, owner: &Name<Vec<u8>>, record: &Record) -> bool {
        let pushed = match record {
            Record::Address(IpAddr::V4(ip)) => answer.push((owner, Class::IN, LASTS, A::new(*ip))),
            Record::Address(IpAddr::V6(ip)) => answer.push((owner, Class::IN, LASTS, Aaaa::new(*ip))),
            Record::Authority => answer.push((owner, Class::IN, LASTS, self.authority())),
            Record::NameServer => answer.push((owner, Class::IN, LASTS, Ns::new(self.name_server()))),
            Record::Service { weight, port, .. } => {
                let Some((name, _)) = record.target() else { return false };
                answer.push((owner, Class::IN, LASTS, Srv::new(1, *weight, *port, name)))
            }
        };
        pushed.is_ok()
    }

    /// The record that stands beside a "no". It says that the "no" holds for no time (RFC 2308).
    fn authority(&self) -> Soa<Name<Vec<u8>>> {
        let [hour, day] = [3_600, 86_400].map(Ttl::from_secs);
        Soa::new(self.name_server(), domain(), Serial(1), hour, hour, day, Ttl::ZERO)
    }

    /// The name of the agent's own node.
    fn name_server(&self) -> Name<Vec<u8>> {
        let name = format!("{}.node.{DOMAIN}.", self.node.name());
        // Some names of nodes can't be names of DNS.
        Name::vec_from_str(&name).unwrap_or_else(|_| domain())
    }
}

/// Adds what follows the `records` of an answer. Without records, that is the domain's own one.
fn finish(
    answer: Answer,
    sender: Option<Sender>,
    records: &[Record],
    authority: Option<Soa<Name<Vec<u8>>>>,
    is_doubtful: bool,
) -> Option<Vec<u8>> {
    let mut rest = answer.authority();
    if let Some(authority) = authority {
        // Without room for it, the answer says the same.
        let _ = rest.push((domain(), Class::IN, LASTS, authority));
    }
    let mut rest = rest.additional();
    // The addresses of the SRV targets save the client another question. Those that do not fit are left out.
    let mut targets: Vec<_> = records.iter().filter_map(Record::target).collect();
    targets.sort_unstable_by_key(|(_, ip)| *ip);
    targets.dedup_by_key(|(_, ip)| *ip);
    for (name, ip) in targets {
        let _ = match ip {
            IpAddr::V4(ip) => rest.push((name, Class::IN, LASTS, A::new(ip))),
            IpAddr::V6(ip) => rest.push((name, Class::IN, LASTS, Aaaa::new(ip))),
        };
    }
    rest.clear_push_limit();
    if let Some(sender) = sender {
        rest.opt(|opt| {
            opt.set_udp_payload_size(LARGEST_QUESTION);
            opt.set_dnssec_ok(sender.wants_signatures);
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

fn domain() -> Name<Vec<u8>> {
    Name::vec_from_str(DOMAIN).expect("it is a label")
}
