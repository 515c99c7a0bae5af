//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use pve_core::goals::Need;
use pve_core::{Cluster, Name, Prefix};

/// The storage plugin for Proxmox VE. Proxmox runs it; use `pvesm` to manage volumes.
#[derive(Parser)]
#[command(name = "ashlar-pve", version, max_term_width = 100)]
pub struct Arguments {
    #[command(flatten)]
    pub options: Options,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Args)]
pub struct Options {
    /// Name of the storage; its password is in /etc/pve/priv/storage/STORAGE.pw
    #[arg(long, default_value = "ashlar", value_parser = storage_id)]
    pub storage: String,
    /// File with a password to try instead of the storage's
    #[arg(long, hide = true)]
    pub password_file: Option<PathBuf>,
    /// User that logs in to the metadata managers
    #[arg(long, default_value = "pve", value_parser = object_name)]
    pub user: String,
    /// Storage pool for new volumes
    #[arg(long, default_value = "pool1")]
    pub pool: String,
    /// Start of the volumes' names
    #[arg(long, default_value = "pve")]
    pub prefix: Prefix,
    /// Key that encrypts new volumes
    #[arg(long)]
    pub key: Option<String>,
    /// Keep disks attached on the node that has their guest
    #[arg(long)]
    pub keep_attached: bool,
    /// Quorum, nodes and guests of the cluster, as JSON
    #[arg(long, hide = true, default_value = "{}", value_parser = cluster)]
    pub cluster: Cluster,
}

#[derive(Subcommand)]
pub enum Command {
    /// Make the LVM of this node ignore the disks of guests, by a change of its global_filter
    FilterLvm,
    #[command(flatten)]
    Call(Call),
    /// Print the man page, or write all pages into a directory
    #[command(hide = true)]
    Man { directory: Option<PathBuf> },
}

/// The hidden ones are the interface to the Perl module of the same package.
#[derive(Subcommand)]
pub enum Call {
    /// Detach a volume from this node and unmap it; refused while its device is open
    LetGo {
        /// Its name in Ashlar, such as pve.vm-100-disk-0
        #[arg(value_parser = object_name)]
        volume: String,
    },
    /// Print the pool's total, free and used bytes
    Status,
    /// Print each disk's name, guest, size, used bytes and time of creation
    List,
    #[command(hide = true)]
    Check { taken: Vec<Prefix> },
    #[command(hide = true)]
    Identity,
    #[command(hide = true)]
    Size { name: Name },
    #[command(hide = true)]
    Path { name: Name, snapshot: Option<String> },
    #[command(hide = true)]
    Allocate { guest: u32, format: String, size_kib: u64, name: Option<Name> },
    #[command(hide = true)]
    Activate { name: Name, snapshot: Option<String> },
    #[command(hide = true)]
    Deactivate { name: Name, snapshot: Option<String> },
    #[command(hide = true)]
    Resize { name: Name, size_bytes: u64 },
    #[command(hide = true)]
    Snapshot { name: Name, snapshot: String },
    #[command(hide = true)]
    DeleteSnapshot { name: Name, snapshot: String },
    #[command(hide = true)]
    CheckRollback { name: Name, snapshot: String },
    #[command(hide = true)]
    Rollback { name: Name, snapshot: String },
    #[command(hide = true)]
    Template { name: Name },
    #[command(hide = true)]
    Clone { name: Name, guest: u32, snapshot: Option<String> },
    #[command(hide = true)]
    Rename { name: Name, guest: u32, target: Option<Name> },
    #[command(hide = true)]
    Free { name: Name },
    #[command(hide = true)]
    Export { name: Name, snapshot: Option<String> },
    #[command(hide = true)]
    Import {
        name: Name,
        #[arg(action = clap::ArgAction::Set)]
        may_rename: bool,
    },
    #[command(hide = true)]
    AwaitSystem,
    #[command(hide = true)]
    Boot,
}

/// How long a call may take, and how much of that it may spend on one obstacle.
#[derive(Clone, Copy)]
pub struct TimeLimits {
    /// Without the copying of an export or import.
    pub total: Duration,
    /// For this node's data client, which may be restarting.
    pub client: Option<Duration>,
    /// For managers that do not respond, or that say that the volume is busy.
    pub managers: Option<Duration>,
}

impl Call {
    pub fn time_limits(&self) -> TimeLimits {
        let (client_s, managers_s) = match self {
            // A node that boots must wait, and a long copy is worth waiting for.
            Self::AwaitSystem | Self::Boot | Self::Export { .. } | Self::Import { .. } => (None, None),
            Self::Activate { .. } => (Some(10), Some(10)),
            // This call or its caller may hold Proxmox's storage lock, for which all nodes wait.
            _ => (Some(3), None),
        };
        let (client, managers) = (client_s.map(Duration::from_secs), managers_s.map(Duration::from_secs));
        TimeLimits { total: self.total_time(), client, managers }
    }

    /// What it needs of its disk, if a job for a template could prevent that.
    pub fn need(&self) -> Option<Need> {
        match self {
            Self::Activate { name, snapshot: None } | Self::Export { name, snapshot: None } => {
                Some(Need::Mapping(name.clone()))
            }
            Self::Activate { name, .. }
            | Self::Export { name, .. }
            | Self::Resize { name, .. }
            | Self::Snapshot { name, .. }
            | Self::DeleteSnapshot { name, .. }
            | Self::CheckRollback { name, .. }
            | Self::Rollback { name, .. }
            | Self::Template { name }
            | Self::Rename { name, .. }
            | Self::Clone { name, snapshot: Some(_), .. }
            | Self::Free { name } => Some(Need::Calm(name.clone())),
            _ => None,
        }
    }

    fn total_time(&self) -> Duration {
        Duration::from_millis(match self {
            // Proxmox asks every storage in turn, every 10 s.
            Self::Status => 1800,
            Self::List | Self::Size { .. } | Self::Path { .. } | Self::Identity => 10_000,
            // The caller needs time to report the refusal.
            Self::LetGo { .. } => 15_000,
            // A fence may have to wait for the failover of the dead node's data server. HA needs two minutes to move a
            // guest, so the facts about the cluster stay true for this long.
            Self::Activate { .. } => 45_000,
            Self::AwaitSystem => 300_000,
            // It may first wait for the move of its template.
            Self::Clone { .. } => 35_000,
            // Proxmox aborts a call under its storage lock after 60 s.
            _ => 20_000,
        })
    }
}

/// These two go into file names, and into the command line of another node's shell.
fn storage_id(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let is_valid = is_plain && text.starts_with(|c: char| c.is_ascii_alphabetic());
    is_valid.then(|| text.to_owned()).ok_or_else(|| "use letters, digits and . _ -, with a letter first".to_owned())
}

fn object_name(text: &str) -> Result<String, String> {
    mdm_api::name::check(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

fn cluster(text: &str) -> serde_json::Result<Cluster> {
    serde_json::from_str(text)
}
