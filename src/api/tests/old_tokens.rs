//! Tests of calls with a JSON Web Token that was issued before a change of users or roles.

use crate::handlers::{Caller, Consistency, Credentials, JwtOptions, Tokens};
use crate::kv::{AuthRequest, Command, Envelope, Error, LeaseId, Principal, RangeRequest};

use super::auth::{TOKEN_TTL, enable, passwords, with_users};
use super::member;

#[tokio::test]
async fn jwt_issued_before_an_auth_change_still_works_for_calls_that_touch_no_keys() {
    let node = member(true).await;
    with_users(&node).await;
    enable(&node).await;
    let options = JwtOptions {
        method: "HS256".to_owned(),
        private_key: Some(b"a secret".to_vec()),
        ttl: TOKEN_TTL,
        ..JwtOptions::default()
    };
    let tokens = Tokens::jwt(&options).expect("a key");
    let server = node.server.clone().with_authentication(tokens, passwords());
    let login = server.authenticate("bob", "bob".to_owned(), None).await.expect("known");
    let bob = Caller::new(None, Credentials::Token(login.response.1.into()));
    let command = Command::Auth(AuthRequest::RoleAdd { name: "another".to_owned() });
    let change = node.handle.propose(Envelope { origin: Principal::Member, command }).await;
    change.expect("applied").answer.expect("added");

    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let read = server.range(&bob, range, Consistency::Linearizable).await;
    assert_eq!(read.err(), Some(Error::OldAuthRevision.into()));
    let lease = LeaseId(7);
    server.lease_grant(&bob, lease, 60).await.expect("granted");
    let renewed = server.lease_keep_alive(&bob, lease).await.expect("permitted").received().await;
    assert!(renewed.expect("there is a leader").is_some());
    let details = server.lease_time_to_live(&bob, lease, true).await.expect("permitted");
    assert!(details.keys.is_empty());
    let listed = server.lease_list(&bob).await.expect("permitted");
    assert_eq!(listed.response.1, [lease]);
    server.lease_revoke(&bob, lease).await.expect("revoked");
}
