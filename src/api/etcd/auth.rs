//! `etcdserverpb.Auth`: logins, users, roles and permissions.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tonic::{Request, Response, Status};

use crate::api::pipeline::audit::Login;
use crate::kv::{
    self, AuthRead, AuthRequest, AuthResponse, Permission, PermissionKind, WriteRequest,
};
use crate::net::listener::ClientConnection;
use crate::proto::authpb::permission::Type;
use crate::proto::etcdserverpb::auth_server::{Auth, AuthServer};
use crate::proto::{authpb, etcdserverpb as pb};
use crate::server::{Caller, Error, Outcome, Password};

use super::context::Context;
use super::context::caller;
use super::error::to_status;

/// The implementation of the service.
pub(crate) struct AuthService {
    context: Context,
}

impl AuthService {
    pub(crate) fn server(context: Context) -> AuthServer<Self> {
        let decode_max = context.decode_bytes_max();
        AuthServer::new(Self { context })
            .max_decoding_message_size(decode_max)
            .max_encoding_message_size(crate::api::ANSWER_BYTES_MAX)
    }

    /// Reads or changes users or roles. Returns the response header and the response.
    async fn administer<A>(
        &self,
        caller: &Caller,
        request: impl WriteRequest<Response = AuthResponse<A>>,
    ) -> Result<(Option<pb::ResponseHeader>, AuthResponse<A>), Status> {
        self.answered(self.context.server.administer(caller, request).await)
    }

    fn answered<A>(
        &self,
        outcome: Result<Outcome<AuthResponse<A>>, Error>,
    ) -> Result<(Option<pb::ResponseHeader>, AuthResponse<A>), Status> {
        let Outcome { response, term, .. } = outcome.map_err(to_status)?;
        Ok((Some(self.context.header(response.revision, term)), response))
    }
}

fn permission(permission: authpb::Permission) -> Result<Permission, kv::Error> {
    let kind = match permission.perm_type() {
        Type::Read if permission.perm_type != 0 => return Err(kv::Error::InvalidAuthManagement),
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    let authpb::Permission { key, range_end, .. } = permission;
    Ok(Permission { kind, key, range_end })
}

fn permission_message(permission: Permission) -> authpb::Permission {
    let Permission { kind, key, range_end } = permission;
    let kind = match kind {
        PermissionKind::Read => Type::Read,
        PermissionKind::Write => Type::Write,
        PermissionKind::ReadWrite => Type::Readwrite,
    };
    authpb::Permission { perm_type: kind.into(), key, range_end }
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let enabled = self.context.server.auth_enable(&caller(&request)).await;
        let (header, _) = self.answered(enabled)?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let caller = caller(&request);
        let change = AuthRequest::Disable;
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let caller = caller(&request);
        let (header, response) = self.administer(&caller, AuthRead::status()).await?;
        let AuthResponse { auth_revision, answer: enabled, .. } = response;
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        Login::note(&request, &request.get_ref().name);
        let connection = request.extensions().get::<ClientConnection>();
        let client = connection.and_then(ClientConnection::address).map(|address| address.ip());
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let outcome = self.context.server.authenticate(&name, password, client).await;
        let Outcome { response: (revision, token), term, .. } = outcome.map_err(to_status)?;
        let header = Some(self.context.header(revision, term));
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        let no_password = options.is_some_and(|options| options.no_password);
        let password = (!no_password).then_some(password);
        let added = self.context.server.user_add(&caller, name, password).await;
        let (header, _) = self.answered(added)?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserGetRequest { name } = request.into_inner();
        let (header, response) = self.administer(&caller, AuthRead::user(name)).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header, roles: response.answer }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let caller = caller(&request);
        let (header, response) = self.administer(&caller, AuthRead::users()).await?;
        Ok(Response::new(pb::AuthUserListResponse { header, users: response.answer }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserDeleteRequest { name } = request.into_inner();
        let change = AuthRequest::UserDelete { name };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } =
            request.into_inner();
        let password = if password.is_empty() {
            let hash = STANDARD.decode(hashed_password);
            Password::Hashed(hash.map_err(|_| to_status(Error::NoPassword))?.into())
        } else {
            Password::Plain(password)
        };
        let changed = self.context.server.user_change_password(&caller, name, password).await;
        let (header, _) = self.answered(changed)?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserGrantRoleRequest { user: name, role } = request.into_inner();
        let change = AuthRequest::UserGrantRole { name, role };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthUserRevokeRoleRequest { name, role } = request.into_inner();
        let change = AuthRequest::UserRevokeRole { name, role };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthRoleAddRequest { name } = request.into_inner();
        let change = AuthRequest::RoleAdd { name };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthRoleGetRequest { role: name } = request.into_inner();
        let (header, response) = self.administer(&caller, AuthRead::role(name)).await?;
        let perm = response.answer.into_iter().map(permission_message).collect();
        Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let caller = caller(&request);
        let (header, response) = self.administer(&caller, AuthRead::roles()).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header, roles: response.answer }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthRoleDeleteRequest { role: name } = request.into_inner();
        let change = AuthRequest::RoleDelete { name };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthRoleGrantPermissionRequest { name, perm } = request.into_inner();
        let permission = perm.map(permission).transpose().map_err(to_status)?;
        let change = AuthRequest::RoleGrantPermission { name, permission };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let caller = caller(&request);
        let pb::AuthRoleRevokePermissionRequest { role: name, key, range_end } =
            request.into_inner();
        let change = AuthRequest::RoleRevokePermission { name, key, range_end };
        let (header, _) = self.administer(&caller, change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
