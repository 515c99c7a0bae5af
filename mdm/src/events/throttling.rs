//! Decides how long a web service is left alone.

use std::time::{Duration, SystemTime};

use reqwest::StatusCode;

/// Slack takes one message a second, and Teams little more.
pub(super) const CHAT_PAUSE: Duration = Duration::from_secs(1);
/// Alerts must not wait for days because of one wrong header.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The service has asked for a pause.
#[derive(Debug, thiserror::Error)]
#[error("it responds with status {status}, and asks for a pause of {} s", pause.as_secs())]
pub(super) struct Throttled {
    status: StatusCode,
    pub(super) pause: Duration,
}

impl Throttled {
    /// `retry_after`: that header, which has seconds or a date.
    pub(super) fn of(status: StatusCode, retry_after: &str, now: SystemTime) -> Option<Self> {
        let until_date = || httpdate::parse_http_date(retry_after).ok()?.duration_since(now).ok();
        let pause = retry_after.trim().parse().map(Duration::from_secs).ok().or_else(until_date)?;
        let is_refusal = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        is_refusal.then(|| Self { status, pause: pause.min(PAUSE_MAX) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_read_as_seconds_or_as_a_date_and_has_a_bound() {
        let pause_s = |header| {
            let throttled = Throttled::of(StatusCode::TOO_MANY_REQUESTS, header, SystemTime::UNIX_EPOCH);
            throttled.map(|throttled| throttled.pause.as_secs())
        };
        let headers = ["30", "Thu, 01 Jan 1970 00:02:00 GMT", "999999999", "soon"];
        assert_eq!(headers.map(pause_s), [Some(30), Some(120), Some(3600), None]);
        assert!(Throttled::of(StatusCode::OK, "30", SystemTime::UNIX_EPOCH).is_none());
    }
}
