//! The forms of names and texts.

use mdm_api::error::{CommandError, ErrorCode};

pub(super) use mdm_api::name::check as check_name;

use super::refuse;
use crate::replicated::limits::{ADDRESSES_MAX, TEXT_BYTES_MAX};

/// The name is used by another object of its kind.
pub(super) fn in_use<T>(kind: &str, name: &str) -> Result<T, CommandError> {
    refuse(ErrorCode::NameInUse, format!("There is already a {kind} named '{name}'"), "use a different name")
}

/// A path, a reason, an address.
pub(super) fn check_text(what: &str, text: &str) -> Result<(), CommandError> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.bytes().any(|byte| byte == 0) {
        return refuse(
            ErrorCode::InvalidArgument,
            format!("The {what} is empty, longer than {TEXT_BYTES_MAX} bytes, or contains a zero byte"),
            format!("give a valid {what}"),
        );
    }
    Ok(())
}

/// `host:port`.
pub(super) fn check_address(address: &str) -> Result<(), CommandError> {
    check_text("address", address)?;
    let good = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0) && !address.contains(char::is_whitespace)
    });
    if good {
        Ok(())
    } else {
        refuse(ErrorCode::InvalidArgument, format!("'{address}' is not a valid address"), "write host:port")
    }
}

pub(super) fn check_addresses(addresses: &[String]) -> Result<(), CommandError> {
    if addresses.len() > ADDRESSES_MAX {
        return refuse(
            ErrorCode::TooMany,
            format!("Too many addresses: {}", addresses.len()),
            format!("give at most {ADDRESSES_MAX}"),
        );
    }
    addresses.iter().try_for_each(|address| check_address(address))
}

/// Text of a daemon, cut to what the state keeps.
pub(super) fn clip(text: &str) -> String {
    let mut end = text.len().min(512);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        assert!(check_address("127.0.0.1:7072").is_ok());
        assert!(check_address("[::1]:7072").is_ok());
        assert!(check_address("host").is_err());
        assert!(check_address(":7072").is_err());
        assert!(check_address("host:0").is_err());
    }
}
