//! Which addresses have shown that a node is there. Before that, this node sends at most three times as many bytes to
//! an address as came from it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::Cookie;

/// How long a proof holds, and how long a cookie is good at least.
const VALIDATION_LIFETIME: Duration = Duration::from_secs(600);
/// An unproved address gets back at most this many times the bytes that came from it.
const MAX_AMPLIFICATION_FACTOR: usize = 3;
/// How much of what a source sends is answered in an interval, or in a second if that is shorter. It is counted in
/// quarters of a message: a request for pieces counts for one.
const MAX_COST_PER_WINDOW: u32 = 4 * 64;

/// Addresses that were proved, and how much each source sent in the present interval.
#[derive(Debug)]
pub(crate) struct AddressValidator {
    /// The secret that cookies are made with.
    cookie_secret: [u8; 32],
    validated_until: BTreeMap<AddressKey, Moment>,
    cost_by_source: BTreeMap<AddressKey, u32>,
    window_started_at: Moment,
    rate_limit_window: Duration,
    max_addresses: usize,
}

impl AddressValidator {
    /// Keeps `most` addresses at most. Budgets are for `window`, or for a second if that is shorter.
    pub(crate) fn new(rng: &mut Rng, most: usize, window: Duration) -> Self {
        let mut secret = [0; 32];
        secret.chunks_mut(8).for_each(|part| part.copy_from_slice(&rng.next_u64().to_be_bytes()));
        let window = window.min(Duration::from_secs(1));
        let proved = BTreeMap::new();
        let spent = BTreeMap::new();
        let since = Moment::default();
        Self {
            cookie_secret: secret,
            validated_until: proved,
            cost_by_source: spent,
            window_started_at: since,
            rate_limit_window: window,
            max_addresses: most,
        }
    }

    /// `address` is proved, since it answered what was sent there.
    pub(crate) fn mark_validated(&mut self, address: SocketAddr, now: Moment) {
        let source = AddressKey::from_address(address);
        if self.validated_until.len() >= self.max_addresses && !self.validated_until.contains_key(&source) {
            self.validated_until.retain(|_, until| *until > now);
            if self.validated_until.len() >= self.max_addresses {
                self.validated_until.pop_first();
            }
        }
        self.validated_until.insert(source, now + VALIDATION_LIFETIME);
    }

    /// Whether `address` was proved lately.
    pub(crate) fn is_validated(&self, address: SocketAddr, now: Moment) -> bool {
        self.validated_until.get(&AddressKey::from_address(address)).is_some_and(|until| *until > now)
    }

    /// How many bytes may be sent to `address` in answer to the `len` bytes that just came from there.
    pub(crate) fn max_response_bytes(&self, address: SocketAddr, len: usize, now: Moment) -> usize {
        if self.is_validated(address, now) {
            usize::MAX
        } else {
            MAX_AMPLIFICATION_FACTOR.saturating_mul(len)
        }
    }

    /// The cookie of `address`. Nothing is stored for it.
    pub(crate) fn cookie(&self, address: SocketAddr, now: Moment) -> Cookie {
        self.cookie_for_epoch(address, cookie_epoch(now))
    }

    /// `address` shows `cookie`. If that is its own cookie, of this epoch or the one before, the address is proved.
    pub(crate) fn validate_with_cookie(&mut self, address: SocketAddr, cookie: Cookie, now: Moment) {
        let epoch = cookie_epoch(now);
        if [epoch, epoch.wrapping_sub(1)].iter().any(|&epoch| self.cookie_for_epoch(address, epoch) == cookie)
        {
            self.mark_validated(address, now);
        }
    }

    /// The number with which this node offers news to `address`: half of the address's cookie. A request with the same
    /// number can only come from there.
    #[allow(clippy::cast_possible_truncation)]
    pub(crate) fn offer_token(&self, address: SocketAddr, now: Moment) -> u32 {
        self.cookie(address, now).0 as u32
    }

    /// `address` asks with the `number` of an offer. If that is its own number, of this epoch or the one before, the
    /// address is proved.
    #[allow(clippy::cast_possible_truncation)]
    pub(crate) fn validate_with_offer_token(&mut self, address: SocketAddr, number: u32, now: Moment) {
        let epoch = cookie_epoch(now);
        if [epoch, epoch.wrapping_sub(1)]
            .iter()
            .any(|&epoch| self.cookie_for_epoch(address, epoch).0 as u32 == number)
        {
            self.mark_validated(address, now);
        }
    }

    fn cookie_for_epoch(&self, address: SocketAddr, epoch: u64) -> Cookie {
        let mut hash = Sha256::new_with_prefix(self.cookie_secret);
        match address.ip() {
            IpAddr::V4(ip) => hash.update(ip.octets()),
            IpAddr::V6(ip) => hash.update(ip.octets()),
        }
        hash.update(address.port().to_be_bytes());
        hash.update(epoch.to_be_bytes());
        let digest: [u8; 32] = hash.finalize().into();
        Cookie(u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8")))
    }

    /// Takes `quarters` of a message from the budget of `address`. Returns whether there was enough left.
    pub(crate) fn try_spend_budget(&mut self, address: SocketAddr, quarters: u32, now: Moment) -> bool {
        if now.since(self.window_started_at) >= self.rate_limit_window {
            self.cost_by_source.clear();
            self.window_started_at = now;
        }
        let source = AddressKey::from_address(address);
        if self.cost_by_source.len() >= self.max_addresses && !self.cost_by_source.contains_key(&source) {
            return true;
        }
        let spent = self.cost_by_source.entry(source).or_default();
        *spent = spent.saturating_add(quarters);
        *spent <= MAX_COST_PER_WINDOW
    }
}

/// An address as numbers. Each message takes a look-up by it, and comparing socket addresses takes four times as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AddressKey {
    /// IP and port.
    V4(u64),
    /// IP, port, and the scope of the link. The flow label makes no difference.
    V6([u8; 16], u16, u32),
}

impl AddressKey {
    fn from_address(address: SocketAddr) -> Self {
        match address {
            SocketAddr::V4(v4) => Self::V4(u64::from(v4.ip().to_bits()) << 16 | u64::from(v4.port())),
            SocketAddr::V6(v6) => Self::V6(v6.ip().octets(), v6.port(), v6.scope_id()),
        }
    }
}

/// The epoch of a cookie. Each epoch has other cookies.
fn cookie_epoch(now: Moment) -> u64 {
    now.since(Moment::default()).as_secs() / VALIDATION_LIFETIME.as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);
    const BOB: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 2);

    fn after(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_cookie_is_good_for_its_address_and_its_time() {
        let mut proofs = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        let cookie = proofs.cookie(ANN, after(599));
        proofs.validate_with_cookie(BOB, cookie, after(599));
        assert!(!proofs.is_validated(BOB, after(599)));
        proofs.validate_with_cookie(ANN, cookie, after(1_800));
        assert!(!proofs.is_validated(ANN, after(1_800)));
        proofs.validate_with_cookie(ANN, cookie, after(1_199));
        assert!(proofs.is_validated(ANN, after(1_798)) && !proofs.is_validated(ANN, after(1_799)));
        assert_eq!(proofs.max_response_bytes(ANN, 100, after(1_200)), usize::MAX);
        assert_eq!(proofs.max_response_bytes(BOB, 100, after(1_200)), 300);
    }

    #[test]
    fn a_source_has_a_budget_of_its_own() {
        let mut proofs = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        assert!((0..64).all(|_| proofs.try_spend_budget(ANN, 4, after(7))));
        assert!(!proofs.try_spend_budget(ANN, 4, after(7)));
        assert!(proofs.try_spend_budget(BOB, 4, after(7)));
        assert!(proofs.try_spend_budget(ANN, 4, after(8)));
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut proofs = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        for port in 1..1_000 {
            let address = SocketAddr::new(ANN.ip(), port);
            proofs.mark_validated(address, after(0));
            proofs.try_spend_budget(address, 1, after(0));
        }
        assert_eq!((proofs.validated_until.len(), proofs.cost_by_source.len()), (10, 10));
    }
}
