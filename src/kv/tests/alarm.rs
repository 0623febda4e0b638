//! Tests which commands an alarm forbids, and who can clear an alarm.

use super::*;
use crate::kv::{
    ALARMS_MAX, Alarm, AlarmAction, AlarmKind, AlarmRequest, LeaseGrantRequest, LeaseId,
    LeaseRevokeRequest, SnapshotCursor, SnapshotLoader,
};

fn request(action: AlarmAction, member: u64, kind: AlarmKind, automatic: bool) -> Command {
    Command::Alarm(AlarmRequest { action, alarm: Alarm { member, kind }, automatic })
}

fn raise(node: &mut Node, member: u64, kind: AlarmKind, automatic: bool) -> Vec<Alarm> {
    affected_alarms(node.apply(request(AlarmAction::Raise, member, kind, automatic)))
}

fn clear(node: &mut Node, member: u64, kind: AlarmKind, automatic: bool) -> Vec<Alarm> {
    affected_alarms(node.apply(request(AlarmAction::Clear, member, kind, automatic)))
}

fn affected_alarms(response: Result<Response, Error>) -> Vec<Alarm> {
    let Ok(Response::Alarm(response)) = response else { panic!("{response:?}") };
    response.alarms
}

fn outcomes(node: &mut Node) -> [Option<Error>; 6] {
    let put_op = RequestOp::Put(put("t", "v"));
    let delete_op = RequestOp::DeleteRange(delete("t", ""));
    let branch = |op| TxnRequest { success: vec![op], ..TxnRequest::default() };
    let revision = node.revision();
    [
        Command::Put(put("k", "v")),
        Command::Txn(branch(put_op)),
        Command::LeaseGrant(LeaseGrantRequest { id: LeaseId(revision), ttl_s: 9 }),
        Command::Txn(branch(delete_op)),
        Command::DeleteRange(delete("k", "")),
        Command::Compact(CompactionRequest { revision }),
    ]
    .map(|command| node.apply(command).err())
}

#[test]
fn nospace_alarm_refuses_puts_and_allows_deletes() {
    let mut node = Node::with(&["t"]);
    let alarm = Alarm { member: 3, kind: AlarmKind::NoSpace };
    assert_eq!(raise(&mut node, 3, AlarmKind::NoSpace, true), [alarm]);
    let full = Some(Error::NoSpace);
    assert_eq!(outcomes(&mut node), [full, full, full, None, None, None]);
    assert_eq!(clear(&mut node, 3, AlarmKind::NoSpace, true), [alarm]);
    assert_eq!(clear(&mut node, 3, AlarmKind::NoSpace, true), []);
    node.put("k", "v");
}

#[test]
fn corrupt_alarm_blocks_changes_until_disarmed() {
    let mut node = Node::with(&["k"]);
    let lease = LeaseGrantRequest { id: LeaseId(5), ttl_s: 9 };
    node.apply(Command::LeaseGrant(lease)).unwrap();
    for (member, automatic) in [(0, true), (2, false)] {
        raise(&mut node, member, AlarmKind::Corrupt, automatic);
        let revision = node.revision();
        assert_eq!(outcomes(&mut node), [Some(Error::Corrupt); 6]);
        let revoke = LeaseRevokeRequest { id: LeaseId(5), expired_in: None };
        assert_eq!(node.apply(Command::LeaseRevoke(revoke)), Err(Error::Corrupt));
        assert_eq!(node.revision(), revision);
        clear(&mut node, member, AlarmKind::Corrupt, false);
    }
    raise(&mut node, 2, AlarmKind::Corrupt, true);
    // A `CORRUPT` alarm that the cluster itself raised for one member stops only that member, so
    // this put succeeds.
    node.put("k", "v");
}

#[test]
fn member_cannot_clear_an_alarm_that_a_client_raised() {
    let mut node = Node::new();
    let alarm = Alarm { member: 1, kind: AlarmKind::NoSpace };
    raise(&mut node, 1, AlarmKind::NoSpace, true);
    raise(&mut node, 1, AlarmKind::NoSpace, false);
    assert_eq!(clear(&mut node, 1, AlarmKind::NoSpace, true), []);
    assert_eq!(clear(&mut node, 1, AlarmKind::Corrupt, false), []);
    assert_eq!(node.machine.store().alarms().collect::<Vec<_>>(), [(alarm, false)]);
    assert_eq!(clear(&mut node, 1, AlarmKind::NoSpace, false), [alarm]);
    assert_eq!(node.machine.store().alarms().count(), 0);
}

#[test]
fn snapshot_preserves_the_maximum_number_of_active_alarms() {
    let mut node = Node::with(&["k"]);
    for member in 0..ALARMS_MAX as u64 {
        raise(&mut node, member, AlarmKind::NoSpace, member % 2 == 0);
    }
    let one_more = request(AlarmAction::Raise, 9999, AlarmKind::Corrupt, false);
    assert_eq!(node.apply(one_more), Err(Error::TooManyAlarms));
    raise(&mut node, 7, AlarmKind::NoSpace, false);
    let store = node.machine.store();
    let mut cursor = SnapshotCursor::new(store);
    let mut loader = SnapshotLoader::new();
    while let Some(chunk) = cursor.next_chunk(store, 500).unwrap() {
        loader.chunk(&chunk).unwrap();
    }
    let again = loader.finish().unwrap();
    assert!(again.alarms().eq(store.alarms()));
}
