//! Tests which calls a client may make, depending on its token or certificate.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use http::Version;
use http_body::Body as _;
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Request, Status};
use tower::ServiceExt;

use crate::api::{ClientConnection, ClientService};
use crate::handlers::{Caller, PasswordWork, Passwords, Tokens};
use crate::kv::{Access, Error, RangeRequest};
use crate::net::tls::PresentedCertificate;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::{authpb, etcdserverpb as pb, v3electionpb as election};

use super::{METHODS, TestServer, assert_refused, get, member, put};

pub(crate) const TOKEN_TTL: Duration = Duration::from_mins(5);

/// The lowest cost that bcrypt allows.
const BCRYPT_COST: u32 = 4;

const USER_EMPTY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

pub(crate) fn passwords() -> Passwords {
    let (work, to_do) = std::sync::mpsc::sync_channel::<PasswordWork>(8);
    std::thread::spawn(move || to_do.into_iter().for_each(|work| work()));
    Passwords::new(work, BCRYPT_COST)
}

/// A client's credentials.
#[derive(Clone, Debug, Default)]
struct Credentials {
    header: Option<(&'static str, String)>,
    certificate: Option<&'static str>,
}

impl Credentials {
    fn token(token: &str) -> Self {
        Self { header: Some(("token", token.to_owned())), certificate: None }
    }

    fn certificate(name: &'static str) -> Self {
        Self { header: None, certificate: Some(name) }
    }
}

/// A connection whose client has presented a certificate with this common name.
fn connection_of(name: &str) -> ClientConnection {
    ClientConnection::default().with_certificate(Some(PresentedCertificate::of(name)))
}

/// Makes a call with these credentials, and returns its status.
async fn call(
    service: &ClientService,
    path: &str,
    message: Bytes,
    credentials: &Credentials,
) -> Status {
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(message.len() as u32);
    body.put(message);
    let mut request = http::Request::post(path)
        .version(Version::HTTP_2)
        .header("content-type", "application/grpc")
        .body(Body::new(axum::body::Body::from(body.freeze())))
        .expect("a request");
    if let Some((name, value)) = &credentials.header {
        request.headers_mut().insert(*name, value.parse().expect("letters"));
    }
    if let Some(name) = credentials.certificate {
        request.extensions_mut().insert(connection_of(name));
    }
    let response = service.clone().oneshot(request).await.expect("infallible");
    if let Some(status) = Status::from_header_map(response.headers()) {
        return status;
    }
    let mut body = response.into_body();
    let frame = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
    let frame = frame.expect("the response has a frame").expect("the body does not fail");
    match frame.into_data() {
        // A refused watch reports its error in `cancel_reason`, not in the gRPC status.
        Ok(data) if path.ends_with("/Watch") && path.contains("etcd") => {
            let response = pb::WatchResponse::decode(&data[5..]).expect("a response");
            Status::unknown(response.cancel_reason)
        }
        Ok(_) => Status::ok(""),
        Err(frame) => {
            let trailers = frame.into_trailers().expect("nothing else is left");
            Status::from_header_map(&trailers).expect("a status")
        }
    }
}

pub(crate) async fn login(node: &TestServer, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let answer = AuthClient::new(node.client.clone()).authenticate(request).await?;
    Ok(answer.into_inner().token)
}

/// Creates the users `root`, `ann` (no permissions) and `bob` (full access from `k` to `m`). Each
/// password equals the user name.
pub(crate) async fn with_users(node: &TestServer) {
    let mut auth = AuthClient::new(node.client.clone());
    for name in ["root", "ann", "bob"].map(str::to_owned) {
        let password = name.clone();
        let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth.user_add(user).await.expect("added");
    }
    let role = pb::AuthRoleAddRequest { name: "k".to_owned() };
    auth.role_add(role).await.expect("added");
    let perm = authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite.into(),
        key: "k".into(),
        range_end: "m".into(),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "k".to_owned(), perm: Some(perm) };
    auth.role_grant_permission(grant).await.expect("granted");
    for (user, role) in [("root", "root"), ("bob", "k")] {
        let (user, role) = (user.to_owned(), role.to_owned());
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await.expect("granted");
    }
}

pub(crate) async fn enable(node: &TestServer) {
    let mut auth = AuthClient::new(node.client.clone());
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
}

/// What a call needs while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// The call needs no credentials, but is refused if it carries an invalid token.
    NoInvalidToken,
    Identity,
    /// Permission for the keys between `k` and `m`.
    Permission,
    Administration,
}

/// Every call of the client port, with a valid request and the permission that it needs. `number`
/// makes the names unique.
#[allow(clippy::too_many_lines, reason = "a table")]
fn table(number: usize) -> Vec<(&'static str, Bytes, Needs)> {
    use Needs::{Administration, Identity, NoInvalidToken, Nothing, Permission};
    // Build most requests from field 1 alone, which is usually a key, a name or an id.
    let text = |text: &str| Bytes::from(text.to_owned()).encode_to_vec().into();
    let id = |id: i64| Bytes::from(id.encode_to_vec());
    let none = Bytes::new;
    let put = put("k", "v").encode_to_vec();
    let compare = pb::Compare { key: "k".into(), ..Default::default() };
    let txn = pb::TxnRequest { compare: vec![compare], ..Default::default() };
    let watch = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let watch = pb::watch_request::RequestUnion::CreateRequest(watch);
    let watch = pb::WatchRequest { request_union: Some(watch) };
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        ..Default::default()
    };
    let leader = election::LeaderKey { name: "k".into(), key: "k/1".into(), rev: 1, lease: 0 };
    let proclaim = election::ProclaimRequest { leader: Some(leader.clone()), value: none() };
    let resign = election::ResignRequest { leader: Some(leader) };
    let member = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://node4:5001".to_owned()],
        ..Default::default()
    };
    let update = pb::MemberUpdateRequest { id: 9, peer_ur_ls: member.peer_ur_ls.clone() };
    let two = |first: &str, second: &str| {
        let (name, role) = (first.to_owned(), second.to_owned());
        pb::AuthUserRevokeRoleRequest { name, role }.encode_to_vec().into()
    };
    vec![
        ("/etcdserverpb.KV/Range", text("k"), Permission),
        ("/etcdserverpb.KV/RangeStream", text("k"), Permission),
        ("/etcdserverpb.KV/Put", put.into(), Permission),
        ("/etcdserverpb.KV/DeleteRange", text("kk"), Permission),
        ("/etcdserverpb.KV/Txn", txn.encode_to_vec().into(), Permission),
        ("/etcdserverpb.KV/Compact", id(1), Administration),
        ("/etcdserverpb.Watch/Watch", watch.encode_to_vec().into(), Permission),
        ("/etcdserverpb.Lease/LeaseGrant", id(9), Identity),
        ("/etcdserverpb.Lease/LeaseRevoke", id(1), Identity),
        ("/etcdserverpb.Lease/LeaseKeepAlive", id(1), Identity),
        ("/etcdserverpb.Lease/LeaseTimeToLive", id(1), Identity),
        // `LeaseLeases` needs key permissions here, because earlier `Lock` and `Campaign` calls
        // have attached keys to leases.
        ("/etcdserverpb.Lease/LeaseLeases", none(), Permission),
        ("/etcdserverpb.Cluster/MemberAdd", member.encode_to_vec().into(), Administration),
        ("/etcdserverpb.Cluster/MemberRemove", id(9), Administration),
        ("/etcdserverpb.Cluster/MemberUpdate", update.encode_to_vec().into(), Administration),
        ("/etcdserverpb.Cluster/MemberList", none(), Identity),
        ("/etcdserverpb.Cluster/MemberPromote", id(9), Administration),
        ("/etcdserverpb.Maintenance/Status", none(), Identity),
        ("/etcdserverpb.Maintenance/Alarm", raise.encode_to_vec().into(), Administration),
        ("/etcdserverpb.Maintenance/Defragment", none(), Administration),
        ("/etcdserverpb.Maintenance/Hash", none(), Administration),
        ("/etcdserverpb.Maintenance/HashKV", none(), Administration),
        ("/etcdserverpb.Maintenance/Snapshot", none(), Administration),
        ("/etcdserverpb.Maintenance/MoveLeader", id(9), Administration),
        ("/etcdserverpb.Maintenance/Downgrade", none(), Administration),
        ("/v3lockpb.Lock/Lock", text(&format!("l{number}")), Permission),
        ("/v3lockpb.Lock/Unlock", text("kk"), Permission),
        ("/v3electionpb.Election/Campaign", text(&format!("kk{number}")), Permission),
        ("/v3electionpb.Election/Proclaim", proclaim.encode_to_vec().into(), Permission),
        ("/v3electionpb.Election/Leader", text("k"), Permission),
        ("/v3electionpb.Election/Observe", text("k"), Permission),
        ("/v3electionpb.Election/Resign", resign.encode_to_vec().into(), Permission),
        ("/etcdserverpb.Auth/AuthEnable", none(), Administration),
        ("/etcdserverpb.Auth/AuthStatus", none(), NoInvalidToken),
        ("/etcdserverpb.Auth/Authenticate", text("nobody"), Nothing),
        ("/etcdserverpb.Auth/UserAdd", text(&format!("user{number}")), Administration),
        ("/etcdserverpb.Auth/UserGet", text("root"), Administration),
        ("/etcdserverpb.Auth/UserList", none(), Administration),
        ("/etcdserverpb.Auth/UserDelete", text("nobody"), Administration),
        ("/etcdserverpb.Auth/UserChangePassword", text("nobody"), Administration),
        ("/etcdserverpb.Auth/UserGrantRole", two("nobody", "k"), Administration),
        ("/etcdserverpb.Auth/UserRevokeRole", two("nobody", "k"), Administration),
        ("/etcdserverpb.Auth/RoleAdd", text(&format!("role{number}")), Administration),
        ("/etcdserverpb.Auth/RoleGet", text("none"), Administration),
        ("/etcdserverpb.Auth/RoleList", none(), Administration),
        ("/etcdserverpb.Auth/RoleDelete", text("none"), Administration),
        ("/etcdserverpb.Auth/RoleGrantPermission", text("none"), Administration),
        ("/etcdserverpb.Auth/RoleRevokePermission", text("none"), Administration),
        // `AuthDisable` must follow all calls that need credentials.
        ("/etcdserverpb.Auth/AuthDisable", none(), Administration),
        ("/grpc.health.v1.Health/Check", none(), Nothing),
        ("/grpc.health.v1.Health/Watch", none(), Nothing),
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", none(), Nothing),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", none(), Nothing),
    ]
}

/// Given the permission that a call needs, returns the error that one test user should get. `None`
/// means that the call is allowed.
type ExpectedError = fn(Needs) -> Option<&'static str>;

fn error_if_anonymous(needs: Needs) -> Option<&'static str> {
    (!matches!(needs, Needs::Nothing | Needs::NoInvalidToken)).then_some(USER_EMPTY)
}

fn error_for_bad_token(needs: Needs) -> Option<&'static str> {
    (needs != Needs::Nothing).then_some(INVALID_TOKEN)
}

fn error_without_permission(needs: Needs) -> Option<&'static str> {
    matches!(needs, Needs::Permission | Needs::Administration).then_some(DENIED)
}

fn error_with_permission(needs: Needs) -> Option<&'static str> {
    (needs == Needs::Administration).then_some(DENIED)
}

fn error_for_root(_: Needs) -> Option<&'static str> {
    None
}

/// Makes every call with every identity. The identities are numbered from `first`, and the number
/// goes into their lock names. Use new numbers for each run, since earlier locks are still held.
async fn check_table(
    node: &TestServer,
    first: usize,
    identities: &[(Credentials, ExpectedError)],
    enabled: bool,
) {
    for (place, (credentials, expected_error)) in identities.iter().enumerate() {
        for (path, message, needs) in table(first + place) {
            let is_last = place + 1 == identities.len();
            let toggles_auth = path.ends_with("/AuthDisable") && !is_last
                || path.ends_with("/AuthEnable") && !enabled;
            if toggles_auth {
                continue;
            }
            let status = call(&node.service, path, message, credentials).await;
            let texts = [USER_EMPTY, DENIED, INVALID_TOKEN];
            let refusal = texts.into_iter().find(|text| status.message().ends_with(text));
            let expected = expected_error(needs).filter(|_| enabled);
            assert_eq!(
                refusal, expected,
                "{path} by {credentials:?}, authentication {enabled}: {status:?}"
            );
        }
    }
}

#[tokio::test]
async fn every_call_checks_its_permission() {
    let node = member(true).await;
    let listed: BTreeSet<String> = table(0).into_iter().map(|row| row.0.to_owned()).collect();
    let methods = METHODS.iter().map(|method| format!("/{}/{}", method.service, method.name));
    assert_eq!(listed, methods.collect(), "every call of the client port");
    with_users(&node).await;
    KvClient::new(node.client.clone()).put(put("k/1", "a leader")).await.expect("done");

    let off: Vec<(Credentials, ExpectedError)> = vec![
        (Credentials::default(), error_if_anonymous),
        (Credentials::token("none"), error_for_bad_token),
        (Credentials::certificate("ann"), error_without_permission),
    ];
    check_table(&node, 0, &off, false).await;

    enable(&node).await;
    // A failed login yields no token, so its client stays anonymous.
    login(&node, "root", "toor").await.expect_err("a wrong password");
    let token = |name: &'static str| login(&node, name, name);
    let tokens = Tokens::signed(Duration::ZERO);
    let zero_ttl = node.server.clone().with_authentication(tokens, passwords());
    let expired =
        zero_ttl.authenticate("root", "root".to_owned(), None).await.expect("known").response.1;
    let on: Vec<(Credentials, ExpectedError)> = vec![
        (Credentials::default(), error_if_anonymous),
        (Credentials::token("none"), error_for_bad_token),
        (Credentials::token(&expired), error_for_bad_token),
        (Credentials::token(&token("ann").await.expect("known")), error_without_permission),
        (Credentials::certificate("ann"), error_without_permission),
        (Credentials::token(&token("bob").await.expect("known")), error_with_permission),
        (Credentials::certificate("bob"), error_with_permission),
        (Credentials::certificate("root"), error_for_root),
        (Credentials::token(&token("root").await.expect("known")), error_for_root),
    ];
    check_table(&node, off.len(), &on, true).await;
    let status = AuthClient::new(node.client.clone()).auth_status(pb::AuthStatusRequest {}).await;
    assert!(!status.expect("anybody may ask").into_inner().enabled, "root turned it off");
    check_table(&node, off.len() + on.len(), &on, false).await;
}

#[tokio::test]
async fn anonymous_read_in_flight_is_refused_when_auth_is_enabled() {
    let node = member(true).await;
    with_users(&node).await;
    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let permit = node.server.authorize(&Caller::default(), Access::Range(&range)).await;
    let permit = permit.expect("everybody may read");
    node.server.ensure_still_permitted(permit).expect("nothing has changed");
    enable(&node).await;
    // The permit must be invalid now, or the read could return data written after access ended.
    assert_eq!(node.server.ensure_still_permitted(permit), Err(Error::OldAuthRevision.into()));
}

#[tokio::test]
async fn login_succeeds_only_with_the_correct_password() {
    let node = member(true).await;
    let text = "etcdserver: authentication is not enabled";
    assert_refused(login(&node, "root", "root").await, Code::FailedPrecondition, text);
    with_users(&node).await;
    let mut auth = AuthClient::new(node.client.clone());
    let options = Some(authpb::UserAddOptions { no_password: true });
    let name = "certified".to_owned();
    let user = pb::AuthUserAddRequest { name, options, ..Default::default() };
    auth.user_add(user).await.expect("added");
    let long = pb::AuthUserAddRequest { password: "x".repeat(73), ..Default::default() };
    let text = "bcrypt: password length exceeds 72 bytes";
    assert_refused(auth.user_add(long).await, Code::Unknown, text);
    enable(&node).await;
    let text = "etcdserver: authentication failed, invalid user ID or password";
    for (name, password) in [("root", "toor"), ("root", ""), ("nobody", "nobody"), ("", "")] {
        assert_refused(login(&node, name, password).await, Code::InvalidArgument, text);
    }
    let text = "auth: authentication failed, password was given for no password user";
    assert_refused(login(&node, "certified", "").await, Code::Unknown, text);
    login(&node, "root", "root").await.expect("the correct password is accepted");
}

#[tokio::test]
async fn auth_token_takes_precedence_over_the_client_certificate() {
    let node = member(true).await;
    with_users(&node).await;
    enable(&node).await;
    let token = login(&node, "bob", "bob").await.expect("known");
    let range = || Bytes::from(get("k", false).encode_to_vec());
    let credentials =
        |name, value: String, certificate| Credentials { header: Some((name, value)), certificate };
    for good in [
        credentials("token", token.clone(), None),
        credentials("authorization", token.clone(), None),
        credentials("authorization", format!("Bearer {token}"), None),
        credentials("token", token.clone(), Some("ann")),
    ] {
        let status = call(&node.service, "/etcdserverpb.KV/Range", range(), &good).await;
        assert_eq!(status.code(), Code::Ok, "{good:?}");
    }
    for bad in [
        credentials("token", "none".to_owned(), Some("root")),
        credentials("authorization", format!("Basic {token}"), None),
        credentials("token", String::new(), None),
    ] {
        let status = call(&node.service, "/etcdserverpb.KV/Range", range(), &bad).await;
        assert_eq!((status.code(), status.message()), (Code::Unauthenticated, INVALID_TOKEN));
    }
    let nameless = Credentials::certificate("");
    let status = call(&node.service, "/etcdserverpb.KV/Range", range(), &nameless).await;
    assert_eq!(status.message(), DENIED, "as in etcd");
    let status = call(&node.service, "/etcdserverpb.Auth/UserList", Bytes::new(), &nameless).await;
    assert_eq!(status.message(), USER_EMPTY, "as in etcd");
}

#[tokio::test]
async fn token_is_invalid_after_user_deletion_password_change_or_auth_disable() {
    let node = member(true).await;
    with_users(&node).await;
    enable(&node).await;
    let root = login(&node, "root", "root").await.expect("known");
    let mut auth = AuthClient::with_interceptor(node.client.clone(), {
        let root = root.clone();
        move |mut request: Request<()>| {
            request.metadata_mut().insert("token", root.parse().expect("letters"));
            Ok(request)
        }
    });
    let range = || Bytes::from(get("k", false).encode_to_vec());
    let ask = async |token: &str| {
        let credentials = Credentials::token(token);
        call(&node.service, "/etcdserverpb.KV/Range", range(), &credentials)
            .await
            .message()
            .to_owned()
    };
    let bobs = login(&node, "bob", "bob").await.expect("known");
    assert_eq!(ask(&bobs).await, "");
    let password = "another".to_owned();
    let name = "bob".to_owned();
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth.user_change_password(change).await.expect("changed");
    assert_eq!(ask(&bobs).await, INVALID_TOKEN);
    let bobs = login(&node, "bob", "another").await.expect("known");
    assert_eq!(ask(&bobs).await, "");
    let delete = pb::AuthUserDeleteRequest { name: "bob".to_owned() };
    auth.user_delete(delete).await.expect("deleted");
    assert_eq!(ask(&bobs).await, INVALID_TOKEN);
    auth.auth_disable(pb::AuthDisableRequest {}).await.expect("it is off");
    assert_eq!(ask("anything").await, "", "tokens are ignored while authentication is off");
    enable(&node).await;
    assert_eq!(ask(&root).await, INVALID_TOKEN, "enabling again changes the signing secret");
}

/// Guards against etcd's vulnerabilities GHSA-q8m4-xhhv-38mg and CVE-2023-32082.
#[tokio::test]
async fn lease_calls_are_denied_without_permission_for_the_attached_keys() {
    let node = member(true).await;
    with_users(&node).await;
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 60 };
    let mut leases = pb::lease_client::LeaseClient::new(node.client.clone());
    leases.lease_grant(grant).await.expect("granted");
    let secret = pb::PutRequest { lease: 7, ..put("a", "secret") };
    KvClient::new(node.client.clone()).put(secret).await.expect("done");
    enable(&node).await;
    let lease = Bytes::from(7_i64.encode_to_vec());
    let keys = pb::LeaseTimeToLiveRequest { id: 7, keys: true }.encode_to_vec();
    let keys = ("LeaseTimeToLive", Bytes::from(keys));
    let calls = ["LeaseLeases", "LeaseKeepAlive", "LeaseRevoke"].map(|name| (name, lease.clone()));
    let bob = Credentials::certificate("bob");
    for (call_by_bob, message) in calls.into_iter().chain([keys]) {
        let path = format!("/etcdserverpb.Lease/{call_by_bob}");
        let status = call(&node.service, &path, message, &bob).await;
        assert_eq!(status.message(), DENIED, "{path}");
    }
}

#[test]
fn debug_output_hides_credentials() {
    let caller = crate::handlers::Credentials::Token(Arc::from("secret"));
    assert!(!format!("{caller:?}").contains("secret"));
}

/// Guards against etcd's CVE-2018-16886, where a certificate's name authenticated gateway calls.
#[tokio::test]
async fn gateway_never_authenticates_by_certificate_name() {
    let node = member(true).await;
    let mut behind = None;
    let rpcs = Arc::clone(&node.metrics.rpcs);
    let http = |calls| {
        behind = Some(calls);
        axum::Router::new()
    };
    let names = crate::api::Names::default();
    let schemes =
        crate::api::Schemes { peers: crate::api::Scheme::Http, clients: crate::api::Scheme::Http };
    let (server, logs) = (node.server.clone(), crate::api::CallLogs::default());
    let _service = crate::api::client_service(server, http, rpcs, names, schemes, logs);
    let behind = behind.expect("the routes were made");
    let ask = async |certificate: &'static str| {
        let mut request = http::Request::post("/etcdserverpb.Maintenance/Status")
            .version(Version::HTTP_2)
            .header("content-type", "application/grpc")
            .body(Body::new(axum::body::Body::from(Bytes::from_static(&[0; 5]))))
            .expect("a request");
        request.extensions_mut().insert(connection_of(certificate));
        let response = behind.clone().oneshot(request).await.expect("infallible");
        let status = Status::from_header_map(response.headers());
        status.map_or_else(String::new, |status| status.message().to_owned())
    };
    assert_eq!(ask("root").await, "");
    with_users(&node).await;
    enable(&node).await;
    assert!(ask("root").await.starts_with("CommonName of client"), "{}", ask("root").await);
    assert_eq!(ask("").await, USER_EMPTY, "a certificate without a name is anonymous");
}

#[tokio::test]
async fn audit_log_records_admin_calls_without_secrets() {
    let node = member(true).await;
    with_users(&node).await;
    enable(&node).await;
    login(&node, "root", "a guess").await.expect_err("another password");
    let token = login(&node, "root", "root").await.expect("known");
    let name = Bytes::from("carl".to_owned()).encode_to_vec();
    let status =
        call(&node.service, "/etcdserverpb.Auth/UserAdd", name.into(), &Credentials::token(&token))
            .await;
    assert_eq!(status.code(), Code::Ok);
    KvClient::new(node.client.clone()).put(put("k", "v")).await.expect_err("no identity");
    let lines: Vec<String> = node.audited.try_iter().collect();
    let [.., guess, login, added] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(brief(added), ["root", "etcdserverpb.Auth/UserAdd", "Ok"]);
    assert_eq!(brief(login), ["root", "etcdserverpb.Auth/Authenticate", "Ok"]);
    assert_eq!(brief(guess), ["root", "etcdserverpb.Auth/Authenticate", "InvalidArgument"]);
    for secret in ["a guess", &token, "hash", "$2b$"] {
        assert!(lines.iter().all(|line| !line.contains(secret)), "{secret} in {lines:?}");
    }
}

/// The caller, the call and the result in a line of the audit log.
fn brief(line: &str) -> [String; 3] {
    let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
    ["caller", "call", "result"].map(|field| line[field].as_str().unwrap_or("?").to_owned())
}

#[tokio::test]
async fn cancelled_call_is_recorded_in_the_audit_log() {
    let node = member(true).await;
    with_users(&node).await;
    let name = Bytes::from("bob".to_owned()).encode_to_vec();
    let nobody = Credentials::default();
    let given_up = call(&node.service, "/etcdserverpb.Auth/UserDelete", name.into(), &nobody);
    assert!(given_up.now_or_never().is_none(), "the call must be dropped before it commits");
    let last = node.audited.try_iter().last().expect("a line");
    assert_eq!(brief(&last), ["?", "etcdserverpb.Auth/UserDelete", "Cancelled"]);
}

#[tokio::test]
async fn audit_log_names_no_user_for_a_call_with_a_forged_token() {
    let node = member(true).await;
    with_users(&node).await;
    let forged = URL_SAFE_NO_PAD.encode([&[1_u8][..], &[0x7f; 16], b"root"].concat());
    let forged = Credentials::token(&format!("{forged}.eA"));
    // `MemberAdd` without a peer URL is refused before its token is verified.
    let path = "/etcdserverpb.Cluster/MemberAdd";
    let status = call(&node.service, path, Bytes::new(), &forged).await;
    assert_eq!(status.code(), Code::InvalidArgument);
    let last = node.audited.try_iter().last().expect("a line");
    assert_eq!(brief(&last), ["?", "etcdserverpb.Cluster/MemberAdd", "InvalidArgument"]);
}
