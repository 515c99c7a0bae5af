//! The bodies that web services take. In each, names are shown as they are, and never read as markup.

use mdm_api::command::{Alert, Severity};
use mdm_api::event::Event;
use mdm_api::text::{moment, printable};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The format of a webhook.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Format {
    /// An object with all fields.
    #[default]
    Json,
    /// For `/api/v2/alerts` of Prometheus Alertmanager.
    Alertmanager,
    /// For an incoming webhook of Slack.
    Slack,
    /// An Adaptive Card, for a workflow of Microsoft Teams.
    Teams,
    /// One line.
    Text,
}

/// The least severity that a webhook gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MinSeverity {
    /// All alerts.
    Warning,
    /// Data is not served, or is lost.
    Critical,
}

/// What an entry is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum EntryKind {
    /// An alert begins or ends.
    Alert,
    /// A line of the audit log.
    Change,
}

impl Format {
    pub(super) fn content_type(self) -> &'static str {
        if self == Self::Text { "text/plain; charset=utf-8" } else { "application/json" }
    }

    /// `fields`: the entry in our own JSON. `alerts`: the same for Alertmanager.
    pub(super) fn body(self, mut fields: Value, alerts: Vec<Value>) -> String {
        let text = printable(fields["text"].as_str().unwrap_or_default()).into_owned();
        let json = match self {
            Self::Text => return text + "\n",
            Self::Alertmanager => alerts.into(),
            Self::Json => {
                // Chat services show this field, and read `<!channel>` or `<address|label>` in it.
                fields["text"] = text.replace('<', "\u{2039}").into();
                fields
            }
            Self::Slack => {
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json!({ "text": text, "mrkdwn": false, "unfurl_links": false })
            }
            Self::Teams => {
                // A TextBlock would read Markdown.
                let block = json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": text }] });
                let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": [block] });
                let attachment = json!({ "contentType": "application/vnd.microsoft.card.adaptive", "content": card });
                json!({ "type": "message", "attachments": [attachment] })
            }
        };
        json.to_string()
    }
}

/// An open alert for Alertmanager.
pub(super) fn firing(alert: &Alert, system: &str) -> Value {
    let Alert { severity, code, object, message, remedy } = alert;
    json!({
        "labels": { "alertname": code, "severity": severity.word(), "object": object, "system": system },
        "annotations": { "summary": format!("{object}: {message}"), "description": remedy },
    })
}

/// The severity is part of an alert's identity there, so a change ends the alert with the other one.
pub(super) fn transitions(event: &Event, system: &str, may_fire: bool) -> Vec<Value> {
    let with = |severity| {
        let mut alert = firing(&Alert { severity, ..event.alert.clone() }, system);
        let fires = may_fire && !event.is_over && severity == event.alert.severity;
        alert[if fires { "startsAt" } else { "endsAt" }] = moment(event.at_s).into();
        alert
    };
    [Severity::Warning, Severity::Critical].map(with).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_every_format() {
        let body = |format: Format| format.body(json!({ "text": "<!here> & [a](b)\n" }), Vec::new());
        let read = |format| serde_json::from_str::<Value>(&body(format)).unwrap();
        assert_eq!(body(Format::Text), "<!here> & [a](b)\\n\n");
        assert_eq!(read(Format::Json)["text"], "\u{2039}!here> & [a](b)\\n");
        assert_eq!(read(Format::Slack)["text"], "&lt;!here&gt; &amp; [a](b)\\n");
        let run = &read(Format::Teams)["attachments"][0]["content"]["body"][0]["inlines"][0];
        assert_eq!(*run, json!({ "type": "TextRun", "text": "<!here> & [a](b)\\n" }));
    }
}
