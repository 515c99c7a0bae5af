//! Reads the Ashlar storages of a cluster from the text of `storage.cfg`.

/// The plugin's default for the user and for the prefix.
const DEFAULT_NAME: &str = "pve";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Storage<'a> {
    pub name: &'a str,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> Storage<'a> {
    pub fn user(&self) -> &'a str {
        self.name_in("ashlar-user")
    }

    pub fn prefix(&self) -> &'a str {
        self.name_in("ashlar-prefix")
    }

    /// Its options as `pvesm add` takes them, each after a blank.
    pub fn arguments(&self) -> String {
        let quoted = |text: &str| text.replace('\'', r"'\''");
        self.options.iter().map(|(key, value)| format!(" '--{}' '{}'", quoted(key), quoted(value))).collect()
    }

    fn name_in(&self, option: &str) -> &'a str {
        self.options.iter().find(|(key, _)| *key == option).map_or(DEFAULT_NAME, |(_, value)| value)
    }
}

pub(super) fn storages(config: &str) -> Vec<Storage<'_>> {
    let (mut found, mut is_ours) = (Vec::<Storage<'_>>::new(), false);
    for line in config.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // A flag that is set stands alone.
        let (key, value) = line.split_once(char::is_whitespace).map_or((line, "1"), |(key, value)| (key, value.trim()));
        if key.ends_with(':') {
            is_ours = key == "ashlar:";
            found.extend(is_ours.then(|| Storage { name: value, options: Vec::new() }));
        } else if let Some(storage) = found.last_mut().filter(|_| is_ours) {
            storage.options.push((key, value));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_has_its_own_options_and_none_of_other_kinds() {
        let config = "ashlar: one\n\tashlar-pool Bob's pool\n\tashlar-keep-attached\n\ndir: local\n\tpath /x\n\n\
                      ashlar: two\n\tashlar-user u\n\tashlar-prefix p\n";
        let [one, two] = <[_; 2]>::try_from(storages(config)).unwrap();
        assert_eq!(one.arguments(), r" '--ashlar-pool' 'Bob'\''s pool' '--ashlar-keep-attached' '1'");
        assert_eq!([one.name, one.user(), one.prefix()], ["one", "pve", "pve"]);
        assert_eq!([two.name, two.user(), two.prefix()], ["two", "u", "p"]);
    }
}
