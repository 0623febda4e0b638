//! `list`: the time of a list in each form that Kubernetes uses. It lists the keys of `fill`.

use super::measured::Measuring;
use crate::shared::grpc::{self, CallError, Endpoint, Link};
use crate::shared::runtime;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use prost::Message as _;
use raft_node::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RangeStreamResponse,
};
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(30);
/// The default prefix of `fill`, and the end of its range.
const PREFIX: &str = "fill/";
const PREFIX_END: &str = "fill0";
/// The page size of kubectl and of Kubernetes' controllers.
const PAGE_KEYS: i64 = 500;
/// With `--churn`, one key is created and deleted among this many.
const CHURN_STRIDE: usize = 50;

/// `list`'s arguments.
#[derive(Args)]
pub struct ListArgs {
    /// Client endpoints of the members; the first is used
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// The forms to measure, one after the other
    #[arg(long, value_delimiter = ',', default_value = "pages,streamed-pages,stream")]
    forms: Vec<Form>,
    /// List at a revision since which keys have come and gone all over the range
    #[arg(long)]
    churn: bool,
    /// How long to repeat each form
    #[arg(long, default_value_t = 10)]
    duration_s: u64,
    #[command(flatten)]
    measuring: Measuring,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    /// A unary call for each page, as before Kubernetes 1.37
    Pages,
    /// A stream for each page, as for a list with a limit
    StreamedPages,
    /// One stream, as for a watch cache
    Stream,
}

/// `raft-drill list`.
pub fn run(args: &ListArgs) -> Result<(), String> {
    runtime::runtime().block_on(async {
        let link = runtime::connect(&args.endpoints[..1], 1).await?.remove(0);
        measure(args, &link).await.map_err(|failure| format!("{}: {failure}", link.endpoint()))
    })
}

async fn measure(args: &ListArgs, link: &Link) -> Result<(), CallError> {
    let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
    let mut all = RangeRequest { key, range_end, ..RangeRequest::default() };
    let count = RangeRequest { count_only: true, ..all.clone() };
    let RangeResponse { header, count: keys, .. } =
        link.unary(grpc::RANGE, &count, DEADLINE).await?;
    all.revision = header.map_or(0, |header| header.revision);
    if args.churn {
        churn(link, keys.cast_unsigned()).await?;
    }
    for form in &args.forms {
        let (began, cpu_before_s, mut lists) = (Instant::now(), args.measuring.cpu_s(), 0.0);
        while lists < 1.0 || began.elapsed().as_secs() < args.duration_s {
            list(link, *form, all.clone(), keys).await?;
            lists += 1.0;
        }
        let ms = began.elapsed().as_secs_f64() * 1e3 / lists;
        let cpu_ms = (args.measuring.cpu_s() - cpu_before_s) * 1e3 / lists;
        let form = match form {
            Form::Pages => "in pages",
            Form::StreamedPages => "in streamed pages",
            Form::Stream => "in one stream",
        };
        let after_churn = if args.churn { ", after churn" } else { "" };
        let what = format!("a list of {keys} keys {form}{after_churn}");
        args.measuring.report(what, &[("ms", ms), ("ms of CPU", cpu_ms)]);
    }
    Ok(())
}

async fn churn(link: &Link, keys: u64) -> Result<(), CallError> {
    for number in (0..keys).step_by(CHURN_STRIDE) {
        let key = Bytes::from([&super::bulk::key(PREFIX, number)[..], b"-churn"].concat());
        let put = PutRequest { key: key.clone(), ..PutRequest::default() };
        link.unary::<PutResponse>(grpc::PUT, &put, DEADLINE).await?;
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        link.unary::<DeleteRangeResponse>(grpc::DELETE_RANGE, &delete, DEADLINE).await?;
    }
    Ok(())
}

/// Reads the range of `request`, and checks that it has `keys` keys.
async fn list(
    link: &Link,
    form: Form,
    mut request: RangeRequest,
    keys: i64,
) -> Result<(), CallError> {
    request.limit = if form == Form::Stream { 0 } else { PAGE_KEYS };
    let mut left = keys;
    loop {
        let (listed, last) = if form == Form::Pages {
            let page: RangeResponse = link.unary(grpc::RANGE, &request, DEADLINE).await?;
            (page.kvs.len(), page)
        } else {
            streamed(link, &request).await?
        };
        if last.count != left {
            return Err(CallError::Malformed("a page does not count the keys that are left"));
        }
        left -= i64::try_from(listed).unwrap_or(i64::MAX);
        match last.kvs.last() {
            Some(kv) if last.more => request.key = [&kv.key[..], b"\0"].concat().into(),
            _ if left == 0 => return Ok(()),
            _ => return Err(CallError::Malformed("the list lacks keys")),
        }
    }
}

/// Calls `RangeStream`. Returns the number of keys, and the last message.
async fn streamed(
    link: &Link,
    request: &RangeRequest,
) -> Result<(usize, RangeResponse), CallError> {
    let mut stream = link.server_stream(grpc::RANGE_STREAM, request).await?;
    let mut listed = 0;
    while let Some(message) = stream.next().await? {
        let chunk = RangeStreamResponse::decode(message).ok().and_then(|of| of.range_response);
        let chunk = chunk.ok_or(CallError::Malformed("cannot decode the message"))?;
        listed += chunk.kvs.len();
        if chunk.header.is_some() {
            // Read to the end, so that the call is not cancelled.
            stream.next().await?;
            return Ok((listed, chunk));
        }
    }
    Err(CallError::Malformed("the stream has ended early; etcd has RangeStream from 3.7 on"))
}
