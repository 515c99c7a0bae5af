//! Serves the book of the package `ashlar-doc` below the console, so that its links work without a public web site.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use mdm_console::ManualFile;

use super::console::Reply;

/// The book's folder, seen from the folder above the program's: `/usr/bin/mdm` serves `/usr/share/ashlar/manual`.
const FOLDER: &str = "share/ashlar/manual";
/// The book shares the console's origin. So it runs only scripts that are files, and can send neither requests nor forms.
const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; script-src 'self'; img-src 'self' data:; \
                      frame-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'self'";
/// A browser need not fetch the index of the search for each page, and still sees an upgrade soon.
const CACHING: &str = "private, max-age=600";

/// Where the book is if it is installed. It is looked for at each request, so an installation needs no restart.
fn folder() -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    Ok(program.ancestors().nth(2).ok_or(ErrorKind::NotFound)?.join(FOLDER))
}

/// The file, or a page that says why there is none.
pub(super) async fn serve(file: ManualFile<'_>) -> Reply {
    read(file).await.unwrap_or_else(|error| {
        Reply::page(500, mdm_console::message("The manual cannot be read", &format!("{}: {error}.", file.path())))
    })
}

async fn read(file: ManualFile<'_>) -> io::Result<Reply> {
    let folder = folder()?;
    let is_absent = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename);
    let (title, text) = match tokio::fs::read(folder.join(file.path())).await {
        Ok(bytes) => {
            let reply = Reply::new(200, file.media_type(), bytes);
            return Ok(reply.with_header(CONTENT_SECURITY_POLICY, POLICY).with_header(CACHE_CONTROL, CACHING));
        }
        Err(error) if !is_absent(error.kind()) => return Err(error),
        Err(_) if tokio::fs::try_exists(folder.join("index.html")).await? => {
            ("There is no such page", "The manual that is installed on this manager's host does not have this page.")
        }
        Err(_) => (
            "The manual is not installed",
            "Install the package `ashlar-doc` on the host of this metadata manager, and load this page again. \
             The folder `manual` of the release has the same pages.",
        ),
    };
    Ok(Reply::page(404, mdm_console::message(title, text)))
}
