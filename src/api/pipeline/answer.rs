//! The future of a response. It runs the handler, enforces the deadline, and reports the outcome to
//! the metrics and logs.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt;
use tower::util::Oneshot;

use crate::net::listener::ClientConnection;

use super::failover::Failover;
use super::observer::Observer;

pub(super) enum Answer {
    Handler(BoxFuture<'static, Result<Body, Status>>),
    /// A response from tonic's or axum's routes. Boxed, to keep the enum small for frequent calls.
    Routed(Box<Oneshot<Routes, Request<Body>>>),
    Deferred(BoxFuture<'static, Response<Body>>),
}

impl Answer {
    pub(super) fn refused(status: Status) -> Self {
        Self::Handler(Box::pin(std::future::ready(Err(status))))
    }

    pub(super) fn routed(
        routes: &Routes,
        mut request: Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Self {
        if let Some(connection) = connection {
            request.extensions_mut().insert(connection.clone());
        }
        Self::Routed(Box::new(routes.clone().oneshot(request)))
    }

    fn poll(&mut self, cx: &mut task::Context<'_>) -> Poll<Response<Body>> {
        match self {
            Self::Handler(answer) => answer.as_mut().poll(cx).map(|answer| match answer {
                Ok(body) => {
                    let mut response = Response::new(body);
                    let grpc = HeaderValue::from_static("application/grpc");
                    response.headers_mut().insert(CONTENT_TYPE, grpc);
                    response
                }
                Err(status) => status.into_http(),
            }),
            Self::Routed(answer) => Pin::new(answer).poll(cx).map(|Ok(response)| response),
            Self::Deferred(answer) => answer.as_mut().poll(cx),
        }
    }
}

/// The future that resolves to the router's response.
pub struct MultiplexFuture {
    observer: Option<Observer>,
    failover: Option<Failover>,
    timeout: Option<Pin<Box<Sleep>>>,
    answer: Answer,
}

impl MultiplexFuture {
    pub(super) fn new(
        answer: Answer,
        observer: Option<Observer>,
        failover: Option<Failover>,
        timeout: Option<Duration>,
    ) -> Self {
        Self { observer, failover, timeout: timeout.map(sleep).map(Box::pin), answer }
    }
}

impl Future for MultiplexFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Self::Output> {
        let Self { observer, failover, timeout, answer } = self.get_mut();
        let answered = match observer {
            Some(observer) => observer.during(|| answer.poll(cx)),
            None => answer.poll(cx),
        };
        let mut response = match (answered, timeout) {
            (Poll::Ready(response), _) => response,
            (Poll::Pending, None) => return Poll::Pending,
            (Poll::Pending, Some(timeout)) => {
                ready!(timeout.as_mut().poll(cx));
                Failover::timed_out(*failover).into_http()
            }
        };
        if let Some(failover) = failover {
            failover.adapt(&mut response);
        }
        Poll::Ready(Ok(match observer.take() {
            Some(observer) => observer.end(response),
            None => response,
        }))
    }
}

impl Drop for MultiplexFuture {
    fn drop(&mut self) {
        if let Some(observer) = self.observer.take() {
            observer.cancel();
        }
    }
}
