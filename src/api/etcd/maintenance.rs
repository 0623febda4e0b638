//! `etcdserverpb.Maintenance`: administration of one member.
//!
//! Three calls do less than in etcd. `Defragment` succeeds at once, because the store frees memory
//! by itself. `Hash` hashes the key history like `HashKV`, because there is no backend database to
//! hash. `Downgrade` validates a request but never starts a downgrade, because there is only one
//! version of the stored data.

use std::pin::Pin;

use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use crate::api::{CLUSTER_VERSION, STORAGE_VERSION, VERSION};
use crate::handlers::Error;
use crate::kv::{self, Access, Alarm, AlarmKind, AlarmRequest};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::AlarmType;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use crate::raft::NodeId;
use crate::telemetry::metrics::without_patch;

use super::context::Context;
use super::context::caller;
use super::error::to_status;
use super::snapshot::Snapshots;

/// Implements `etcdserverpb.Maintenance`.
pub(crate) struct MaintenanceService {
    context: Context,
    snapshots: Snapshots,
}

impl MaintenanceService {
    pub(crate) fn server(context: Context) -> MaintenanceServer<Self> {
        let decode_max = context.decode_bytes_max();
        MaintenanceServer::new(Self { context, snapshots: Snapshots::default() })
            .max_decoding_message_size(decode_max)
    }
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        self.context.server.authorize_status(&caller(&request)).await.map_err(to_status)?;
        let status = self.context.server.status();
        let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
        let alarms = self.context.server.known_alarms();
        let alarms = alarms.into_iter().map(|alarm| alarm_text(&alarm_member(alarm)));
        Ok(Response::new(pb::StatusResponse {
            header: Some(self.context.header(status.revision, status.term)),
            version: VERSION.to_owned(),
            db_size: signed(status.size_bytes),
            leader: status.leader.map_or(0, NodeId::get),
            raft_index: status.committed.0,
            raft_term: status.term.0,
            raft_applied_index: status.applied.0,
            errors: no_leader.into_iter().chain(alarms).collect(),
            db_size_in_use: signed(status.size_in_use_bytes),
            is_learner: status.is_learner,
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: signed(status.quota_bytes),
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        let revision = request.get_ref().revision;
        let hash = self.context.server.hash_kv(revision).await.map_err(to_status)?;
        Ok(Response::new(pb::HashKvResponse {
            header: Some(self.context.header_now(hash.revision)),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }))
    }

    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        let caller = caller(&request);
        let pb::AlarmRequest { action, member_id, alarm } = request.into_inner();
        let kind = match AlarmType::try_from(alarm) {
            Ok(AlarmType::Nospace) => Some(AlarmKind::NoSpace),
            Ok(AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
            Ok(AlarmType::None) => None,
            Err(_) => return Err(Status::invalid_argument("unknown alarm")),
        };
        let action = match AlarmAction::try_from(action) {
            Ok(AlarmAction::Get) => None,
            Ok(AlarmAction::Activate) => Some(kv::AlarmAction::Raise),
            Ok(AlarmAction::Deactivate) => Some(kv::AlarmAction::Clear),
            Err(_) => return Err(Status::invalid_argument("unknown alarm action")),
        };
        let server = &self.context.server;
        let access = if action.is_none() { Access::Anything } else { Access::Administration };
        let _ = server.authorize(&caller, access).await.map_err(to_status)?;
        let (alarms, revision) = match (action, kind) {
            (None, _) => {
                let mut alarms = server.alarms().await.map_err(to_status)?;
                alarms.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                (alarms, server.revision())
            }
            // As in etcd, it is no error to raise or clear the alarm `NONE`.
            (Some(_), None) => (Vec::new(), server.revision()),
            (Some(action), Some(kind)) => {
                let alarm = Alarm { member: member_id, kind };
                let request = AlarmRequest { action, alarm, automatic: false };
                let outcome = server.alarm(&caller, request).await;
                let response = outcome.map_err(to_status)?.response;
                (response.alarms, response.revision)
            }
        };
        let alarms = alarms.into_iter().map(alarm_member).collect();
        let header = Some(self.context.header_now(revision));
        Ok(Response::new(pb::AlarmResponse { header, alarms }))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        let target = NodeId::new(request.get_ref().target_id);
        // As in etcd, a follower refuses, unless the client asks it to forward the call.
        let moved = if request.metadata().get("forward").is_some_and(|value| value == "true") {
            self.context.server.forward_move_leader(target).await
        } else {
            self.context.server.move_leader(target).await
        };
        moved.map_err(to_status)?;
        // etcd sends no header here.
        Ok(Response::new(pb::MoveLeaderResponse { header: None }))
    }

    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        // etcd sends no header here.
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        let hash = self.context.server.hash_kv(0).await.map_err(to_status)?;
        let header = Some(self.context.header_now(hash.revision));
        Ok(Response::new(pb::HashResponse { header, hash: hash.hash }))
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        let traffic = super::context::traffic_of(request.extensions().get());
        let server = &self.context.server;
        let begin = || self.snapshots.stream_over(server, &traffic);
        Ok(Response::new(Box::pin(server.handle().store_gate().when_open(begin).await?)))
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        self.context.authorize(&request, Access::Administration).await?;
        let pb::DowngradeRequest { action, version } = request.into_inner();
        match DowngradeAction::try_from(action) {
            Ok(DowngradeAction::Validate) => check_downgrade(&version).map_err(to_status)?,
            Ok(DowngradeAction::Enable) => {
                check_downgrade(&version).map_err(to_status)?;
                return Err(Status::unimplemented(
                    "downgrading is not supported: the stored data has only one format version",
                ));
            }
            // There is never a downgrade in progress, so there is nothing to cancel.
            Ok(DowngradeAction::Cancel) => {}
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        }
        let header = Some(self.context.header_now(self.context.server.revision()));
        let version = without_patch(CLUSTER_VERSION).to_owned();
        Ok(Response::new(pb::DowngradeResponse { header, version }))
    }
}

/// Accepts only a target that is exactly one minor version below the cluster's, as etcd does.
fn check_downgrade(target: &str) -> Result<(), Error> {
    let target = minor_version(target).ok_or(Error::DowngradeTargetFormat)?;
    let (major, minor) = minor_version(CLUSTER_VERSION).expect("CLUSTER_VERSION is well formed");
    if target == (major, minor - 1) { Ok(()) } else { Err(Error::DowngradeTarget) }
}

/// The major and minor number of a version, which may have a patch number.
fn minor_version(version: &str) -> Option<(u64, u64)> {
    let mut parts = version.splitn(3, '.');
    let (major, minor) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    if let Some(patch) = parts.next() {
        let patch = patch.split(['-', '+']).next()?;
        patch.parse::<u64>().ok()?;
    }
    Some((major, minor))
}

fn alarm_member(alarm: Alarm) -> pb::AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    pb::AlarmMember { member_id: alarm.member, alarm: kind.into() }
}

/// Formats an alarm for `StatusResponse.errors`, as etcd does.
fn alarm_text(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())
}

/// Converts a size to the `i64` that etcd's messages use. Real sizes are far below `i64::MAX`.
fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrade_validation_accepts_only_the_previous_minor_version() {
        for target in ["3.5", "3.5.0", "3.5.30", "3.5.1-rc.0"] {
            assert_eq!(check_downgrade(target), Ok(()), "{target}");
        }
        for target in ["3.4", "3.6", "3.6.0", "3.7", "2.5", "0.0"] {
            assert_eq!(check_downgrade(target), Err(Error::DowngradeTarget), "{target}");
        }
        for target in ["", "3", "x", "3.x", "3.5.", "3.5.x", "v3.5", "-3.5", "3.5.0.0.x"] {
            assert_eq!(check_downgrade(target), Err(Error::DowngradeTargetFormat), "{target}");
        }
    }
}
