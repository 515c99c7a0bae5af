//! The driver's settings: flags, or environment variables.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use plugin_volumes::core::labels::FileSystem;
use plugin_volumes::core::machine::{Policy, Preempt};

use crate::core::plan::Defaults;

/// Settings of both services.
#[derive(Args, Debug)]
pub struct Common {
    /// The socket to serve, as a path or as unix:///PATH.
    #[arg(long, env = "CSI_ENDPOINT", value_parser = socket)]
    pub endpoint: PathBuf,
    /// The name of the driver. Every persistent volume records it, so it cannot be changed later.
    #[arg(long, env = "ASHLAR_CSI_NAME", default_value = "ashlar.csi", value_parser = name)]
    pub name: String,
    /// The metadata managers, as host:port, separated by commas. On a node the default is those of its data client.
    #[arg(long, env = "ASHLAR_CSI_MDM", value_delimiter = ',')]
    pub mdm: Vec<String>,
    /// A file with such a list. The driver follows its changes.
    #[arg(long, env = "ASHLAR_CSI_MDM_FILE")]
    pub mdm_file: Option<PathBuf>,
    /// The system's certificate authority, PEM.
    #[arg(long, env = "ASHLAR_CSI_CA", default_value = "/etc/ashlar/authority.pem")]
    pub ca: PathBuf,
    /// The account; it needs the role Configure.
    #[arg(long, env = "ASHLAR_CSI_USER", default_value = "csi")]
    pub user: String,
    /// A file that contains the account's password.
    #[arg(long, env = "ASHLAR_CSI_PASSWORD_FILE", default_value = "/etc/ashlar/csi-password")]
    pub password_file: PathBuf,
    /// Where the driver keeps its files. A node mounts volumes below it, and needs it to outlive the driver.
    #[arg(long, env = "ASHLAR_CSI_STATE_DIRECTORY", default_value = "/var/lib/ashlar/csi")]
    pub state_directory: PathBuf,
}

/// Settings of the controller service.
#[derive(Args, Debug)]
pub struct OfController {
    /// The size of a volume that is requested without one.
    #[arg(long, env = "ASHLAR_CSI_DEFAULT_SIZE", default_value = "16GiB", value_parser = mdm_api::verbs::parse_size)]
    default_size: u64,
    /// The file system of a volume that is requested without one.
    #[arg(long, env = "ASHLAR_CSI_DEFAULT_FSTYPE", default_value = "ext4")]
    default_fstype: FileSystemName,
    /// Whether publishing takes a volume from another node that still has it mapped.
    #[arg(long, env = "ASHLAR_CSI_PREEMPT", default_value = "when-unreachable")]
    preempt: Preemption,
    /// For how many seconds that node must have been unreachable.
    #[arg(long, env = "ASHLAR_CSI_PREEMPT_GRACE_S", default_value_t = 10)]
    preempt_grace_s: u64,
}

/// Settings of the node service.
#[derive(Args, Debug)]
pub struct OfNode {
    /// The socket of this host's data client.
    #[arg(long, env = "ASHLAR_CSI_SDC_SOCKET", default_value = sdc_api::SOCKET_DEFAULT)]
    pub sdc_socket: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FileSystemName {
    Ext4,
    Xfs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Preemption {
    Never,
    WhenUnreachable,
}

impl OfController {
    pub fn defaults(&self) -> Defaults {
        let filesystem = match self.default_fstype {
            FileSystemName::Ext4 => FileSystem::Ext4,
            FileSystemName::Xfs => FileSystem::Xfs,
        };
        Defaults { size_bytes: self.default_size, filesystem }
    }

    pub fn policy(&self) -> Policy {
        let preempt = match self.preempt {
            Preemption::Never => Preempt::Never,
            Preemption::WhenUnreachable => Preempt::WhenUnreachable,
        };
        Policy { preempt, grace_ms: self.preempt_grace_s.saturating_mul(1000), release_unused_ms: None }
    }
}

fn socket(endpoint: &str) -> Result<PathBuf, String> {
    let path = endpoint.strip_prefix("unix://").or_else(|| endpoint.strip_prefix("unix:")).unwrap_or(endpoint);
    if path.starts_with('/') {
        Ok(path.into())
    } else {
        Err("only a unix socket can be served: write unix:///PATH".to_owned())
    }
}

fn name(name: &str) -> Result<String, String> {
    let is_plain = |sign: char| sign.is_ascii_lowercase() || sign.is_ascii_digit();
    let is_part = |part: &str| {
        part.starts_with(is_plain) && part.ends_with(is_plain) && part.chars().all(|sign| is_plain(sign) || sign == '-')
    };
    if name.len() <= 63 && name.split('.').all(is_part) {
        Ok(name.to_owned())
    } else {
        Err("write it like a domain name in lower case, with 63 characters at most".to_owned())
    }
}
