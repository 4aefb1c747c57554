//! Address validation and per-source rate limits, which keep a node from amplifying traffic towards a spoofed
//! address.
//!
//! As in QUIC (RFC 9000, section 8), a node responds to an unvalidated address with at most three times the
//! bytes that it received. A peer validates its address by responding to a request, or by echoing a stateless
//! cookie. There are no connections here, so validation is per IP and port, and expires after ten minutes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::types::rng::Rng;
use crate::types::time::Moment;
use crate::wire::message::Cookie;
use crate::wire::transport::DatagramMetadata;

/// The time for which an address stays validated. This is also the length of a cookie epoch, so a cookie is
/// valid for at least this long.
const VALIDATION_LIFETIME: Duration = Duration::from_secs(600);
/// The maximum ratio of response bytes to request bytes for an address that is not validated.
const MAX_AMPLIFICATION_FACTOR: usize = 3;
/// The total cost of requests that one source address may send per rate limit window. An ordinary request
/// costs 4. A cheap one, such as a request for pieces of a large delta, costs 1.
const MAX_REQUEST_COST_PER_WINDOW: u32 = 4 * 64;

/// The validated peer addresses, and the request cost that each source address has used in the current rate
/// limit window.
#[derive(Debug)]
pub(crate) struct AddressValidator {
    /// The random secret from which cookies are derived.
    cookie_secret: [u8; 32],
    validated_until: BTreeMap<PackedSocketAddr, Moment>,
    request_cost_by_source: BTreeMap<PackedSocketAddr, u32>,
    window_started_at: Moment,
    rate_limit_window: Duration,
    max_addresses: usize,
}

impl AddressValidator {
    /// Creates a validator that tracks at most `max_addresses` addresses. Rate limits reset every
    /// `rate_limit_window`, or every second if that is shorter.
    pub(crate) fn new(rng: &mut Rng, max_addresses: usize, rate_limit_window: Duration) -> Self {
        let mut cookie_secret = [0; 32];
        for chunk in cookie_secret.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_be_bytes());
        }
        let rate_limit_window = rate_limit_window.min(Duration::from_secs(1));
        Self {
            cookie_secret,
            validated_until: BTreeMap::new(),
            request_cost_by_source: BTreeMap::new(),
            window_started_at: Moment::default(),
            rate_limit_window,
            max_addresses,
        }
    }

    /// Marks `address` as validated for [`VALIDATION_LIFETIME`], because it has shown that it receives what
    /// this node sends there.
    pub(crate) fn mark_validated(&mut self, address: SocketAddr, now: Moment) {
        let address_key = PackedSocketAddr::from_address(address);
        if self.validated_until.len() >= self.max_addresses
            && !self.validated_until.contains_key(&address_key)
        {
            self.validated_until.retain(|_, expires_at| *expires_at > now);
            if self.validated_until.len() >= self.max_addresses {
                self.validated_until.pop_first();
            }
        }
        self.validated_until.insert(address_key, now + VALIDATION_LIFETIME);
    }

    /// Returns whether `address` was validated within the last [`VALIDATION_LIFETIME`].
    pub(crate) fn is_validated(&self, address: SocketAddr, now: Moment) -> bool {
        self.validated_until
            .get(&PackedSocketAddr::from_address(address))
            .is_some_and(|expires_at| *expires_at > now)
    }

    /// Returns the maximum size of the response to a request of `request_len` bytes from `address`. There is
    /// no limit for a validated address.
    pub(crate) fn max_response_bytes(&self, address: SocketAddr, request_len: usize, now: Moment) -> usize {
        if self.is_validated(address, now) {
            usize::MAX
        } else {
            MAX_AMPLIFICATION_FACTOR.saturating_mul(request_len)
        }
    }

    /// Returns the current cookie for `address`. Cookies are derived from a secret, so no state is stored for
    /// them.
    pub(crate) fn cookie(&self, address: SocketAddr, now: Moment) -> Cookie {
        self.cookie_for_epoch(address, cookie_epoch(now))
    }

    /// Validates `address` if `cookie` is the cookie for that address in the current or the previous epoch.
    pub(crate) fn validate_with_cookie(&mut self, address: SocketAddr, cookie: Cookie, now: Moment) {
        let epoch = cookie_epoch(now);
        if [epoch, epoch.wrapping_sub(1)].iter().any(|&epoch| self.cookie_for_epoch(address, epoch) == cookie)
        {
            self.mark_validated(address, now);
        }
    }

    /// Returns the exchange id for rumors sent to `address`, which is the low half of its cookie. A request
    /// that echoes this token must come from a peer that receives datagrams at that address.
    #[allow(clippy::cast_possible_truncation)]
    pub(crate) fn rumor_token(&self, address: SocketAddr, now: Moment) -> u32 {
        self.cookie(address, now).0 as u32
    }

    /// Validates `address` if `offer_token` is the token that rumors to that address carried in the current
    /// or the previous cookie epoch.
    #[allow(clippy::cast_possible_truncation)]
    pub(crate) fn validate_with_rumor_token(&mut self, address: SocketAddr, offer_token: u32, now: Moment) {
        let epoch = cookie_epoch(now);
        if [epoch, epoch.wrapping_sub(1)]
            .iter()
            .any(|&epoch| self.cookie_for_epoch(address, epoch).0 as u32 == offer_token)
        {
            self.mark_validated(address, now);
        }
    }

    fn cookie_for_epoch(&self, address: SocketAddr, epoch: u64) -> Cookie {
        let mut hasher = Sha256::new_with_prefix(self.cookie_secret);
        match address.ip() {
            IpAddr::V4(ip) => hasher.update(ip.octets()),
            IpAddr::V6(ip) => hasher.update(ip.octets()),
        }
        hasher.update(address.port().to_be_bytes());
        hasher.update(epoch.to_be_bytes());
        let digest: [u8; 32] = hasher.finalize().into();
        Cookie(u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8")))
    }

    /// Charges `cost` to the rate limit of `address`, where an ordinary request costs 4. Returns whether the
    /// request is within the limit. If the table of addresses is full, requests from untracked addresses are
    /// allowed.
    pub(crate) fn try_charge_rate_limit(&mut self, address: SocketAddr, cost: u32, now: Moment) -> bool {
        if now.since(self.window_started_at) >= self.rate_limit_window {
            self.request_cost_by_source.clear();
            self.window_started_at = now;
        }
        let address_key = PackedSocketAddr::from_address(address);
        if self.request_cost_by_source.len() >= self.max_addresses
            && !self.request_cost_by_source.contains_key(&address_key)
        {
            return true;
        }
        let total_cost = self.request_cost_by_source.entry(address_key).or_default();
        *total_cost = total_cost.saturating_add(cost);
        *total_cost <= MAX_REQUEST_COST_PER_WINDOW
    }

    /// Returns the maximum size of the response to `received`, in bytes.
    pub(crate) fn max_reply_bytes(&self, received: &DatagramMetadata) -> usize {
        self.max_response_bytes(received.source_address, received.datagram_len, received.now.moment)
    }
}

/// A socket address in a form that is cheap to compare. Every message needs a map lookup, and comparing
/// `SocketAddr` values takes four times as long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PackedSocketAddr {
    /// An IPv4 address and a port, packed into one integer.
    V4(u64),
    /// An IPv6 address, a port and a scope id. The flow label is ignored.
    V6([u8; 16], u16, u32),
}

impl PackedSocketAddr {
    fn from_address(address: SocketAddr) -> Self {
        match address {
            SocketAddr::V4(v4) => Self::V4(u64::from(v4.ip().to_bits()) << 16 | u64::from(v4.port())),
            SocketAddr::V6(v6) => Self::V6(v6.ip().octets(), v6.port(), v6.scope_id()),
        }
    }
}

/// Returns the number of the cookie epoch that contains `now`. All cookies change with each epoch.
fn cookie_epoch(now: Moment) -> u64 {
    now.since(Moment::default()).as_secs() / VALIDATION_LIFETIME.as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS_A: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);
    const ADDRESS_B: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 2);

    fn at_seconds(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn cookie_is_bound_to_one_address_and_expires() {
        let mut validator = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        let cookie = validator.cookie(ADDRESS_A, at_seconds(599));
        validator.validate_with_cookie(ADDRESS_B, cookie, at_seconds(599));
        assert!(!validator.is_validated(ADDRESS_B, at_seconds(599)));
        validator.validate_with_cookie(ADDRESS_A, cookie, at_seconds(1_800));
        assert!(!validator.is_validated(ADDRESS_A, at_seconds(1_800)));
        validator.validate_with_cookie(ADDRESS_A, cookie, at_seconds(1_199));
        assert!(
            validator.is_validated(ADDRESS_A, at_seconds(1_798))
                && !validator.is_validated(ADDRESS_A, at_seconds(1_799))
        );
        assert_eq!(validator.max_response_bytes(ADDRESS_A, 100, at_seconds(1_200)), usize::MAX);
        assert_eq!(validator.max_response_bytes(ADDRESS_B, 100, at_seconds(1_200)), 300);
    }

    #[test]
    fn rate_limits_each_source_address_separately() {
        let mut validator = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        assert!((0..64).all(|_| validator.try_charge_rate_limit(ADDRESS_A, 4, at_seconds(7))));
        assert!(!validator.try_charge_rate_limit(ADDRESS_A, 4, at_seconds(7)));
        assert!(validator.try_charge_rate_limit(ADDRESS_B, 4, at_seconds(7)));
        assert!(validator.try_charge_rate_limit(ADDRESS_A, 4, at_seconds(8)));
    }

    #[test]
    fn bounds_the_number_of_tracked_addresses() {
        let mut validator = AddressValidator::new(&mut Rng::new(1), 10, Duration::from_secs(60));
        for port in 1..1_000 {
            let address = SocketAddr::new(ADDRESS_A.ip(), port);
            validator.mark_validated(address, at_seconds(0));
            validator.try_charge_rate_limit(address, 1, at_seconds(0));
        }
        assert_eq!((validator.validated_until.len(), validator.request_cost_by_source.len()), (10, 10));
    }
}
