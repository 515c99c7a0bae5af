//! Runs `smartctl` for one disk, and reads its JSON. Its exit status is a mask of findings, so only the output counts.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use mdm_api::health::{CheckError, DiskHealth, Media, Verdict};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::wear;

/// Real answers have some KiB.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The bits of NVMe's critical warning that are faults, the worst first.
const NVME_FAULTS: [(u64, Verdict); 4] =
    [(8, Verdict::ReadOnly), (16, Verdict::PowerLossProtectionFailed), (1, Verdict::SpareLow), (4, Verdict::Failing)];
const NVME_HOT: u64 = 2;
/// ATA attributes: reallocated sectors, uncorrectable errors, pending sectors, sectors that a self-test could not read.
const ATA_DEFECTS: [u64; 4] = [5, 187, 197, 198];
/// Attributes of heat, which can fail the overall test too.
const ATA_HEAT: [u64; 2] = [190, 194];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// `health.is_hot` is only the disk's own warning. `protocol` is for `-d` next time: detection may wake a disk.
    Awake {
        health: DiskHealth,
        protocol: Option<String>,
    },
    Asleep,
}

pub(super) async fn run(
    program: &Path,
    disk: &Path,
    protocol: Option<&str>,
    timeout: Duration,
) -> Result<Reading, CheckError> {
    let mut command = Command::new(program);
    command.args(["--json=c", "-i", "-H", "-A", "-l", "error", "-l", "devstat", "-n", "standby,0"]);
    command.args(protocol.into_iter().flat_map(|protocol| ["-d", protocol])).arg(disk);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|_| CheckError::NotInstalled)?;
    let mut stdout = child.stdout.take().ok_or(CheckError::Unreadable)?.take(OUTPUT_BYTES_MAX);
    let mut output = Vec::new();
    let read = tokio::time::timeout(timeout, stdout.read_to_end(&mut output)).await;
    read.map_err(|_| CheckError::TimedOut)?.map_err(|_| CheckError::Unreadable)?;
    parse(&output)
}

fn parse(output: &[u8]) -> Result<Reading, CheckError> {
    let json: Value = serde_json::from_slice(output).map_err(|_| CheckError::Unreadable)?;
    let program = json.get("smartctl").ok_or(CheckError::Unreadable)?;
    let mut messages = list(&program["messages"]).filter_map(|message| message["string"].as_str());
    if messages.any(|text| text.contains("is in STANDBY") || text.contains("is in SLEEP")) {
        return Ok(Reading::Asleep);
    }
    let mut health = DiskHealth::default();
    let passed = json["smart_status"]["passed"].as_bool();
    health.verdict = passed.map(|passed| if passed { Verdict::Passed } else { Verdict::Failing });
    health.media = json["rotation_rate"].as_u64().map(|rate| if rate == 0 { Media::Ssd } else { Media::Hdd });
    // A disk without a sensor reports 0 °C or 0 K.
    let temperature = json["temperature"]["current"].as_i64().filter(|celsius| (1..200).contains(celsius));
    health.temperature_c = temperature.map(|celsius| celsius as i16);
    health.hours = json["power_on_time"]["hours"].as_u64().and_then(|hours| hours.try_into().ok());
    if let Some(log) = json.get("nvme_smart_health_information_log") {
        read_nvme(log, &mut health);
    } else if let Some(attributes) = json.get("ata_smart_attributes") {
        read_ata(&attributes["table"], &mut health);
        health.wear_percent = wear::percent_used(&json).filter(|_| health.media != Some(Media::Hdd)).map(percent);
    } else {
        read_scsi(&json, &mut health);
    }
    health.verdict.ok_or(CheckError::NotAvailable)?;
    let protocol = json["device"]["type"].as_str().filter(|name| name.chars().all(char::is_alphanumeric));
    Ok(Reading::Awake { health, protocol: protocol.map(str::to_owned) })
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn percent(value: u64) -> u8 {
    u8::try_from(value).unwrap_or(u8::MAX)
}

fn read_nvme(log: &Value, health: &mut DiskHealth) {
    if let Some(warning) = log["critical_warning"].as_u64() {
        let fault = NVME_FAULTS.into_iter().find(|(bit, _)| warning & bit != 0);
        health.verdict = Some(fault.map_or(Verdict::Passed, |(_, verdict)| verdict));
        health.is_hot = warning & NVME_HOT != 0;
    }
    health.media = Some(Media::Ssd);
    health.wear_percent = log["percentage_used"].as_u64().map(percent);
    health.defects = log["media_errors"].as_u64();
}

fn read_ata(table: &Value, health: &mut DiskHealth) {
    let is_among = |ids: &[u64], attribute: &Value| attribute["id"].as_u64().is_some_and(|id| ids.contains(&id));
    // Some vendors keep other counts in the upper bits.
    let counts = list(table).filter(|one| is_among(&ATA_DEFECTS, one)).filter_map(|one| one["raw"]["value"].as_u64());
    health.defects = counts.map(|count| count & 0xffff).reduce(u64::saturating_add);
    let failed = list(table).filter(|one| one["when_failed"] == "now");
    let (heat, others): (Vec<_>, Vec<_>) = failed.partition(|one| is_among(&ATA_HEAT, one));
    health.is_hot = !heat.is_empty();
    if health.is_hot && others.is_empty() {
        health.verdict = Some(Verdict::Passed);
    }
}

fn read_scsi(json: &Value, health: &mut DiskHealth) {
    health.wear_percent = json["scsi_percentage_used_endurance_indicator"].as_u64().map(percent);
    let errors = ["read", "write"].map(|kind| &json["scsi_error_counter_log"][kind]["total_uncorrected_errors"]);
    let counts = errors.into_iter().chain([&json["scsi_grown_defect_list"]]).filter_map(Value::as_u64);
    health.defects = counts.reduce(u64::saturating_add);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(mut answer: Value) -> Result<Reading, CheckError> {
        answer["smartctl"]["exit_status"] = json!(64);
        parse(answer.to_string().as_bytes())
    }

    fn health(answer: Value) -> DiskHealth {
        let Ok(Reading::Awake { health, .. }) = read(answer) else { panic!("no reading") };
        health
    }

    #[test]
    fn heat_is_not_a_failure_although_the_overall_test_fails() {
        let nvme = |warning: u64| {
            let log = json!({ "critical_warning": warning, "percentage_used": 300, "media_errors": 2 });
            health(json!({ "smart_status": { "passed": warning == 0 }, "nvme_smart_health_information_log": log }))
        };
        assert_eq!((nvme(2).verdict, nvme(2).is_hot), (Some(Verdict::Passed), true));
        assert_eq!((nvme(1).verdict, nvme(1).is_hot), (Some(Verdict::SpareLow), false));
        assert_eq!((nvme(0).wear_percent, nvme(0).defects, nvme(0).media), (Some(255), Some(2), Some(Media::Ssd)));
        let ata = |id: u64| {
            let table = json!([{ "id": id, "when_failed": "now" }]);
            health(json!({ "smart_status": { "passed": false }, "ata_smart_attributes": { "table": table } }))
        };
        assert_eq!((ata(190).word(), ata(5).word()), (Some("hot"), Some("failing")));
    }

    #[test]
    fn ata_and_scsi_disks_give_wear_and_defects() {
        let table = json!([
            { "id": 5, "raw": { "value": 3 } },
            { "id": 9, "raw": { "value": 1000 } },
            { "id": 197, "raw": { "value": (7_u64 << 32) + 4 } },
            { "id": 177, "name": "Wear_Leveling_Count", "value": 8 },
        ]);
        let passed = json!({ "passed": true });
        let ata =
            health(json!({ "smart_status": passed, "rotation_rate": 0, "ata_smart_attributes": { "table": table } }));
        assert_eq!((ata.defects, ata.wear_percent, ata.media), (Some(7), Some(92), Some(Media::Ssd)));
        let scsi = health(json!({
            "smart_status": passed, "rotation_rate": 7200, "temperature": { "current": 0 }, "scsi_grown_defect_list": 5,
            "scsi_error_counter_log": { "read": { "total_uncorrected_errors": 1 } },
        }));
        assert_eq!((scsi.defects, scsi.media, scsi.temperature_c), (Some(6), Some(Media::Hdd), None));
    }

    #[test]
    fn an_answer_without_a_verdict_is_never_good() {
        assert_eq!(read(json!({ "model_name": "QEMU" })), Err(CheckError::NotAvailable));
        let asleep = json!({ "smartctl": { "messages": [{ "string": "Device is in STANDBY mode, exit(0)" }] } });
        assert_eq!(read(asleep), Ok(Reading::Asleep));
        for garbage in [&b""[..], b"smartctl 6.6", b"[1]", b"{}", b"\xff\xfe", br#"{"smartctl":{},"smart_st"#] {
            assert_eq!(parse(garbage), Err(CheckError::Unreadable));
        }
    }
}
