//! The data client on a real kernel.
//!
//! Why it exists: whether a mounted file system outlives a restart of the daemon is decided by the kernel's nbd driver, and
//! no fake of it would tell. Debian's kernel boots in QEMU, with the data client inside; the data servers run on this
//! machine, under `dev`, where they can be killed.
//!
//! ```text
//!   this machine                                   guest (QEMU, no hardware virtualisation)
//!   ┌───────────────────────────┐                  ┌──────────────────────────────────────┐
//!   │ mdm1..mdm3  sds1..sds3    │◀── tap, bridge ──│ sdc ── unix socket ── nbd.ko ── ext4  │
//!   │ this program ─────────────│── shells ───────▶│ this program: churn, stamp, fio       │
//!   └───────────────────────────┘                  └──────────────────────────────────────┘
//! ```
//!
//! | module | owns |
//! |---|---|
//! | [`hosts`] | the same kernels under Debian and systemd |
//! | [`initrd`] | the guest's file system, as a cpio archive |
//! | [`machine`] | QEMU, and commands typed into the guest |
//! | [`network`] | its place in the system's network |
//! | [`nvme`] | a guest without a data client, which uses NVMe targets |
//! | [`world`] | the system, the guest and the data client in it |
//! | [`steps`] | what is tested, one promise each |
//! | [`work`] | the same program inside the guest: file activity, stamped blocks, `fio` |

mod hosts;
mod initrd;
mod machine;
mod network;
mod nvme;
mod steps;
mod work;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Tests of the data client on a real kernel.
#[derive(Parser)]
#[command(name = "guest")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Boot a guest with each kernel and run the steps.
    Run {
        /// A kernel package of Debian, unpacked; several run side by side.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// Use only this kernel, and run only its share.
        #[arg(long)]
        side: Option<steps::Side>,
        /// Orderly restarts of the data client under load.
        #[arg(long, default_value_t = 1)]
        restarts: u32,
        /// SIGKILLs of the data client under load.
        #[arg(long, default_value_t = 1)]
        kills: u32,
        /// Fences of a file system in use.
        #[arg(long, default_value_t = 2)]
        fences: u32,
        /// Run only the steps whose names contain this.
        #[arg(long)]
        only: Option<String>,
    },
    /// Boot hosts with systemd, again and again.
    Hosts {
        /// A kernel package of Debian, unpacked; several run side by side.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// Use only this kernel, and run only its share.
        #[arg(long)]
        side: Option<steps::Side>,
        /// The disk that `tests/guest/image` has made.
        #[arg(long)]
        disk: PathBuf,
        /// Run only the stories whose names contain this, after the first.
        #[arg(long)]
        only: Option<String>,
    },
    /// Boot a host with systemd as a data server, with emulated NVMe disks.
    Disks {
        /// A kernel package of Debian, unpacked; several run one after the other.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// The disk that `tests/guest/image` has made.
        #[arg(long)]
        disk: PathBuf,
    },
    /// Boot a host with systemd whose data client runs in a container.
    Pods {
        /// A kernel package of Debian, unpacked; several run side by side.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// The disk that `tests/guest/image` has made.
        #[arg(long)]
        disk: PathBuf,
        /// Run only the stories whose names contain this, after the first.
        #[arg(long, default_value = "", hide_default_value = true)]
        only: String,
    },
    /// Boot a host with systemd that mounts a volume over NVMe.
    Initiator {
        /// A kernel package of Debian, unpacked; several run side by side.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// The disk that `tests/guest/image` has made.
        #[arg(long)]
        disk: PathBuf,
    },
    /// Boot two hosts with Docker that use one share.
    Shares {
        /// A kernel package of Debian, unpacked; one host gets the first, and the other the last.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// The disk that `tests/guest/image` has made.
        #[arg(long)]
        disk: PathBuf,
        /// How many owners are killed.
        #[arg(long, default_value_t = 20)]
        kills: usize,
        /// Run only the stories whose names contain one of these, after the first.
        #[arg(long)]
        only: Vec<String>,
    },
    /// In the guest: lock a file, and append synced lines to it for ever.
    Lines {
        /// The file.
        file: PathBuf,
        /// Where the progress is noted.
        progress: PathBuf,
    },
    /// In the guest: work with files on a share and in a local model of it, until a file appears.
    Files {
        /// A directory in the share, with the file `counter`.
        share: PathBuf,
        /// The name of this host.
        name: String,
        /// An empty local directory.
        model: PathBuf,
        /// Ends when this exists.
        #[arg(long)]
        until: PathBuf,
    },
    /// Boot a guest that connects to two NVMe targets.
    Nvme {
        /// A kernel package of Debian, unpacked; only the last one is used, unless --every-kernel is given.
        #[arg(long, required = true)]
        kernel: Vec<PathBuf>,
        /// Use all kernels, side by side.
        #[arg(long)]
        every_kernel: bool,
        #[command(flatten)]
        extent: nvme::Extent,
    },
    /// In the guest: read the first block of each device, all at once.
    ReadAll {
        /// The block devices.
        devices: Vec<PathBuf>,
    },
    /// In the guest: heavy file activity in a directory until a file appears.
    Churn {
        /// Where.
        directory: PathBuf,
        /// Ends when this exists.
        #[arg(long)]
        until: PathBuf,
        /// Threads, each with a folder of its own.
        #[arg(long, default_value_t = 3)]
        threads: u32,
    },
    /// In the guest: ask the data client over its control socket; the request and the answer are JSON.
    Ask {
        /// Such as `{"request":"status"}`.
        request: String,
    },
    /// In the guest: compare what `churn` left with what it noted.
    Check {
        /// Where.
        directory: PathBuf,
    },
    /// In the guest: `fio` writes a device at random and verifies it, again and again until a file appears.
    Fio {
        /// The block device.
        device: PathBuf,
        /// Ends when this exists.
        #[arg(long)]
        until: PathBuf,
    },
    /// In the guest: append synced records in several ways until the volume is taken away.
    Records {
        /// A new directory.
        directory: PathBuf,
        /// With --hold, the last syncs wait until this exists.
        #[arg(long)]
        until: PathBuf,
        /// Leave one record of each way unsynced.
        #[arg(long)]
        hold: bool,
    },
    /// In the guest: check that the records are there that `records` has confirmed.
    CheckRecords {
        /// Its directory.
        directory: PathBuf,
        /// What it has printed.
        said: PathBuf,
    },
    /// In the guest: write stamped blocks to a device and verify them, until a file appears.
    Stamp {
        /// The block device.
        device: PathBuf,
        /// Ends when this exists.
        #[arg(long)]
        until: PathBuf,
        /// Threads, each with a part of the device.
        #[arg(long, default_value_t = 4)]
        threads: u32,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Run { kernel, side, restarts, kills, fences, only } => {
            steps::run(&kernel, side, steps::Extent { restarts, kills, fences }, only.as_deref())
        }
        Command::Hosts { kernel, side, disk, only } => hosts::run(&kernel, side, &disk, only.as_deref()),
        Command::Disks { kernel, disk } => kernel.iter().try_for_each(|kernel| hosts::disks::run(kernel, &disk)),
        Command::Pods { kernel, disk, only } => {
            steps::side_by_side(&kernel, |_, kernel| hosts::pods::run(kernel, &disk, &only))
        }
        Command::Initiator { kernel, disk } => {
            steps::side_by_side(&kernel, |_, kernel| hosts::initiator::run(kernel, &disk))
        }
        Command::Nvme { kernel, every_kernel, extent } => {
            steps::side_by_side(&kernel[if every_kernel { 0 } else { kernel.len() - 1 }..], |_, kernel| {
                nvme::run(kernel, &extent)
            })
        }
        Command::Shares { kernel, disk, kills, only } => hosts::shares::run(&kernel, &disk, kills, &only),
        Command::Lines { file, progress } => work::lines::run(&file, &progress),
        Command::Files { share, name, model, until } => work::files::run(&share, &name, &model, &until),
        Command::ReadAll { devices } => work::read_all(&devices),
        Command::Ask { request } => work::ask(&request),
        Command::Churn { directory, until, threads } => work::churn::run(&directory, &until, threads),
        Command::Check { directory } => work::churn::check(&directory),
        Command::Records { directory, until, hold } => work::records::run(&directory, &until, hold),
        Command::CheckRecords { directory, said } => work::records::check(&directory, &said),
        Command::Fio { device, until } => work::fio::run(&device, &until),
        Command::Stamp { device, until, threads } => work::stamp::run(&device, &until, threads),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("guest: {error:#}");
            ExitCode::FAILURE
        }
    }
}
