//! Slots and eviction at one port.

use super::*;

fn port(max: usize) -> Arc<Connections> {
    Arc::new(Connections::new("clients", max, PortMetrics::default()))
}

fn slot(port: &Arc<Connections>) -> Poll<Option<ConnectionSlot>> {
    slot_of(port, None)
}

fn slot_of(port: &Arc<Connections>, sender: Option<IpAddr>) -> Poll<Option<ConnectionSlot>> {
    port.poll_slot(sender, &mut Context::from_waker(Waker::noop()))
}

fn free_slot(port: &Arc<Connections>) -> ConnectionSlot {
    match slot(port) {
        Poll::Ready(Some(slot)) => slot,
        other => panic!("{other:?}"),
    }
}

#[test]
fn full_port_first_evicts_connections_that_have_never_sent_anything() {
    let port = port(2);
    let idle = free_slot(&port);
    idle.set_protocol_known();
    let silent = free_slot(&port);
    assert!(slot(&port).is_pending());
    assert!(silent.check().is_err() && idle.check().is_ok());
    assert!(slot(&port).is_pending(), "only one connection is evicted at a time");
    assert!(idle.check().is_ok());
    drop(silent);
    let _third = free_slot(&port);
    assert_eq!(port.counts().open.get(), 2);
    assert_eq!(port.counts().evicted.get(), 1);
}

#[test]
fn full_port_does_not_evict_a_connection_with_a_request_in_progress() {
    let port = port(1);
    let served = free_slot(&port);
    let request = served.client_connection().begin_request();
    assert!(matches!(slot(&port), Poll::Ready(None)), "the new connection is refused");
    assert_eq!(port.counts().refused.get(), 1);
    drop(request);
    let member = served.member_streams().begin();
    assert!(matches!(slot(&port), Poll::Ready(None)), "a member's connection stays");
    drop(member);
    assert!(slot(&port).is_pending());
    assert!(served.check_and_wait(&Context::from_waker(Waker::noop())).is_err());
}

#[test]
fn full_port_evicts_its_oldest_health_probe_connection_to_admit_a_new_one() {
    let all = Connections::new("clients", 1, PortMetrics::default());
    let port = Arc::new(Connections { spare_max: 2, ..all });
    let served = free_slot(&port);
    let _request = served.client_connection().begin_request();
    let (oldest, newer) = (free_slot(&port), free_slot(&port));
    let _held = oldest.client_connection().begin_request();
    let grpc = free_slot(&port);
    assert!(oldest.check().is_err() && newer.check().is_ok());
    newer.set_http2(true);
    assert!(newer.check().is_ok(), "a local HTTP/2 connection keeps its spare slot");
    served.set_http2(false);
    grpc.set_http2(false);
    assert!(grpc.check().is_err() && served.check().is_ok());
    assert_eq!(port.counts().refused.get(), 2);
    let _last = free_slot(&port);
    assert!(
        matches!(slot(&port), Poll::Ready(None)),
        "too many evicted connections are still open"
    );
    drop(served);
    assert!(!free_slot(&port).state.is_spare, "spare slots do not count against the limit");
}

#[test]
fn port_limits_the_number_of_connections_from_one_ip_address() {
    let all = Connections::new("clients", 9, PortMetrics::default());
    let port = Arc::new(Connections { per_address_max: 2, ..all });
    let slot = |address: &str| match slot_of(&port, address.parse().ok()) {
        Poll::Ready(slot) => slot,
        Poll::Pending => panic!("the port has room"),
    };
    let held = [slot("10.0.0.1"), slot("::ffff:10.0.0.1"), slot("fd00::1"), slot("fd00::2")];
    assert!(held.iter().all(Option::is_some));
    assert!(slot("10.0.0.1").is_none() && slot("fd00::3").is_none());
    assert_eq!((port.counts().refused_per_address.get(), port.counts().refused.get()), (2, 0));
    assert!(slot("10.0.0.2").is_some() && slot("fd00:0:0:1::1").is_some());
    drop(held);
    assert!(slot("10.0.0.1").is_some());
    assert!(port.lock().addresses.is_empty(), "addresses without connections are forgotten");
}

#[test]
fn full_port_evicts_the_connection_that_has_been_idle_longest() {
    let port = port(3);
    let all = [free_slot(&port), free_slot(&port), free_slot(&port)];
    for (active_ms, slot) in [(3, &all[0]), (1, &all[1]), (2, &all[2])] {
        slot.set_protocol_known();
        slot.state.active_ms.store(active_ms, Ordering::Relaxed);
    }
    port.shrink();
    assert!(all[1].check().is_err() && all[0].check().is_ok() && all[2].check().is_ok());
    drop(all);
    let _two = [free_slot(&port), free_slot(&port)];
    assert!(slot(&port).is_pending(), "shrinking lowered the limit to two slots");
}
