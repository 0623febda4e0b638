//! Serves the peer port while a start waits for other members, before there is a node.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tonic::service::Routes;
use tracing::error;

use crate::api::peer::callers::Callers;
use crate::api::peer::import::ImportService;
use crate::api::peer::survey::{Call, SurveyService};
use crate::api::peer::vacant;
use crate::config::Config;
use crate::node::survey::Report;
use crate::os::sync::MutexExt;
use crate::os::threads::{end_runtime, runtime, start_thread};
use crate::raft::NodeId;
use crate::start::error::StartError;
use crate::start::listeners::peer_port;
use crate::start::round::Shown;
use crate::start::security::Security;
use crate::telemetry::metrics::PortMetrics;
use crate::transport;

/// Maximum number of surveys that wait for an answer, and of callers that are remembered.
const CALLS_MAX: usize = 64;

/// The peer port during a start. It stays open until this value is dropped.
pub(super) struct EarlyPort {
    surveys: Arc<Mutex<Surveys>>,
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

struct Surveys {
    shown: Shown,
    /// The latest survey report from each peer that has called, by the peer's address.
    callers: BTreeMap<String, Report>,
}

impl Surveys {
    fn answer(&mut self, Call { report: caller, reply, .. }: Call) {
        if let Some(report) = self.shown.answer(&caller) {
            drop(reply.send(report));
        }
        if self.callers.len() < CALLS_MAX {
            self.callers.insert(caller.address.clone(), caller);
        }
    }
}

impl EarlyPort {
    pub(super) fn open(
        config: &Config,
        security: &Security,
        listeners: Vec<TcpListener>,
        shown: Shown,
    ) -> Result<Self, StartError> {
        let (calls, mut called) = mpsc::channel(CALLS_MAX);
        let routes = routes(config, security, &shown, calls);
        let surveys = Arc::new(Mutex::new(Surveys { shown, callers: BTreeMap::new() }));
        let runtime = runtime(Builder::new_current_thread())?;
        let incoming = peer_port(&runtime, listeners, PortMetrics::default(), security)?;
        // The ids are placeholders: the server reads only limits and timeouts from these settings.
        let settings = transport::Config::new(1, NodeId::from(config.node_id));
        let (end, ended) = oneshot::channel();
        let shared = Arc::clone(&surveys);
        let thread = start_thread("early-port", move || {
            runtime.spawn(async move {
                while let Some(call) = called.recv().await {
                    shared.locked().answer(call);
                }
            });
            runtime.block_on(async {
                let server = transport::server_builder(&settings).add_routes(routes);
                tokio::select! {
                    Err(error) = server.serve_with_incoming(incoming) => {
                        error!(%error, "the server on the peer port failed during startup");
                    }
                    _ = ended => {}
                }
            });
            end_runtime(runtime);
        })?;
        Ok(Self { surveys, end: Some(end), thread: Some(thread) })
    }

    /// Changes the response that the peer port gives. Returns false if `shown` needs other gRPC
    /// services, in which case the caller must reopen the port.
    pub(super) fn update(&self, shown: &Shown) -> bool {
        let before = std::mem::replace(&mut self.surveys.locked().shown, shown.clone());
        std::mem::discriminant(&before) == std::mem::discriminant(shown)
    }

    pub(super) fn take_callers(&self) -> Vec<Report> {
        std::mem::take(&mut self.surveys.locked().callers).into_values().collect()
    }
}

fn routes(
    config: &Config,
    security: &Security,
    shown: &Shown,
    calls: mpsc::Sender<Call>,
) -> Routes {
    // A process that has not started yet has met no member.
    let surveys = |refusal| SurveyService::server(calls, refusal, Callers::new(|_, _| false));
    let routes = match shown {
        Shown::EmptyPod => return vacant::pod_routes(&config.peer_advertise),
        Shown::Applicant(token) => return vacant::applicant_routes(*token),
        Shown::Offer(responder) => {
            ImportService::waiting(responder.copy.offer, surveys("it waits to import etcd's data"))
        }
        Shown::Inquiry(_) => Routes::new(surveys("starting")),
    };
    match security.client.secret.clone() {
        Some(secret) => transport::guard(routes, secret),
        None => routes,
    }
}

impl Drop for EarlyPort {
    /// Stops the temporary server and waits for its thread, so that the Raft node can take over the
    /// peer port.
    fn drop(&mut self) {
        drop(self.end.take());
        drop(self.thread.take().map(JoinHandle::join));
    }
}
