//! Limits on each client's request rate and concurrent requests.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::table::RateLimit;

/// Clients that are tracked per Ingress, besides those with a request in progress.
const MAX_CLIENTS: usize = 10_000;

/// The usage of one Ingress, by client address.
#[derive(Default)]
pub struct Limiter(Mutex<HashMap<IpAddr, Usage>>);

#[derive(Clone, Copy)]
struct Usage {
    /// For the rates per second and per minute: when the client's requests so far would be due at that rate (GCRA).
    due: [Instant; 2],
    active: u32,
}

/// An IPv6 host can use any address of its /64, so that counts as one client.
fn key(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V4(_) => client,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

impl Limiter {
    /// Counts a request unless it exceeds a limit. If it returns true, call [`Self::release`] when the request ends.
    pub(super) fn acquire(&self, limit: &RateLimit, client: IpAddr, now: Instant) -> bool {
        let mut clients = self.0.lock();
        if clients.len() >= MAX_CLIENTS && clients.len() == clients.capacity() {
            clients.retain(|_, usage| usage.active > 0 || usage.due.iter().any(|due| *due > now));
            if clients.len() > MAX_CLIENTS / 2 {
                clients.retain(|_, usage| usage.active > 0);
            }
        }
        let usage = clients.entry(key(client)).or_insert(Usage { due: [now; 2], active: 0 });
        if limit.connections.is_some_and(|most| usage.active >= most) {
            return false;
        }
        let mut updated = Usage { active: usage.active + 1, ..*usage };
        let rates = [(limit.per_second, Duration::from_secs(1)), (limit.per_minute, Duration::from_secs(60))];
        for (due, (rate, period)) in updated.due.iter_mut().zip(rates) {
            let Some(interval) = rate.and_then(|rate| period.checked_div(rate)) else { continue };
            if due.saturating_duration_since(now) > period.saturating_mul(limit.burst_multiplier) {
                return false;
            }
            *due = now.max(*due) + interval;
        }
        *usage = updated;
        true
    }

    pub(super) fn release(&self, client: IpAddr) {
        if let Some(usage) = self.0.lock().get_mut(&key(client)) {
            usage.active = usage.active.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_admitted_and_then_the_rate() {
        let limit = RateLimit { per_second: Some(2), burst_multiplier: 5, ..RateLimit::default() };
        let (limiter, start) = (Limiter::default(), Instant::now());
        let admitted = |client: u8, millis| {
            let (client, now) = (IpAddr::from([10, 0, 0, client]), start + Duration::from_millis(millis));
            (0..100).filter(|_| limiter.acquire(&limit, client, now)).count()
        };
        assert_eq!([admitted(1, 0), admitted(1, 499), admitted(1, 500), admitted(1, 2500)], [11, 0, 1, 4]);
        assert_eq!(admitted(2, 2500), 11);
    }

    #[test]
    fn the_number_of_tracked_clients_is_bounded() {
        let limit = RateLimit { per_minute: Some(1), connections: Some(1), ..RateLimit::default() };
        let (limiter, now, busy) = (Limiter::default(), Instant::now(), IpAddr::from([192, 0, 2, 1]));
        assert!(limiter.acquire(&limit, busy, now));
        for number in 0..4 * MAX_CLIENTS as u32 {
            let client = IpAddr::from(number.to_be_bytes());
            assert!(limiter.acquire(&limit, client, now));
            limiter.release(client);
        }
        assert!(limiter.0.lock().len() < 2 * MAX_CLIENTS);
        assert!(!limiter.acquire(&limit, busy, now + Duration::from_secs(3600)));
    }

    #[test]
    fn an_ipv6_subnet_is_one_client() {
        let (connections, exempt) = (Some(1), Vec::new());
        let limit = RateLimit { per_second: None, per_minute: None, connections, burst_multiplier: 1, exempt };
        let (limiter, now) = (Limiter::default(), Instant::now());
        let client = |subnet, host| IpAddr::from([0x2001, 0xdb8, 0, subnet, 0, 0, 0, host]);
        let admitted = [client(1, 1), client(1, 2), client(2, 1)].map(|client| limiter.acquire(&limit, client, now));
        assert_eq!(admitted, [true, false, true]);
        limiter.release(client(1, 1));
        assert!(limiter.acquire(&limit, client(1, 2), now));
    }
}
