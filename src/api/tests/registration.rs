//! Tests of the gRPC service `proto.NodeRegistration`.

use super::*;
use crate::api::peer::admission::{Admission, Policy};
use crate::api::peer::call_back::CallBack;
use crate::api::peer::callers::Callers;
use crate::api::peer::membership::Guards;
use crate::proto::node::{RequestVoteArgs, Signal};

/// The guards of a member that has met no peer, and whose settings restrict nothing.
pub(super) fn guards() -> Guards {
    let root_hash = Box::new(|| Box::pin(async { None }) as _);
    Guards {
        callers: Callers::new(|_, _| false),
        admission: Admission::new(Policy::default(), Box::new(|_| false), root_hash),
        call_back: CallBack::new(Dialer::plain(), <_>::default(), [].into()),
    }
}

#[tokio::test]
async fn node_registration_service_answers_list_heartbeat_and_vote_calls() {
    let node = member(true).await;
    let mut registration = NodeRegistrationClient::new(node.peer);
    let nodes = registration.get_nodes(Empty {}).await.expect("done").into_inner().nodes;
    assert_eq!((nodes[0].id.as_str(), nodes[0].addr.as_str()), ("1", "node1:5001"));
    let beat = registration.send_heart_beat(Signal { flag: false }).await.expect("done");
    assert!(beat.into_inner().flag);
    node.status.send_modify(|status| Arc::make_mut(status).leader_confirmed = false);
    let beat = registration.send_heart_beat(Signal { flag: true }).await.expect("done");
    assert!(!beat.into_inner().flag, "a leader without a quorum must report false");
    for (id, term, granted) in [("1", 6, true), ("1", 5, false), ("1", -1, false), ("x", 9, false)]
    {
        let args = RequestVoteArgs { candidate_id: id.to_owned(), candidate_term: term };
        let reply = registration.request_vote(args).await.expect("answered").into_inner();
        assert_eq!(reply.vote_granted, granted, "candidate {id}, term {term}");
    }
}
