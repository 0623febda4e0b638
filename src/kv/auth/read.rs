//! Typed requests that read users and roles: each has its own response type. In the log they are
//! ordinary [`AuthRequest`]s.

use std::marker::PhantomData;

use crate::kv::command::Command;
use crate::kv::command::write_request::WriteRequest;
use crate::kv::read::found::Found;
use crate::kv::types::Response;

use super::{AuthAnswer, AuthRequest, AuthResponse, Permission};

/// Reads users or roles. `A` is the type of the answer.
#[derive(Clone, Debug)]
pub(crate) struct AuthRead<A> {
    request: AuthRequest,
    answer: PhantomData<A>,
}

impl<A> AuthRead<A> {
    fn of(request: AuthRequest) -> Self {
        Self { request, answer: PhantomData }
    }
}

impl AuthRead<bool> {
    /// Whether authentication is on.
    pub(crate) fn status() -> Self {
        Self::of(AuthRequest::Status)
    }
}

impl AuthRead<Vec<String>> {
    /// The roles of a user, in order.
    pub(crate) fn user(name: String) -> Self {
        Self::of(AuthRequest::UserGet { name })
    }

    /// The names of all users, in order.
    pub(crate) fn users() -> Self {
        Self::of(AuthRequest::UserList)
    }

    /// The names of all roles, in order.
    pub(crate) fn roles() -> Self {
        Self::of(AuthRequest::RoleList)
    }
}

impl AuthRead<Vec<Permission>> {
    /// The permissions of a role, ordered by key.
    pub(crate) fn role(name: String) -> Self {
        Self::of(AuthRequest::RoleGet { name })
    }
}

impl<A> From<AuthRead<A>> for Command {
    fn from(read: AuthRead<A>) -> Self {
        Self::Auth(read.request)
    }
}

impl<A: TryFrom<AuthAnswer, Error = AuthAnswer>> WriteRequest for AuthRead<A> {
    type Response = AuthResponse<A>;

    fn from_response(response: Response<Found>) -> AuthResponse<A> {
        let AuthResponse { revision, auth_revision, answer } = AuthRequest::from_response(response);
        let answer = A::try_from(answer).expect("the answer's type matches the request");
        AuthResponse { revision, auth_revision, answer }
    }
}

impl TryFrom<AuthAnswer> for bool {
    type Error = AuthAnswer;

    fn try_from(answer: AuthAnswer) -> Result<Self, AuthAnswer> {
        if let AuthAnswer::Enabled(enabled) = answer { Ok(enabled) } else { Err(answer) }
    }
}

impl TryFrom<AuthAnswer> for Vec<String> {
    type Error = AuthAnswer;

    fn try_from(answer: AuthAnswer) -> Result<Self, AuthAnswer> {
        if let AuthAnswer::Names(names) = answer { Ok(names) } else { Err(answer) }
    }
}

impl TryFrom<AuthAnswer> for Vec<Permission> {
    type Error = AuthAnswer;

    fn try_from(answer: AuthAnswer) -> Result<Self, AuthAnswer> {
        if let AuthAnswer::Permissions(all) = answer { Ok(all) } else { Err(answer) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Answer, LogPosition, Machine, PermissionKind};

    fn answer<R: WriteRequest>(machine: &mut Machine, request: R) -> R::Response {
        let at = LogPosition { term: 1, index: machine.applied() + 1 };
        let command: Command = request.into();
        let answer = machine.apply_and_answer(at, command).expect("authentication is off");
        let Answer::Ready(response) = answer else { panic!("expected a complete response") };
        R::from_response(response)
    }

    #[test]
    fn each_user_or_role_query_returns_its_own_response_type() {
        let mut machine = Machine::new();
        let name = |name: &str| name.to_owned();
        let permission =
            Permission { kind: PermissionKind::Read, key: "k".into(), range_end: "".into() };
        for change in [
            AuthRequest::UserAdd { name: name("ann"), password_hash: "".into(), no_password: true },
            AuthRequest::RoleAdd { name: name("r") },
            AuthRequest::UserGrantRole { name: name("ann"), role: name("r") },
            AuthRequest::RoleGrantPermission {
                name: name("r"),
                permission: Some(permission.clone()),
            },
        ] {
            assert_eq!(answer(&mut machine, change).answer, AuthAnswer::Done);
        }
        assert!(!answer(&mut machine, AuthRead::status()).answer);
        assert_eq!(answer(&mut machine, AuthRead::users()).answer, ["ann"]);
        assert_eq!(answer(&mut machine, AuthRead::user(name("ann"))).answer, ["r"]);
        assert_eq!(answer(&mut machine, AuthRead::roles()).answer, ["r"]);
        assert_eq!(answer(&mut machine, AuthRead::role(name("r"))).answer, [permission]);
    }
}
