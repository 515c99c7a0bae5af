//! Refusals as gRPC codes.
//!
//! Always true: a call whose outcome is unknown ends with `UNAVAILABLE` or `ABORTED`. Orchestrators take most other codes to mean
//! that nothing was left behind.

use mdm_api::error::ErrorCode;
use mdm_client::ClientError;
use plugin_volumes::core::machine::{Failure, Reason, Refusal};
use plugin_volumes::core::options::BadOption;
use tonic::{Code, Status};

/// Refuses an empty field that the specification requires.
pub fn required<'a>(field: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}

/// A required field is absent.
pub fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

/// What the metadata managers said, or that they said nothing.
pub fn of_system(error: &ClientError) -> Status {
    let ClientError::Refused(refused) = error else { return Status::unavailable(error.to_string()) };
    let code = match refused.code {
        ErrorCode::NotFound | ErrorCode::VolumeNotFound | ErrorCode::SdcNotFound => Code::NotFound,
        ErrorCode::VolumeTooLarge | ErrorCode::TooMany | ErrorCode::TooFewFaultUnits => Code::ResourceExhausted,
        ErrorCode::VolumeMapped | ErrorCode::MappedElsewhere | ErrorCode::WrongState => Code::FailedPrecondition,
        ErrorCode::InvalidArgument | ErrorCode::InvalidId | ErrorCode::StoragePoolNotFound => Code::InvalidArgument,
        ErrorCode::SizeIllegal | ErrorCode::SizeCanOnlyGrow => Code::OutOfRange,
        ErrorCode::PermissionDenied => Code::PermissionDenied,
        ErrorCode::WrongPassword | ErrorCode::UserNotFound => Code::Unauthenticated,
        // Another caller came between the look and the command.
        ErrorCode::Busy | ErrorCode::AlreadyMapped | ErrorCode::NotMapped => Code::Aborted,
        _ => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}

/// True if the metadata managers refused with one of these codes.
pub fn is_refused(error: &ClientError, codes: &[ErrorCode]) -> bool {
    matches!(error, ClientError::Refused(refused) if codes.contains(&refused.code))
}

/// What the task of a volume said.
pub fn of_refusal(refusal: Refusal) -> Status {
    let code = match refusal.reason {
        Reason::NotFound => Code::NotFound,
        Reason::Differs => Code::AlreadyExists,
        Reason::InUse | Reason::Unfit => Code::FailedPrecondition,
        Reason::Unavailable | Reason::Late => Code::Unavailable,
    };
    Status::new(code, refusal.text)
}

/// What a tool or the kernel said.
pub fn of_failure(failure: Failure) -> Status {
    Status::new(if failure.is_final { Code::FailedPrecondition } else { Code::Unavailable }, failure.text)
}

/// A parameter is wrong.
pub fn of_option(error: BadOption) -> Status {
    Status::invalid_argument(error.0)
}
