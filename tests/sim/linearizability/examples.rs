//! Tests the linearizability checkers with small hand-written histories.

use bytes::Bytes;
use harness::checkers::{
    Answer, ClientId, Freshness, History, Outcome, Request, Time, Verdict, register, revisions,
};
use raft_node::kv::{
    Command, CompactionRequest, CompactionResponse, Compare, CompareResult, CompareTarget,
    DeleteRangeRequest, DeleteRangeResponse, Error, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, Response, ResponseOp, TxnRequest, TxnResponse,
};

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A history under construction: each call adds an operation with its start and end.
#[derive(Default)]
struct Example(History);

impl Example {
    fn record(mut self, called: u64, request: Request, outcome: Outcome) -> Self {
        let id = self.0.call(ClientId(0), Time(called), request);
        self.0.operations[id.0].outcome = outcome;
        self
    }

    fn answered(self, (called, at): (u64, u64), request: Request, answer: Answer) -> Self {
        self.record(called, request, Outcome::Returned { at: Time(at), answer })
    }

    fn put(self, span: (u64, u64), key: &str, value: &str, revision: i64) -> Self {
        let response = PutResponse { revision, prev_kv: None };
        self.answered(span, put(key, value), Answer::Written(Response::Put(response)))
    }

    fn lost_put(self, called: u64, key: &str, value: &str) -> Self {
        self.record(called, put(key, value), Outcome::Unknown)
    }

    fn get(self, span: (u64, u64), revision: i64, found: Found<'_>) -> Self {
        self.get_with(span, revision, found, Freshness::Linearizable)
    }

    fn get_with(
        self,
        span: (u64, u64),
        revision: i64,
        found: Found<'_>,
        freshness: Freshness,
    ) -> Self {
        let kvs: Vec<KeyValue> = found.1.map(|state| kv(found.0, state)).into_iter().collect();
        let count = i64::try_from(kvs.len()).expect("one at most");
        let response = RangeResponse { revision, kvs, more: false, count };
        let range = RangeRequest { key: bytes(found.0), ..RangeRequest::default() };
        self.answered(span, Request::Range(range, freshness), Answer::Range(response))
    }

    fn delete(self, span: (u64, u64), key: &str, deleted: i64, revision: i64) -> Self {
        let response = DeleteRangeResponse { revision, deleted, prev_kvs: Vec::new() };
        let answer = Answer::Written(Response::DeleteRange(response));
        self.answered(span, delete(key), answer)
    }

    /// Asserts that both checkers accept the history.
    #[track_caller]
    fn holds(&self) {
        revisions::check(&self.0, None).expect_linearizable();
        register::check(&self.0).expect_linearizable();
    }

    /// Asserts that the revision checker finds a violation.
    #[track_caller]
    fn fails_revision_check(&self) {
        let verdict = revisions::check(&self.0, None);
        assert!(matches!(verdict, Verdict::Violation(_)), "{verdict:?}");
    }

    /// Asserts that the per-key register checker finds a violation.
    #[track_caller]
    fn fails_register_check(&self) {
        let verdict = register::check(&self.0);
        assert!(matches!(verdict, Verdict::Violation(_)), "{verdict:?}");
    }

    #[track_caller]
    fn fails_both_checks(&self) {
        self.fails_revision_check();
        self.fails_register_check();
    }
}

/// The result of a read: the key and, if it exists, its value, create revision, mod revision and
/// version.
type Found<'a> = (&'a str, Option<(&'a str, i64, i64, i64)>);

fn kv(key: &str, (value, create, modified, version): (&str, i64, i64, i64)) -> KeyValue {
    KeyValue {
        key: bytes(key),
        create_revision: create,
        mod_revision: modified,
        version,
        value: bytes(value),
        lease: 0,
    }
}

fn put(key: &str, value: &str) -> Request {
    let put = PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() };
    Request::Write(Command::Put(put))
}

fn delete(key: &str) -> Request {
    let delete = DeleteRangeRequest { key: bytes(key), ..DeleteRangeRequest::default() };
    Request::Write(Command::DeleteRange(delete))
}

/// A history that sets key `k` to `a` and then to `b`.
fn two_writes() -> Example {
    Example::default().put((0, 10), "k", "a", 2).put((20, 30), "k", "b", 3)
}

const A: Found<'_> = ("k", Some(("a", 2, 2, 1)));
const B: Found<'_> = ("k", Some(("b", 2, 3, 2)));
const C: Found<'_> = ("k", Some(("c", 2, 4, 3)));

fn linearizable_history_is_accepted() {
    let example = two_writes().get((0, 5), 1, ("k", None)).get((11, 15), 2, A);
    example.get((22, 35), 2, A).get((25, 33), 3, B).get((40, 50), 3, B).holds();
}

fn stale_read_is_rejected() {
    two_writes().get((31, 40), 2, A).fails_both_checks();
}

fn non_monotonic_reads_are_rejected() {
    let example = two_writes().put((40, 90), "k", "c", 4);
    example.get((50, 60), 4, C).get((61, 70), 3, B).fails_both_checks();
}

fn lost_write_is_rejected() {
    two_writes().get((31, 40), 3, A).fails_both_checks();
    two_writes().get((31, 40), 3, ("k", None)).fails_both_checks();
}

fn duplicated_write_is_rejected() {
    let twice = ("k", Some(("a", 2, 4, 3)));
    two_writes().get((31, 40), 4, twice).fails_both_checks();
}

fn read_of_future_write_is_rejected() {
    let example = Example::default().get((0, 10), 2, A).put((20, 30), "k", "a", 2);
    example.fails_both_checks();
}

fn read_of_unwritten_value_is_rejected() {
    two_writes().get((31, 40), 4, ("k", Some(("z", 2, 4, 3)))).fails_both_checks();
}

fn writes_out_of_real_time_order_are_rejected() {
    let example = Example::default().put((0, 10), "k", "a", 3).put((20, 30), "k", "b", 2);
    example.fails_revision_check();
    two_writes().get((40, 50), 3, A).fails_both_checks();
}

fn checker_rejects_two_writes_with_the_same_revision() {
    two_writes().put((20, 30), "other", "x", 3).fails_revision_check();
}

fn checker_rejects_a_revision_that_no_write_created() {
    two_writes().put((40, 50), "k", "c", 5).fails_revision_check();
}

fn unanswered_write_takes_effect_at_most_once() {
    let example = || two_writes().lost_put(5, "k", "c");
    example().holds();
    example().get((31, 40), 3, B).get((60, 70), 4, C).holds();
    example().get((31, 40), 4, C).get((60, 70), 3, B).fails_both_checks();
    let again = ("k", Some(("c", 2, 6, 5)));
    let after = example().get((31, 40), 4, C).put((41, 50), "k", "d", 5);
    after.get((51, 60), 6, again).fails_both_checks();
}

fn unanswered_write_has_no_effect_before_its_call() {
    let example = two_writes().get((31, 40), 4, C).lost_put(50, "k", "c");
    example.fails_both_checks();
}

fn definitely_refused_write_has_no_effect() {
    let outcome = Outcome::NoEffect { at: Time(25) };
    let example = two_writes().record(15, put("k", "c"), outcome);
    example.get((31, 40), 4, C).fails_both_checks();
}

fn later_responses_disambiguate_unanswered_writes() {
    // Either put may have made revision 4; the key's later version decides which.
    let example = || two_writes().lost_put(31, "k", "c").lost_put(31, "other", "x");
    let written = ("k", Some(("d", 2, 5, 4)));
    let passed_by = ("k", Some(("d", 2, 5, 3)));
    example().put((40, 50), "k", "d", 5).get((60, 70), 5, written).holds();
    example().put((40, 50), "k", "d", 5).get((60, 70), 5, passed_by).holds();
    let neither = ("k", Some(("d", 2, 5, 2)));
    example().put((40, 50), "k", "d", 5).get((60, 70), 5, neither).fails_revision_check();
}

fn log_decides_outcome_of_unanswered_writes() {
    let example = two_writes().lost_put(15, "k", "c").lost_put(16, "k", "d");
    let command = |value: &str| match put("k", value) {
        Request::Write(command) => command,
        other => panic!("{other:?}"),
    };
    let log = |values: &[&str]| -> Vec<(i64, Command)> {
        (2..).zip(values).map(|(revision, value)| (revision, command(value))).collect()
    };
    revisions::check(&example.0, Some(&log(&["a", "b", "d", "c"]))).expect_linearizable();
    for wrong in [
        ["a", "b", "c", "c"].as_slice(),
        &["a", "c", "b"],
        &["a"],
        &["b", "a"],
        &["a", "b", "never asked for"],
    ] {
        let verdict = revisions::check(&example.0, Some(&log(wrong)));
        assert!(matches!(verdict, Verdict::Violation(_)), "{wrong:?}: {verdict:?}");
    }
}

fn serializable_reads_may_be_stale_but_not_wrong() {
    let late =
        |revision, found| two_writes().get_with((40, 50), revision, found, Freshness::Serializable);
    late(2, A).holds();
    late(1, ("k", None)).holds();
    late(3, A).fails_revision_check();
    late(2, B).fails_revision_check();
    let early = two_writes().get_with((0, 5), 3, B, Freshness::Serializable);
    early.fails_revision_check();
}

fn only_serializable_reads_may_predate_the_history() {
    let begun = || Example(History { base: 46, ..History::new() });
    let past = ("x", Some(("of another test", 40, 40, 1)));
    let later = |example: Example| example.put((20, 30), "x", "a", 47);
    later(begun().get_with((0, 10), 45, past, Freshness::Serializable)).holds();
    later(begun().get_with((0, 10), 46, ("x", None), Freshness::Serializable)).holds();
    later(begun().get_with((0, 10), 45, past, Freshness::Linearizable)).fails_revision_check();
    later(begun().get_with((0, 10), 46, past, Freshness::Serializable)).fails_revision_check();
}

fn deletions_take_effect_exactly_once() {
    let gone = || two_writes().delete((40, 50), "k", 1, 4);
    gone().get((60, 70), 4, ("k", None)).delete((80, 90), "k", 0, 4).holds();
    gone().get((60, 70), 4, B).fails_both_checks();
    gone().delete((60, 70), "k", 1, 5).fails_both_checks();
    gone().put((60, 70), "k", "c", 5).get((80, 90), 5, ("k", Some(("c", 5, 5, 1)))).holds();
    gone().put((60, 70), "k", "c", 5).get((80, 90), 5, C).fails_revision_check();
}

/// A transaction that sets the keys `k` and `other` to `value` if `k` equals `expected`.
fn compare_and_swap(expected: &str, value: &str) -> TxnRequest {
    let write = |key: &str| match put(key, value) {
        Request::Write(Command::Put(put)) => RequestOp::Put(put),
        other => panic!("{other:?}"),
    };
    let compare = Compare {
        key: bytes("k"),
        range_end: Bytes::new(),
        result: CompareResult::Equal,
        target: CompareTarget::Value(bytes(expected)),
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![write("k"), write("other")],
        failure: Vec::new(),
    }
}

fn swapped(revision: i64, succeeded: bool) -> Answer {
    let written = || ResponseOp::Put(PutResponse { revision, prev_kv: None });
    let responses = if succeeded { vec![written(), written()] } else { Vec::new() };
    Answer::Written(Response::Txn(TxnResponse { revision, succeeded, responses }))
}

fn compare_and_swap_writes_if_and_only_if_its_comparison_holds() {
    let request = |expected| Request::Write(Command::Txn(compare_and_swap(expected, "c")));
    let done = || two_writes().answered((40, 50), request("b"), swapped(4, true));
    done().get((60, 70), 4, C).get((60, 70), 4, ("other", Some(("c", 4, 4, 1)))).holds();
    two_writes().answered((40, 50), request("a"), swapped(3, false)).get((60, 70), 3, B).holds();
    two_writes().answered((40, 50), request("a"), swapped(4, true)).fails_both_checks();
    two_writes().answered((40, 50), request("b"), swapped(3, false)).fails_both_checks();
}

fn partial_transaction_is_rejected() {
    let request = Request::Write(Command::Txn(compare_and_swap("b", "c")));
    let done = two_writes().answered((40, 50), request, swapped(4, true));
    done.get((60, 70), 4, C).get((60, 70), 4, ("other", None)).fails_both_checks();
}

fn unanswered_compare_and_swap_applies_only_while_its_comparison_holds() {
    let example = || {
        two_writes().record(
            5,
            Request::Write(Command::Txn(compare_and_swap("a", "c"))),
            Outcome::Unknown,
        )
    };
    example().get((31, 40), 3, B).holds();
    // Once `k` is `b`, the comparison with `a` fails, so the transaction cannot write `c`.
    example().get((31, 40), 3, B).get((50, 60), 4, C).fails_both_checks();
}

fn checker_accepts_a_compacted_error_only_for_a_compacted_revision() {
    let past = |revision| RangeRequest { key: bytes("k"), revision, ..RangeRequest::default() };
    let read = |revision| Request::Range(past(revision), Freshness::Linearizable);
    let refused = |error| Answer::Refused { error, revision: None };
    let compacted = || {
        let request = Request::Write(Command::Compact(CompactionRequest { revision: 3 }));
        let response = Response::Compact(CompactionResponse { revision: 3 });
        two_writes().answered((40, 50), request, Answer::Written(response))
    };
    let found = |state: Found<'_>| {
        let kvs = state.1.map(|state_of| kv("k", state_of)).into_iter().collect();
        Answer::Range(RangeResponse { revision: 3, kvs, more: false, count: 1 })
    };
    compacted().answered((60, 70), read(2), refused(Error::Compacted)).holds();
    compacted().answered((60, 70), read(3), found(B)).holds();
    compacted().answered((31, 39), read(2), found(A)).holds();
    compacted().answered((31, 45), read(2), refused(Error::Compacted)).holds();
    compacted().answered((60, 70), read(4), refused(Error::FutureRevision)).holds();
    compacted().answered((60, 70), read(2), found(A)).fails_revision_check();
    compacted().answered((31, 39), read(2), refused(Error::Compacted)).fails_revision_check();
    compacted().answered((60, 70), read(3), refused(Error::Compacted)).fails_revision_check();
    compacted().answered((60, 70), read(3), refused(Error::FutureRevision)).fails_revision_check();
}

fn search_that_exceeds_its_budget_is_undecided() {
    let verdict = register::check_within(&two_writes().get((31, 40), 3, B).0, 1);
    assert!(matches!(verdict, Verdict::Undecided(_)), "{verdict:?}");
}

fn violation_report_names_the_key_and_omits_later_operations() {
    let example = two_writes().get((31, 40), 2, A).put((50, 60), "k", "later", 4);
    let Verdict::Violation(what) = register::check(&example.0) else {
        panic!("the stale read was not reported");
    };
    assert!(what.contains("first 3 answers") && what.contains("b\"k\""), "{what}");
    assert!(!what.contains("later"), "the report lists operations after the violation: {what}");
}

/// Twenty of forty unanswered writes created revisions 4 to 23, and each revision is read later.
/// The checker must use these historical reads early, or it has too many write orders to try.
fn historical_reads_disambiguate_unanswered_writes() {
    let mut example = two_writes();
    for number in 0..40 {
        example = example.lost_put(31, &format!("key {number}"), "x");
    }
    for revision in 4..24 {
        let key = format!("key {}", revision * 2 - 8);
        let key = bytes(&key);
        let range = RangeRequest { key, revision, count_only: true, ..RangeRequest::default() };
        let kvs = Vec::new();
        let answer = Answer::Range(RangeResponse { revision: 23, kvs, more: false, count: 1 });
        example =
            example.answered((50, 60), Request::Range(range, Freshness::Linearizable), answer);
    }
    example.holds();
}

trials![
    linearizable_history_is_accepted,
    stale_read_is_rejected,
    non_monotonic_reads_are_rejected,
    lost_write_is_rejected,
    duplicated_write_is_rejected,
    read_of_future_write_is_rejected,
    read_of_unwritten_value_is_rejected,
    writes_out_of_real_time_order_are_rejected,
    checker_rejects_two_writes_with_the_same_revision,
    checker_rejects_a_revision_that_no_write_created,
    unanswered_write_takes_effect_at_most_once,
    unanswered_write_has_no_effect_before_its_call,
    definitely_refused_write_has_no_effect,
    later_responses_disambiguate_unanswered_writes,
    log_decides_outcome_of_unanswered_writes,
    serializable_reads_may_be_stale_but_not_wrong,
    only_serializable_reads_may_predate_the_history,
    deletions_take_effect_exactly_once,
    compare_and_swap_writes_if_and_only_if_its_comparison_holds,
    partial_transaction_is_rejected,
    unanswered_compare_and_swap_applies_only_while_its_comparison_holds,
    checker_accepts_a_compacted_error_only_for_a_compacted_revision,
    search_that_exceeds_its_budget_is_undecided,
    violation_report_names_the_key_and_omits_later_operations,
    historical_reads_disambiguate_unanswered_writes,
];
