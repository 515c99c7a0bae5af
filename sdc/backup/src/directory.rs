//! What a store that is a directory needs beside the store's library.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use rustix::fs::{Advice, fadvise};
use tokio::task::spawn_blocking;

/// True for a named pipe, a device or a socket. To open one may wait for ever.
pub(crate) async fn is_special(path: PathBuf) -> io::Result<bool> {
    // Whatever else is wrong, the read will say it.
    Ok(spawn_blocking(move || path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())).await?)
}

/// Lets this host forget a durable file, so that reading it back asks the disk or the file server.
pub(crate) async fn drop_cache(path: PathBuf) -> io::Result<()> {
    spawn_blocking(move || Ok(fadvise(File::open(path)?, 0, None, Advice::DontNeed)?)).await?
}
