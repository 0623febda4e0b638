//! Converts a traced call to spans.
//!
//! The call is a span, and each of its stages is a child span. Under the commit stage, every member
//! has two spans: one for writing the entry, and one for applying it. These spans may end after the
//! call, since the response waits only for a majority.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroU128};

use bytes::Bytes;
use tonic::Code;

use crate::proto::otlp::any_value::Value;
use crate::proto::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Resource, ResourceSpans,
    ScopeSpans, Span, SpanKind, SpanStatus, StatusCode,
};
use crate::telemetry::stages::{Stage, StageSpan};
use crate::telemetry::times::{EntryTime, Interval, UnixClock};

use super::{Call, Traced};

/// One member's report of when it wrote and applied log entries.
#[derive(Clone, Debug)]
pub(crate) struct MemberTimes {
    /// The member's name.
    pub(crate) member: String,
    /// When the member wrote and applied each entry.
    pub(crate) entries: Vec<EntryTime>,
}

/// The resource attributes that identify the member which exports the spans.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    /// The name of the cluster (`service.name`).
    pub(crate) service: String,
    /// The name of this member (`service.instance.id`).
    pub(crate) member: String,
}

/// Builds the export request for a batch of calls that this member served, with all members' spans.
pub(super) fn export(
    reporter: &Reporter,
    batch: &[Traced],
    members: &[MemberTimes],
) -> ExportTraceServiceRequest {
    let clock = UnixClock::read();
    let mut spans = BTreeMap::new();
    for traced in batch {
        add(&mut spans, traced, &reporter.member, members, clock);
    }
    let of_member = |(member, spans)| ResourceSpans {
        resource: Some(Resource {
            attributes: vec![
                text("service.name", &reporter.service),
                text("service.instance.id", member),
            ],
        }),
        scope_spans: vec![ScopeSpans {
            scope: Some(InstrumentationScope {
                name: env!("CARGO_PKG_NAME").to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
            }),
            spans,
        }],
    };
    ExportTraceServiceRequest { resource_spans: spans.into_iter().map(of_member).collect() }
}

/// Adds the spans of one call, grouped by member.
fn add<'a>(
    spans: &mut BTreeMap<&'a str, Vec<Span>>,
    traced: &Traced,
    local_member: &'a str,
    members: &'a [MemberTimes],
    clock: UnixClock,
) {
    let Traced { trace, parent, call, stages } = traced;
    let interval =
        |began, ended| Interval { from_ns: clock.unix_ns(began), to_ns: clock.unix_ns(ended) };
    let whole = Place { trace: *trace, id: rand::random(), parent: *parent };
    let served = served_call(whole, call, interval(call.began, call.ended));
    spans.entry(local_member).or_default().push(served);
    for StageSpan { stage, began, ended, entry } in stages.iter().copied() {
        let place = whole.below();
        let passed = place.span(name(stage), interval(began, ended));
        spans.entry(local_member).or_default().push(passed);
        let Some(index) = entry else { continue };
        for MemberTimes { member, entries } in members {
            let Some(times) = entries.iter().find(|times| times.index == index) else { continue };
            for (name, time) in [("write entry", times.written), ("apply entry", times.applied)] {
                let Some(time) = time else { continue };
                let attributes = vec![number("raft.index", index)];
                let span = Span { attributes, ..place.below().span(name, time) };
                spans.entry(member).or_default().push(span);
            }
        }
    }
}

fn served_call(place: Place, call: &Call, time: Interval) -> Span {
    let Call { service, method, code, request_bytes, response_bytes, .. } = *call;
    let mut attributes = vec![
        text("rpc.system", "grpc"),
        text("rpc.service", service),
        text("rpc.method", method),
        number("rpc.grpc.status_code", code as u64),
        number("rpc.request.size", request_bytes.into()),
    ];
    attributes.extend(response_bytes.map(|bytes| number("rpc.response.size", bytes)));
    let status = is_fault(code).then(|| SpanStatus { code: StatusCode::Error.into() });
    let kind = SpanKind::Server.into();
    Span { kind, attributes, status, ..place.span(&format!("{service}/{method}"), time) }
}

/// Whether `code` counts as a server error, by OpenTelemetry's conventions.
fn is_fault(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

fn name(stage: Stage) -> &'static str {
    match stage {
        Stage::Arrival => "arrival",
        Stage::Admission => "admission",
        Stage::ReadIndex => "read index",
        Stage::Commit => "commit",
        Stage::Apply => "apply",
        Stage::Other => "other",
    }
}

/// The ids that locate a span: those of its trace, of the span itself, and of its parent.
#[derive(Clone, Copy)]
struct Place {
    trace: NonZeroU128,
    id: NonZeroU64,
    parent: Option<NonZeroU64>,
}

impl Place {
    /// Creates the ids for a new child of this span.
    fn below(self) -> Self {
        Self { id: rand::random(), parent: Some(self.id), ..self }
    }

    fn span(self, name: &str, time: Interval) -> Span {
        let bytes = |id: NonZeroU64| Bytes::copy_from_slice(&id.get().to_be_bytes());
        Span {
            trace_id: Bytes::copy_from_slice(&self.trace.get().to_be_bytes()),
            span_id: bytes(self.id),
            parent_span_id: self.parent.map_or_default(bytes),
            name: name.to_owned(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: time.from_ns,
            end_time_unix_nano: time.to_ns,
            attributes: Vec::new(),
            status: None,
        }
    }
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn number(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(value.cast_signed()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::telemetry::trace::testing;

    const MS: Duration = Duration::from_millis(1);

    fn member(name: &str, index: u64) -> MemberTimes {
        let time = Some(Interval { from_ns: 5, to_ns: 6 });
        let entries = vec![EntryTime { index, written: time, applied: time }];
        MemberTimes { member: name.to_owned(), entries }
    }

    /// Lists each span as its member, its name, and the name of its parent.
    fn tree(request: ExportTraceServiceRequest) -> Vec<(String, String, Option<String>)> {
        let of_member = |resource: ResourceSpans| {
            let attributes = resource.resource.expect("a resource").attributes;
            let member = match attributes.into_iter().nth(1).and_then(|pair| pair.value?.value) {
                Some(Value::StringValue(name)) => name,
                other => panic!("no name: {other:?}"),
            };
            let spans = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            spans.map(move |span| (member.clone(), span)).collect::<Vec<_>>()
        };
        let spans: Vec<(String, Span)> =
            request.resource_spans.into_iter().flat_map(of_member).collect();
        let parent = |span: &Span| {
            let found = spans.iter().find(|(_, other)| other.span_id == span.parent_span_id);
            found.map(|(_, parent)| parent.name.clone())
        };
        spans
            .iter()
            .map(|(member, span)| (member.clone(), span.name.clone(), parent(span)))
            .collect()
    }

    fn traced(start: Instant) -> Traced {
        let stage = |stage, from: u32, to: u32, entry| {
            let (began, ended) = (start + from * MS, start + to * MS);
            StageSpan { stage, began, ended, entry }
        };
        Traced {
            trace: NonZeroU128::MIN,
            parent: NonZeroU64::new(9),
            call: testing::call(start, start + 9 * MS),
            stages: vec![
                stage(Stage::Arrival, 0, 2, None),
                stage(Stage::Commit, 2, 8, Some(7)),
                stage(Stage::Apply, 8, 9, None),
            ],
        }
    }

    #[test]
    fn trace_of_a_write_has_spans_from_every_member_that_stored_its_entry() {
        let reporter = Reporter { service: "raft-node".to_owned(), member: "node2".to_owned() };
        let members = [member("node1", 7), member("node2", 7), member("node3", 8)];
        let request = export(&reporter, &[traced(Instant::now())], &members);
        let call = "etcdserverpb.KV/Put";
        let expected = [
            ("node1", "write entry", Some("commit")),
            ("node1", "apply entry", Some("commit")),
            ("node2", call, None),
            ("node2", "arrival", Some(call)),
            ("node2", "commit", Some(call)),
            ("node2", "write entry", Some("commit")),
            ("node2", "apply entry", Some("commit")),
            ("node2", "apply", Some(call)),
        ];
        let expected = expected.map(|(member, name, parent)| {
            (member.to_owned(), name.to_owned(), parent.map(str::to_owned))
        });
        assert_eq!(tree(request), expected);
    }

    #[test]
    fn trace_spans_of_the_request_stages_cover_the_whole_call() {
        let began = Instant::now().checked_sub(20 * MS).expect("the uptime exceeds 20 ms");
        let reporter = Reporter { service: String::new(), member: String::new() };
        let mut request = export(&reporter, &[traced(began)], &[]);
        let spans = request.resource_spans.remove(0).scope_spans.remove(0).spans;
        let [call, stages @ ..] = &spans[..] else { panic!("no span") };
        assert_eq!(call.parent_span_id[..], 9_u64.to_be_bytes());
        let mut at_ns = call.start_time_unix_nano;
        for stage in stages {
            assert_eq!(stage.start_time_unix_nano, at_ns, "{}", stage.name);
            at_ns = stage.end_time_unix_nano;
        }
        assert_eq!(at_ns, call.end_time_unix_nano);
        assert_eq!(at_ns - call.start_time_unix_nano, 9_000_000);
    }
}
