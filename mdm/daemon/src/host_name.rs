//! The name that a daemon takes from its host.

use mdm_api::limits::NAME_BYTES_MAX;

/// Kept from the start of a long name. Names of nodes in one cluster often differ only at their ends.
const HEAD_CHARS: usize = 12;
const TAIL_CHARS: usize = 10;

/// The host's name if the system accepts it. Otherwise both its ends, with a digest between them.
pub fn shortened(host: &str) -> String {
    if mdm_api::name::check(host).is_ok() {
        return host.to_owned();
    }
    let plain: String = host.chars().filter(|sign| sign.is_ascii_alphanumeric() || "._-".contains(*sign)).collect();
    let (head, rest) = plain.split_at(HEAD_CHARS.min(plain.len()));
    let tail = &rest[rest.len().saturating_sub(TAIL_CHARS)..];
    let digest = blake3::hash(host.as_bytes()).to_hex();
    format!("{head}-{}-{tail}", &digest[..NAME_BYTES_MAX - HEAD_CHARS - TAIL_CHARS - 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_gets_a_valid_name_of_its_own() {
        assert_eq!(shortened("node-1.example"), "node-1.example");
        let long = |middle: &str| shortened(&format!("production-cluster-{middle}-pool-1a2b3c4d-x7k2"));
        assert!(long("a").starts_with("production-c-") && long("a").ends_with("-b3c4d-x7k2") && long("a") != long("b"));
        for host in [&long("a"), &"x".repeat(253), "5a2c67b900000000", "bücher", ""] {
            assert_eq!(mdm_api::name::check(&shortened(host)), Ok(()), "{host}");
        }
    }
}
