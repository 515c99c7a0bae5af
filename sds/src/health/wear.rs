//! The wear of a SATA SSD. Vendors use different attributes for it, and some count up where others count down.

use serde_json::Value;

use super::smartctl::list;

/// The page and offset of the standard's "Percentage Used Endurance Indicator".
const ENDURANCE: (u64, u64) = (7, 8);
/// Many disks have this there from their first day on.
const NOT_KEPT: u64 = 255;

/// The percentage of its rated writes that the disk has used.
pub(super) fn percent_used(json: &Value) -> Option<u64> {
    let family = json["model_family"].as_str().unwrap_or_default();
    let of_vendor = list(&json["ata_smart_attributes"]["table"]).filter_map(|one| of_attribute(family, one)).max();
    of_vendor.max(of_statistics(json))
}

fn of_statistics(json: &Value) -> Option<u64> {
    let page = list(&json["ata_device_statistics"]["pages"]).find(|page| page["number"] == ENDURANCE.0)?;
    let entry = list(&page["table"]).find(|entry| entry["offset"] == ENDURANCE.1)?;
    entry["value"].as_u64().filter(|used| *used < NOT_KEPT)
}

/// The name shows what smartctl knows of this model's use of the id.
fn of_attribute(family: &str, attribute: &Value) -> Option<u64> {
    let value = attribute["value"].as_u64()?;
    let raw = attribute["raw"]["value"].as_u64();
    // Most stop at 1, and 0 means that the attribute is not kept.
    let counting_down = |left: u64| (1..=100).contains(&left).then(|| 100 - left);
    let has_raw_life = family.starts_with("Phison") || family.starts_with("SK hynix");
    match (attribute["id"].as_u64()?, attribute["name"].as_str()?) {
        (169, "Remaining_Lifetime_Perc") => 100_u64.checked_sub(raw?),
        (177, _) if family.contains("RealSSD m4") => None,
        (231, "SSD_Life_Left") | (233, "Media_Wearout_Indicator") if has_raw_life => raw
            .filter(|raw| value == 100 || raw.abs_diff(100_u64.saturating_sub(value)) <= 1)
            .map_or(counting_down(value), counting_down),
        // The raw value is the percentage used. The other one stops at 0, or wraps.
        (202, "Percent_Lifetime_Remain") | (231, "SSD_Life_Left") => counting_down(value)
            .max(raw.filter(|used| (100..1000).contains(used) && value != 100 && (used + value) % 256 == 100)),
        (173 | 177, "Wear_Leveling_Count")
        | (201, "Lifetime_Remaining%")
        | (231, "SSD_Life_Left_Perc")
        | (233, "Media_Wearout_Indicator")
        | (245, "Drive_Life_Remaining%" | "Percent_Life_Remaining") => counting_down(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_attribute_is_read_as_its_vendor_counts() {
        for (family, id, name, value, raw, used) in [
            ("", 177, "Wear_Leveling_Count", 1, 2900, Some(99)),
            ("", 177, "Wear_Leveling_Count", 0, 3, None),
            ("", 230, "Media_Wearout_Indicator", 1, 276, None),
            ("", 202, "Percent_Lifetime_Remain", 0, 100, Some(100)),
            ("", 202, "Percent_Lifetime_Remain", 228, 128, Some(128)),
            ("", 231, "SSD_Life_Left", 4, 96, Some(96)),
            ("Phison Driven SSDs", 231, "SSD_Life_Left", 4, 96, Some(4)),
            ("", 169, "Remaining_Lifetime_Perc", 100, 7, Some(93)),
        ] {
            let attribute = json!({ "id": id, "name": name, "value": value, "raw": { "value": raw } });
            assert_eq!(of_attribute(family, &attribute), used, "{attribute}");
        }
    }

    #[test]
    fn the_standard_indicator_counts_unless_it_is_not_kept() {
        let page = |used: u64| json!({ "number": 7, "table": [{ "offset": 8, "value": used }] });
        let read = |used| percent_used(&json!({ "ata_device_statistics": { "pages": [page(used)] } }));
        assert_eq!([130, 255].map(read), [Some(130), None]);
    }
}
