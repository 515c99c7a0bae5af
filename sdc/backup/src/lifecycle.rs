//! Finds the lifecycle rules of a bucket that would delete current objects of a store.

use serde::Deserialize;

/// What must last, below the store's prefix.
const LASTING: [&str; 3] = ["format", "backups/", "objects/"];

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Lifecycle {
    #[serde(rename = "Rule", default)]
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The older form of a filter.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: String,
    tag: Vec<Tag>,
    and: Option<Box<Filter>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Tag {
    key: String,
}

/// With neither, it only removes delete markers.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    days: u32,
    date: String,
}

impl Lifecycle {
    /// `None` if the text is something else: a server that does not know the request may list the bucket.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        quick_xml::de::from_str(text).ok().filter(|_| text.contains("<LifecycleConfiguration"))
    }

    /// The id of a rule that deletes data of the store with this prefix.
    pub(crate) fn expiring_rule(&self, root: &str) -> Option<&str> {
        let places = LASTING.map(|name| if root.is_empty() { name.to_owned() } else { format!("{root}/{name}") });
        let expires = |rule: &&Rule| {
            let filter = rule.filter.and.as_deref().unwrap_or(&rule.filter);
            let prefix = if filter.prefix.is_empty() { &rule.prefix } else { &filter.prefix };
            rule.status.eq_ignore_ascii_case("enabled")
                && (rule.expiration.days > 0 || !rule.expiration.date.is_empty())
                // The objects of a store have no tags.
                && filter.tag.iter().all(|tag| tag.key.is_empty())
                && places.iter().any(|place| place.starts_with(prefix) || prefix.starts_with(place))
        };
        self.rules.iter().find(expires).map(|rule| rule.id.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expires(rule: &str) -> bool {
        let text = format!(
            "<?xml version=\"1.0\"?><LifecycleConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <Rule><ID>off</ID><Status>Disabled</Status><Expiration><Days>1</Days></Expiration></Rule>\
             <Rule><ID>r</ID>{rule}<Status>Enabled</Status></Rule></LifecycleConfiguration>"
        );
        Lifecycle::parse(&text).unwrap().expiring_rule("site/a") == Some("r")
    }

    #[test]
    fn only_a_rule_that_deletes_current_objects_of_the_store_counts() {
        let days = "<Expiration><Days>30</Days></Expiration>";
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        for (filter, is_meant) in [
            ("<Filter/>", true),
            ("<Prefix></Prefix>", true),
            ("<Filter><Prefix>site</Prefix></Filter>", true),
            (
                "<Filter><And><Prefix>site/a/objects/f</Prefix><ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter>",
                true,
            ),
            ("<Prefix>logs/</Prefix>", false),
            ("<Filter><Prefix>site/ab</Prefix></Filter>", false),
            ("<Filter><Prefix>site/a/claims/</Prefix></Filter>", false),
            (&format!("<Filter><And>{tag}<Prefix>site</Prefix>{tag}</And></Filter>"), false),
        ] {
            assert_eq!(expires(&format!("{filter}{days}")), is_meant, "{filter}");
        }
        assert!(expires("<Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>"));
        assert!(!expires("<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"));
        assert!(!expires(
            "<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration>"
        ));
        assert!(Lifecycle::parse("<ListBucketResult></ListBucketResult>").is_none());
    }
}
