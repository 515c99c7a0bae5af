//! The block device that a host sees: an NBD server and the ways to attach it.
//!
//! Why it exists: applications want `/dev/...`, or an NBD address for tools that speak the protocol themselves. This
//! crate turns anything that can read and write byte ranges ([`export::Export`]) into both.
//!
//! ```text
//!   qemu, nbdcopy, fio ──────────────┐
//!   kernel nbd (netlink) ────────────┤ unix socket    ┌──────────┐ Export
//!   loop device ─ FUSE ─ sdc-hold ───┴───────────────▶│  Server  │────────▶ the SDC's volumes
//!                                                     └──────────┘
//! ```
//!
//! | module | owns |
//! |---|---|
//! | [`wire`] | the bytes of the protocol, pure |
//! | [`export`] | what is served, as traits |
//! | [`negotiate`] | one handshake |
//! | [`serve`] | the server, and one connection after its handshake |
//! | [`listen`], [`network`], [`grant`] | the unix socket; the port with TLS; which client may use which volumes there |
//! | [`client`] | a small blocking NBD client, for the kernel hand-over and for the holder |
//! | [`survey`] | another one, that asks which parts of an export hold data or differ |
//! | [`remote`] | a client that only reads, for the exports of other servers |
//! | [`hold`] | the process between FUSE and the server that outlives the daemon |
//! | [`attach`] | devices: kernel nbd, or FUSE and loop; links; adoption after a restart |
//! | [`scratch`] | a temporary device over a disk that must not change |
//!
//! Always true: memory of a connection and of all together is bounded ([`limits::Limits`]); nothing that a peer sends
//! makes the server panic or answer wrongly to somebody else.

pub mod attach;
pub mod client;
pub mod export;
pub mod grant;
pub mod hold;
pub mod limits;
pub mod listen;
pub mod negotiate;
pub mod network;
pub mod remote;
pub mod scratch;
pub mod serve;
mod source;
pub mod survey;
pub mod wire;
