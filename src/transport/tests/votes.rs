//! Tests that vote requests are delivered, and that each gets the right reply.

use super::*;

#[test]
fn vote_replies_are_delivered_correctly_while_several_vote_requests_are_pending() {
    let (mut node1, mut node2) = pair([Store::default(), Store::default()]);
    let ask = |member: &Member, term: u64, pre_vote| {
        let body = Body::RequestVote { last: EntryId::default(), pre_vote, transfer: false };
        let message = Message { from: member.id, to: node(2), term: Term(term), body };
        member.transport.send(message);
    };
    for (term, pre_vote) in [(5, true), (5, false), (6, false)] {
        ask(&node1, term, pre_vote);
        node2.next_message();
    }
    // Leave the vote request of term 5 unanswered. It must not receive the reply for term 6.
    for (term, granted, pre_vote) in [(6, true, false), (8, false, true)] {
        let body = Body::Vote { granted, pre_vote };
        let vote = Message { from: node(2), to: node(1), term: Term(term), body };
        node2.transport.send(vote.clone());
        assert_eq!(node1.next_message(), vote);
    }
}

#[test]
fn vote_request_on_behalf_of_a_candidate_ignores_a_vote_from_an_earlier_term() {
    let (mut node1, node2) = pair([Store::default(), Store::default()]);
    let (sender, mut requests) = mpsc::channel(4);
    let inbox = Mailbox::new(sender);
    let request = |candidate| {
        let (transport, inbox) = (node2.transport.clone(), inbox.clone());
        let work = async move { transport.request_vote(&inbox, node(candidate), Term(6)).await };
        node2.runtime.spawn(work)
    };
    let result = |request: JoinHandle<Result<bool, Status>>| {
        node2.runtime.block_on(request).unwrap().unwrap()
    };
    assert!(!result(request(9)), "a non-member gets no vote");

    for granted in [false, true] {
        let requested = request(1);
        let Some(Delivery::Message(message)) = node2.runtime.block_on(requests.recv()) else {
            panic!("a message is delivered")
        };
        assert_eq!((message.from, message.term), (node(1), Term(6)));
        let vote = |term, granted| {
            let body = Body::Vote { granted, pre_vote: false };
            Message { from: node(2), to: node(1), term: Term(term), body }
        };
        // A vote for term 5 must not answer the pending request for term 6. It is sent to member 1
        // as an ordinary message.
        node2.transport.send(vote(5, true));
        assert_eq!(node1.next_message(), vote(5, true));
        node2.transport.send(vote(6, granted));
        assert_eq!(result(requested), granted);
    }
}

#[test]
fn vote_request_queued_before_the_peer_starts_is_delivered_after_connecting() {
    let [node1, node2] = <[_; 2]>::try_from(listeners(2)).unwrap();
    let peers = table(&[node1.try_clone().unwrap(), node2.try_clone().unwrap()]);
    let node1 = Member::start(1, node1, &peers, Store::default());
    let vote = Body::RequestVote { last: EntryId::default(), pre_vote: true, transfer: false };
    let sent = node1.send(2, vote);
    let mut node2 = Member::start(2, node2, &peers, Store::default());
    assert_eq!(node2.next_message(), sent);
}
