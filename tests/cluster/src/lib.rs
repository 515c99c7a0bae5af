//! Tests of a whole system of real processes: what they need, and the runs themselves.
//!
//! A run is written once here and used twice: short by the tests in `tests/`, in full by the program `soak`, which
//! writes what it measured into `target/soak/`.
//!
//! | module | owns |
//! |---|---|
//! | [`programs`] | the programs under test, built once |
//! | [`shell`] | running commands, with their words in the error |
//! | [`running`] | a command that runs beside a test |
//! | [`system`] | a system under `dev`: started, asked, killed, taken down |
//! | [`commands`] | commands for which `scli` has no verb |
//! | [`nbd`] | a small NBD client of our own |
//! | [`fio`] | `fio` and its reports |
//! | [`tree`] | a tree of real files and its copies |
//! | [`interface`] | what programs written for a release rely on |
//! | [`released`] | earlier releases: their programs, and systems that they stored |
//! | [`history`] | programs of an earlier commit |
//! | [`records`] | records that `fsync` acknowledged |
//! | [`blocks`] | blocks of a volume that a writer knows to be durable |
//! | [`registers`] | blocks that several clients share, checked as the simulator does |
//! | [`worker`] | a thread that works until it is told to stop |
//! | [`gaps`] | the longest time without a completion |
//! | [`copies`] | reading every copy of every block |
//! | [`file_system`] | a file system on a file, for devices that are slow, full or broken |
//! | [`blocked`] | a file that does not answer |
//! | [`clocks`] | a clock for each daemon, to be set while it runs |
//! | [`hostile`] | listening ports, and bytes that nobody should send |
//! | [`hosts`], [`document`] | three hosts in namespaces, each with its systemd, and the installation guide that is carried out on them |
//! | [`machine`] | a host for containers, in namespaces on the system's bridge |
//! | [`proxy`] | a line between two sites, which counts its bytes and can be cut |
//! | [`runs`] | the runs |
//!
//! Always true: only processes of the run's own system are signalled; whatever a run made is gone when it ends, however
//! it ends; a run that fails shows the last words of every daemon.

pub mod blocked;
pub mod blocks;
pub mod clocks;
pub mod commands;
pub mod copies;
pub mod document;
pub mod figures;
pub mod file_system;
pub mod fio;
pub mod gaps;
pub mod history;
pub mod host;
pub mod hostile;
pub mod hosts;
mod init;
pub mod interface;
pub mod machine;
pub mod nbd;
pub mod programs;
pub mod proxy;
pub mod records;
pub mod registers;
pub mod released;
pub mod running;
pub mod runs;
pub mod shell;
pub mod system;
pub mod tree;
pub mod worker;
