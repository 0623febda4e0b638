//! Tests the revision checker with hand-written histories in which users gain and lose permissions.

use bytes::Bytes;
use harness::checkers::{
    Accounts, Answer, ClientId, Freshness, History, Request, Sender, Time, Verdict, revisions,
};
use raft_node::kv::{
    AuthAnswer, AuthRequest, AuthResponse, Command, Compare, CompareResult, CompareTarget, Error,
    KeyValue, Permission, PermissionKind, PutRequest, PutResponse, RangeRequest, RangeResponse,
    Response, TxnRequest, TxnResponse,
};

/// A history under construction, with its log. Ann may read and write `k` from the beginning.
struct Example {
    history: History,
    log: Vec<(i64, Command)>,
    accounts: Accounts,
    revision: i64,
}

/// The times of a request and of its response.
type Span = (u64, u64);

fn user(name: &str) -> Sender {
    Sender::User(name.into())
}

fn add(name: &str) -> AuthRequest {
    let (name, password_hash) = (name.to_owned(), Bytes::new());
    AuthRequest::UserAdd { name, password_hash, no_password: true }
}

fn grant(name: &str, role: &str) -> AuthRequest {
    AuthRequest::UserGrantRole { name: name.to_owned(), role: role.to_owned() }
}

fn revoke() -> AuthRequest {
    AuthRequest::UserRevokeRole { name: "ann".to_owned(), role: "r".to_owned() }
}

impl Example {
    fn new() -> Self {
        let (history, log) = (History::new(), Vec::new());
        let example = Self { history, log, accounts: Accounts::default(), revision: 1 };
        let key = Bytes::from_static(b"k");
        let permission =
            Permission { kind: PermissionKind::ReadWrite, key, range_end: Bytes::new() };
        let (name, permission) = ("r".to_owned(), Some(permission));
        example
            .administer((1, 2), add("root"))
            .administer((1, 2), grant("root", "root"))
            .administer((1, 2), add("ann"))
            .administer((1, 2), AuthRequest::RoleAdd { name: name.clone() })
            .administer((1, 2), AuthRequest::RoleGrantPermission { name, permission })
            .administer((1, 2), grant("ann", "r"))
            .administer((3, 4), AuthRequest::Enable { secret: "secret".into() })
    }

    fn record(
        mut self,
        (called, at): Span,
        sender: Sender,
        request: Request,
        answer: Answer,
    ) -> Self {
        let id = self.history.call_as(sender, ClientId(0), Time(called), request);
        self.history.returned(id, Time(at), answer);
        self
    }

    fn administer(mut self, span: Span, request: AuthRequest) -> Self {
        self.accounts.change(&request).expect("the auth change is valid");
        let response = AuthResponse {
            revision: self.revision,
            auth_revision: self.accounts.revision(),
            answer: AuthAnswer::Done,
        };
        let command = Command::Auth(request);
        self.log.push((self.revision, command.clone()));
        let answer = Answer::Written(Response::Auth(response));
        self.record(span, user("root"), Request::Write(command), answer)
    }

    fn put(mut self, span: Span, sender: Sender) -> Self {
        self.revision += 1;
        self.log.push((self.revision, put()));
        let response = PutResponse { revision: self.revision, prev_kv: None };
        let answer = Answer::Written(Response::Put(response));
        self.record(span, sender, Request::Write(put()), answer)
    }

    fn refused(self, span: Span, sender: Sender, request: Request, error: Error) -> Self {
        self.record(span, sender, request, Answer::Refused { error, revision: None })
    }

    /// Reads `k` after it was put once.
    fn get(self, span: Span, sender: Sender, freshness: Freshness) -> Self {
        let kv = KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            ..KeyValue::default()
        };
        let response = RangeResponse { revision: 2, kvs: vec![kv], more: false, count: 1 };
        self.record(span, sender, read("k", freshness), Answer::Range(response))
    }

    #[track_caller]
    fn holds(&self) {
        revisions::check(&self.history, Some(&self.log)).expect_linearizable();
    }

    #[track_caller]
    fn breaks(&self) {
        let verdict = revisions::check(&self.history, Some(&self.log));
        assert!(matches!(verdict, Verdict::Violation(_)), "{verdict:?}");
    }
}

fn put() -> Command {
    Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() })
}

fn read(key: &'static str, freshness: Freshness) -> Request {
    Request::Range(RangeRequest { key: key.into(), ..RangeRequest::default() }, freshness)
}

const FRESH: Freshness = Freshness::Linearizable;

fn correct_permissions_and_denials_are_accepted() {
    Example::new()
        .put((10, 11), user("ann"))
        .get((12, 13), user("ann"), FRESH)
        .get((12, 13), user("root"), FRESH)
        .refused((12, 13), Sender::Nobody, read("k", FRESH), Error::UserEmpty)
        .refused((12, 13), user("ann"), read("l", FRESH), Error::PermissionDenied)
        .refused((12, 13), user("bob"), read("k", FRESH), Error::PermissionDenied)
        .administer((20, 30), revoke())
        .refused((31, 32), user("ann"), read("k", FRESH), Error::PermissionDenied)
        .refused((31, 32), user("ann"), Request::Write(put()), Error::PermissionDenied)
        .holds();
}

fn checker_rejects_a_write_after_the_permission_was_revoked() {
    let example = || Example::new().administer((20, 30), revoke());
    example().put((31, 40), user("root")).holds();
    example().put((31, 40), user("ann")).breaks();
}

fn a_write_before_the_revocation_may_be_answered_after_it() {
    Example::new().put((25, 40), user("ann")).administer((20, 30), revoke()).holds();
}

fn checker_rejects_a_linearizable_read_after_the_permission_was_revoked() {
    let example = || Example::new().put((10, 11), user("ann")).administer((20, 30), revoke());
    example().get((25, 40), user("ann"), FRESH).holds();
    example().get((31, 40), user("ann"), FRESH).breaks();
    example().get((31, 40), user("ann"), Freshness::Serializable).holds();
    example().get((31, 40), user("bob"), Freshness::Serializable).breaks();
}

fn checker_rejects_a_permission_error_after_the_permission_was_granted() {
    let example = || Example::new().administer((10, 11), revoke());
    let refused = |example: Example, span| {
        example.refused(span, user("ann"), Request::Write(put()), Error::PermissionDenied)
    };
    refused(example().administer((20, 30), grant("ann", "r")), (25, 40)).holds();
    refused(example().administer((20, 30), grant("ann", "r")), (31, 40)).breaks();
}

fn checker_treats_an_unanswered_grant_as_applied_once_a_response_shows_it() {
    let grant = || Request::Write(Command::Auth(grant("ann", "r")));
    let example = || {
        let mut example = Example::new().administer((10, 11), revoke());
        example.history.call_as(user("root"), ClientId(0), Time(20), grant());
        let Request::Write(command) = grant() else { unreachable!("a grant is a write") };
        example.log.push((example.revision, command));
        example
    };
    let refused = |example: Example, span| {
        example.refused(span, user("ann"), Request::Write(put()), Error::PermissionDenied)
    };
    refused(example(), (50, 60)).holds();
    let mut observed = example();
    let request = self::grant("ann", "r");
    observed.accounts.change(&request).expect("the auth change is valid");
    // Repeating the grant changes nothing, but its response reveals that the first grant was
    // applied.
    let response = AuthResponse {
        revision: observed.revision,
        auth_revision: observed.accounts.revision(),
        answer: AuthAnswer::Done,
    };
    let answer = Answer::Written(Response::Auth(response));
    let observed = observed.record((30, 40), user("root"), grant(), answer);
    refused(observed, (50, 60)).breaks();
}

fn anonymous_requests_pass_only_while_auth_is_off() {
    let example = || Example::new().put((10, 11), user("ann"));
    example().get((12, 13), Sender::Nobody, FRESH).breaks();
    example()
        .administer((12, 13), AuthRequest::Disable)
        .get((14, 15), Sender::Nobody, FRESH)
        .holds();
}

fn checker_rejects_a_transaction_that_compares_a_key_without_permission() {
    let compare = |key: &'static str| TxnRequest {
        compare: vec![Compare {
            key: key.into(),
            range_end: Bytes::new(),
            result: CompareResult::Equal,
            target: CompareTarget::Version(0),
        }],
        ..TxnRequest::default()
    };
    let comparing = |key| {
        let response = TxnResponse { revision: 1, succeeded: true, responses: Vec::new() };
        let request = Request::ReadTxn(compare(key), FRESH);
        Example::new().record((10, 11), user("ann"), request, Answer::ReadTxn(response))
    };
    comparing("k").holds();
    comparing("l").breaks();
}

fn auth_changes_are_not_checked_without_log() {
    let verdict = revisions::check(&Example::new().history, None);
    assert!(matches!(verdict, Verdict::Undecided(_)), "{verdict:?}");
}

trials![
    correct_permissions_and_denials_are_accepted,
    checker_rejects_a_write_after_the_permission_was_revoked,
    a_write_before_the_revocation_may_be_answered_after_it,
    checker_rejects_a_linearizable_read_after_the_permission_was_revoked,
    checker_rejects_a_permission_error_after_the_permission_was_granted,
    checker_treats_an_unanswered_grant_as_applied_once_a_response_shows_it,
    anonymous_requests_pass_only_while_auth_is_off,
    checker_rejects_a_transaction_that_compares_a_key_without_permission,
    auth_changes_are_not_checked_without_log,
];
