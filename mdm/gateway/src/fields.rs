//! The fields of a request, read as ScaleIO's clients write them: numbers and booleans as such or as text, in any letter case.

use serde_json::{Map, Value};

use crate::refusal::Refusal;

/// The longest list has the ids of all volumes.
const VALUES_MAX: usize = 150_000;
/// Each object or list takes far more memory than its text.
const CONTAINERS_MAX: usize = 10_000;

/// Refuses JSON that would take many times its length in memory, before it is parsed.
fn check_size(body: &[u8]) -> Result<(), Refusal> {
    let (mut values, mut containers, mut is_in_text) = (0, 0, false);
    let mut bytes = body.iter();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_text) {
            (b'"', _) => is_in_text = !is_in_text,
            (b'\\', true) => _ = bytes.next(),
            (b',', false) => values += 1,
            (b'{' | b'[', false) => containers += 1,
            _ => {}
        }
    }
    if values > VALUES_MAX || containers > CONTAINERS_MAX {
        return Err(Refusal::malformed(format!(
            "The body is too large: it may have {VALUES_MAX} values, and {CONTAINERS_MAX} objects and lists"
        )));
    }
    Ok(())
}

/// The fields of a request's body.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fields(Map<String, Value>);

impl Fields {
    /// From a body; an empty one has no fields.
    pub fn read(body: &[u8]) -> Result<Self, Refusal> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self::default());
        }
        check_size(body)?;
        match serde_json::from_slice(body) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(Value::Null) => Ok(Self::default()),
            Ok(_) => Err(Refusal::malformed("The body must be a JSON object")),
            Err(error) => Err(Refusal::malformed(format!("The body is not valid JSON: {error}"))),
        }
    }

    /// A field, by its name in any letter case; `null` counts as not given.
    pub fn value(&self, name: &str) -> Option<&Value> {
        let any_case = || self.0.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value);
        self.0.get(name).or_else(any_case).filter(|value| !value.is_null())
    }

    /// A text field. A number or a boolean is converted to text; an empty text counts as absent.
    pub fn text(&self, name: &str) -> Option<String> {
        let text = match self.value(name)? {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Bool(flag) => flag.to_string(),
            _ => return None,
        };
        Some(text).filter(|text| !text.is_empty())
    }

    /// Whether a flag is set. Clients also set one by sending it without a value, or with something else than a boolean.
    pub fn flag(&self, name: &str) -> bool {
        match self.value(name) {
            None => false,
            Some(Value::Bool(flag)) => *flag,
            Some(Value::Number(number)) => number.as_u64() != Some(0),
            Some(Value::String(text)) => !["false", "no", "0"].iter().any(|no| text.eq_ignore_ascii_case(no)),
            Some(_) => true,
        }
    }

    /// A whole number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, Refusal> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let bad = || Refusal::malformed(format!("{name} must be a whole number, not '{text}'"));
        text.trim().parse().map(Some).map_err(|_| bad())
    }

    /// Texts of a list, or of one text that stands for itself.
    pub fn texts(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Some(Value::Array(items)) => items.iter().filter_map(|item| item.as_str().map(str::to_owned)).collect(),
            _ => self.text(name).into_iter().collect(),
        }
    }

    /// Whole numbers of a list, as texts.
    pub(crate) fn numbers(&self, name: &str) -> Vec<String> {
        let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
        match self.value(name) {
            Some(Value::Array(items)) => items.iter().map(text).collect(),
            _ => self.text(name).into_iter().collect(),
        }
    }

    /// Objects of a list.
    pub fn objects(&self, name: &str) -> Vec<Self> {
        let items = self.value(name).and_then(Value::as_array).into_iter().flatten();
        items.filter_map(|item| item.as_object().cloned().map(Self)).collect()
    }

    /// The object that is the value of a field.
    pub fn object(&self, name: &str) -> Option<Self> {
        self.value(name).and_then(Value::as_object).cloned().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &str) -> Fields {
        Fields::read(text.as_bytes()).unwrap()
    }

    #[test]
    fn numbers_and_flags_are_read_however_clients_write_them() {
        let written =
            fields(r#"{"a": "16", "b": 16, "T1": "TRUE", "t2": true, "t3": "", "t4": "6a0d", "f1": "False"}"#);
        assert_eq!((written.number("a"), written.number("b")), (Ok(Some(16)), Ok(Some(16))));
        assert!(["t1", "t2", "t3", "t4"].iter().all(|name| written.flag(name)));
        assert!(!written.flag("f1") && !written.flag("missing"));
        assert!(fields(r#"{"a": "many"}"#).number("a").is_err());
    }

    #[test]
    fn a_body_with_too_many_values_is_refused_and_the_ids_of_all_volumes_are_not() {
        let list =
            |item: &str, count| Fields::read(format!(r#"{{"ids": [{}]}}"#, vec![item; count].join(",")).as_bytes());
        assert!(list(r#""0123456789abcdef""#, 131_072).is_ok() && list(r#""\"{[,""#, 100_000).is_ok());
        for (item, count) in [("0", 2_000_000), (r#"{"a":0}"#, 100_000)] {
            assert!(list(item, count).unwrap_err().message.contains("too large"), "{item}");
        }
    }

    #[test]
    fn an_empty_body_has_no_fields_and_one_that_is_no_object_is_refused_in_words() {
        assert_eq!(fields(" \r\n"), Fields::default());
        for bad in ["[]", "7", "{", "a=b"] {
            assert_eq!(Fields::read(bad.as_bytes()).unwrap_err().status, 400, "{bad}");
        }
    }
}
