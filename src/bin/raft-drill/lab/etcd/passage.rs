//! What each fault does to the bytes that pass the proxy.

use crate::lab::faults::Kind;
use crate::lab::history::Fault;
use std::time::Duration;

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hop {
    Peers { from: usize, to: usize },
    Request(usize),
    Response(usize),
}

/// The delay that `fault` adds on `hop` in a cluster of `size` voters, or `None` if it
/// blocks `hop`.
fn delay(fault: &Fault, hop: Hop, size: usize) -> Option<Duration> {
    let (is_held, is_late) = match hop {
        Hop::Peers { from, to } => {
            let touches = fault.concerns(from) || fault.concerns(to);
            let half = |member: usize| match (member + size - fault.member?) % size {
                _ if member >= size => None,
                1 => None,
                offset => Some(matches!(offset, 2 | 3)),
            };
            let is_held = match fault.kind {
                Kind::Partition | Kind::LoseQuorum => touches,
                Kind::OneWay => fault.concerns(to),
                Kind::Bridge => half(from).zip(half(to)).is_some_and(|(a, b)| a != b),
                _ => false,
            };
            (is_held, fault.kind == Kind::PeerDelay && touches)
        }
        Hop::Request(member) | Hop::Response(member) => {
            let is = |kind| fault.kind == kind && fault.concerns(member);
            (is(Kind::Silent), is(Kind::ClientDelay))
        }
    };
    (!is_held).then_some(if is_late { fault.delay } else { Duration::ZERO })
}

/// The total delay that the `active` faults add on `hop`, or `None` if any of them blocks `hop`.
pub fn passage(active: &[Fault], hop: Hop, size: usize) -> Option<Duration> {
    active.iter().map(|fault| delay(fault, hop, size)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::Kind;
    use crate::lab::history::Fault;

    /// Lists the links that the fault blocks. For example, "01" is the link from member 0 to 1.
    fn cut(kind: Kind, member: Option<usize>, size: usize) -> String {
        let active = [Fault::sample(kind, member, 0, 1)];
        let pairs = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
        let held = pairs.filter(|&(from, to)| {
            from != to && passage(&active, Hop::Peers { from, to }, size).is_none()
        });
        held.map(|(from, to)| format!("{from}{to}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn network_fault_blocks_only_the_intended_peer_links() {
        assert_eq!(cut(Kind::Partition, Some(1), 3), "01 10 12 21");
        assert_eq!(cut(Kind::OneWay, Some(1), 3), "01 21");
        assert_eq!(cut(Kind::Bridge, Some(2), 3), "12 21");
        assert_eq!(cut(Kind::Bridge, Some(0), 5), "02 03 20 24 30 34 42 43");
        assert_eq!(cut(Kind::LoseQuorum, None, 3), "01 02 10 12 20 21");
        assert_eq!(cut(Kind::Silent, Some(1), 3), "");
    }

    #[test]
    fn proxy_delay_is_the_sum_of_all_active_delay_faults() {
        let late = Fault::sample(Kind::ClientDelay, None, 0, 1);
        let active = [late.clone(), late, Fault::sample(Kind::Silent, Some(1), 0, 1)];
        assert_eq!(passage(&active, Hop::Request(0), 3), Some(Duration::from_millis(200)));
        assert_eq!(passage(&active, Hop::Response(1), 3), None);
        assert_eq!(passage(&active, Hop::Peers { from: 0, to: 1 }, 3), Some(Duration::ZERO));
    }
}
