//! Compares the versions of the kernel and of other programs.

/// The first Linux whose nbd devices have the file `backend`, by which a data client knows its own.
pub const LINUX_MIN: [u32; 2] = [5, 14];
/// The oldest supported Docker Engine.
pub const DOCKER_MIN: [u32; 2] = [20, 10];

/// The first two numbers of a version such as `5.14.0-503.el9` or `V4.3`. A missing second number is 0.
pub fn parse(text: &str) -> Option<[u32; 2]> {
    let text = text.trim_start_matches(|sign: char| !sign.is_ascii_digit());
    let mut numbers = text.split(|sign: char| !sign.is_ascii_digit() && sign != '.').next()?.split('.');
    Some([numbers.next()?.parse().ok()?, numbers.next().and_then(|minor| minor.parse().ok()).unwrap_or(0)])
}

/// The reason to refuse a version, if it is too old. A text without a version is accepted.
pub fn refusal(name: &str, text: &str, least: [u32; 2]) -> Option<String> {
    let [major, minor] = parse(text).filter(|found| *found < least)?;
    Some(format!("{name} {major}.{minor} is too old: Ashlar needs {}.{} or later", least[0], least[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers_whatever_stands_around_them() {
        for text in ["5.14.0-503.el9.x86_64", "6.1.0-28-arm64", "10.0", "V6", "unknown", ""] {
            assert_eq!(refusal("Linux", text, LINUX_MIN), None, "{text}");
        }
        let reason = "Linux 5.4 is too old: Ashlar needs 5.14 or later";
        assert_eq!(refusal("Linux", "5.4.0-216-generic", LINUX_MIN).as_deref(), Some(reason));
        assert_eq!(parse("Docker version 20.10.24+dfsg1, build 297e128"), Some(DOCKER_MIN));
    }
}
