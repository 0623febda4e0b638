//! Converts an error to the HTTP status and body of grpc-gateway.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::Serialize;
use tonic::{Code, Status};

/// The HTTP status for a call that the client cancelled. 499 is non-standard, but proxies use it.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The JSON object for an error.
#[derive(Serialize)]
struct ErrorBody<'s> {
    code: i32,
    message: &'s str,
}

/// The body of the response for `status`.
pub(super) fn body(status: &Status) -> Vec<u8> {
    let failure = ErrorBody { code: status.code() as i32, message: status.message() };
    serde_json::to_vec(&failure).expect("a number and a string always serialize")
}

/// The response for `status`.
pub(super) fn response(status: &Status) -> Response {
    let mut response = Response::new(Body::from(body(status)));
    *response.status_mut() = http_status(status.code());
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => {
            StatusCode::from_u16(CLIENT_CLOSED_REQUEST).expect("a code with three digits")
        }
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
