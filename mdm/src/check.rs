//! `mdm check`: validates a configuration file and prints the values in effect.

use std::num::NonZeroU16;
use std::path::Path;

use anyhow::Context;
use mdm_client::pki;
use mdm_net::small_file;

use crate::config::Config;
use crate::tls;

/// Fails if `mdm run` would refuse the file. Only reads files.
pub fn check(path: &Path) -> anyhow::Result<()> {
    let mut config = Config::read(path)?;
    let listeners = [
        ("listen", Some(config.listen)),
        ("peer_listen", Some(config.peer_listen)),
        ("metrics_listen", config.metrics_listen),
        ("gateway_listen", config.gateway_listen),
    ];
    daemon::config::check_listeners(path, &listeners)?;
    config.address = Some(config.public_address());
    config.peer_address = Some(config.public_peer_address());
    if let Some(mail) = &mut config.events.mail {
        mail.port = NonZeroU16::new(mail.port());
    }
    daemon::config::show(path, &config, &unusable_files(&config))
}

/// Tries the files that a running manager reads when it needs them.
fn unusable_files(config: &Config) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    if let (Some(certificate), Some(key)) = (&config.gateway_certificate, &config.gateway_key) {
        errors.extend(check_gateway(certificate, key).context("gateway_certificate and gateway_key").err());
    }
    if let Some(directory) = &config.directory {
        errors.extend(tls::trusting(Some(&directory.authority), None).context("in [directory]").err());
        errors.extend(directory.bind_password().context("in [directory]").err());
    }
    if config.events.uses_tls() {
        errors.extend(config.events.tls().context("in [events]").err());
    }
    if let Some(mail) = &config.events.mail {
        errors.extend(mail.credentials().context("in [events.mail]").err());
    }
    errors
}

fn check_gateway(certificate: &Path, key: &Path) -> anyhow::Result<()> {
    let read =
        |path: &Path| small_file::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
    pki::web_config(&read(certificate)?, &read(key)?)?;
    Ok(())
}
