//! `scli volume import`: a disk, a raw image or an NBD export becomes a thin volume.
//!
//! Always true: the source is only read. The volume gets its name only after it was compared with the source. An import that has
//! ended in any other way continues when the command is repeated.

mod copy;
mod source;
mod unfinished;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::backup::BLOCK_BYTES;
use ::backup::progress::Progress;
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command};
use mdm_api::command::PoolRoom;
use mdm_api::model::AccessMode;
use mdm_view::rows::size;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::ask;
use crate::host::{Host, Served};
use crate::output::{self, Format};
use crate::progress::{SHOWN_EVERY, remark, shown};
use crate::served_volume::ServedVolume;
use crate::session::Session;
use crate::signals::Interrupt;
use copy::{Copy, Pass};
use source::Source;
use unfinished::{Order, Unfinished};

/// The verb's name.
pub const VERB: &str = "import";
/// This part of a pool's capacity is left to its other volumes, whose writes would hang in a full pool.
const RESERVE_PERCENT: u64 = 5;
/// How long the data client may take to show a new size.
const RESIZED_WITHIN: Duration = Duration::from_secs(60);
/// A pause of this length is explained.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The verb.
pub fn command() -> Command {
    let option = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let source = "Block device, raw image, nbd://HOST[:PORT][/EXPORT] or nbd+unix:///[EXPORT]?socket=PATH";
    Command::new(VERB)
        .about("Copy a disk, a raw image or an NBD export into a new volume")
        .arg(Arg::new("source").required(true).help(source))
        .arg(option("name", "Name of the new volume").required(true))
        .arg(option("storage-pool", "Storage pool of the new volume; optional if there is only one"))
        .arg(option("encryption-key", "Encrypt the volume with the key of this name in sdc.toml"))
        .arg(
            option("raw", "Copy the bytes as they are, even if they look like qcow2, an archive or an incomplete disk")
                .action(ArgAction::SetTrue),
        )
        .after_help(
            "Needs the role Configure and a data client on this host. Nothing may write to the source meanwhile. Repeat the \
             command to continue an interrupted import.",
        )
}

/// Carries it out.
pub async fn run(matches: &ArgMatches, given: &ArgMatches, format: Format) -> anyhow::Result<()> {
    let text = |name: &str| given.get_one::<String>(name).map(String::as_str);
    let name = text("name").context("name the new volume")?;
    let order = Order { name, pool: text("storage-pool"), key: text("encryption-key") };
    let session = Session::open(matches)?;
    let view = ask::system_view(&session).await?;
    order.check_name(&view)?;
    let host = Host::find(&view)?;
    let (named, is_raw) = (text("source").context("name a source")?.to_owned(), given.get_flag("raw"));
    let open = move || {
        let source = Source::open(named)?;
        if !is_raw {
            source.check_raw()?;
        }
        anyhow::Ok(Arc::new(source))
    };
    let source = spawn_blocking(open).await??;
    let import = Import { session: &session, host, source, progress: Arc::default(), interrupt: Interrupt::listen() };
    let volume = Unfinished::take(&session, &import.host, &order, &import.source).await?;
    let size_bytes = session.for_task(import.run(&volume, name)).await.map_err(|error| {
        let temporary = order.temporary_name();
        anyhow!(
            "{error:#}. The import is incomplete, and the source was only read. Repeat the command to continue, or free its \
             space with `scli volume remove {temporary}`"
        )
    })?;
    let written_bytes = import.progress.moved_bytes.load(Ordering::Relaxed);
    let (id, sizes) = (volume.id, [size_bytes, written_bytes].map(size));
    let done =
        format!("volume import: done, id {id}. {name} has {}, and equals its source; {} written.", sizes[0], sizes[1]);
    let fields =
        [("id", id.to_string()), ("size_bytes", size_bytes.to_string()), ("written_bytes", written_bytes.to_string())];
    output::print_done(&done, &fields, format)
}

struct Import<'a> {
    session: &'a Session,
    host: Host,
    source: Arc<Source>,
    progress: Arc<Progress>,
    interrupt: Interrupt,
}

impl Import<'_> {
    /// Fills the volume and gives it its name. Returns the size of its content.
    async fn run(&self, volume: &Unfinished<'_>, name: &str) -> anyhow::Result<u64> {
        let served = self.host.serve(self.session, volume.id, AccessMode::ReadWrite).await?.ours();
        served.detach();
        let filled = self.interrupt.unless(self.session.kept_during(self.fill(volume, &served))).await;
        let filled = filled.unwrap_or_else(|| Err(anyhow!("interrupted")));
        let released = self.host.release(self.session, served).await;
        if let (Err(_), Err(error)) = (&filled, &released) {
            remark(&format!("the unfinished volume may still be mapped to this host: {error:#}"));
        }
        let size_bytes = filled?;
        released?;
        volume.complete(name).await?;
        Ok(size_bytes)
    }

    async fn fill(&self, volume: &Unfinished<'_>, served: &Served) -> anyhow::Result<u64> {
        let view = ask::system_view(self.session).await?;
        let record = view.volumes.iter().find(|record| record.id == volume.id).context("the volume was removed")?;
        let pool = view.storage_pools.iter().find(|known| known.pool.id == record.pool);
        let pool = pool.context("the volume's storage pool is unknown")?;
        let copy = Arc::new(Copy {
            source: Arc::clone(&self.source),
            volume: self.connect(volume, served, record.size_bytes).await?,
            pool: pool.pool.name.clone(),
            space_bytes: usable_bytes(pool.data_room()).into(),
            progress: Arc::clone(&self.progress),
        });
        for (pass, doing) in [(Pass::Write, "copying"), (Pass::Compare, "comparing the volume with")] {
            remark(&format!("{doing} {} ({})", self.source.name, size(self.source.size_bytes)));
            shown(&self.progress, explaining_stalls(&self.progress, copy.run(pass))).await?;
        }
        let source = Arc::clone(&self.source);
        spawn_blocking(move || source.finish()).await??;
        Ok(copy.volume.size_bytes())
    }

    /// Only the data client knows whether it encrypts the volume, which takes some of its size. The volume grows by that much.
    async fn connect(&self, volume: &Unfinished<'_>, served: &Served, own_bytes: u64) -> anyhow::Result<ServedVolume> {
        let mut open = ServedVolume::connect(served).await?;
        let lacking = self.source.size_bytes.saturating_sub(open.size_bytes());
        if lacking > 0 {
            volume.resize(own_bytes + lacking.next_multiple_of(BLOCK_BYTES)).await?;
        }
        let deadline = Instant::now() + RESIZED_WITHIN;
        while open.size_bytes() < self.source.size_bytes {
            ensure!(Instant::now() < deadline, "this host's data client does not show the new size of the volume");
            tokio::time::sleep(SHOWN_EVERY).await;
            open = ServedVolume::connect(served).await?;
        }
        Ok(open)
    }
}

/// How much an import may write to a pool.
fn usable_bytes(room: PoolRoom) -> u64 {
    room.free_bytes.saturating_sub(room.capacity_bytes / 100 * RESERVE_PERCENT)
}

/// Does the work, and says so whenever it begins to stand still.
async fn explaining_stalls<T>(progress: &Progress, work: impl Future<Output = T>) -> T {
    let (mut work, mut last, mut is_explained) = (std::pin::pin!(work), 0, false);
    loop {
        if let Ok(done) = tokio::time::timeout(STALLED_AFTER, &mut work).await {
            return done;
        }
        let now = progress.done_bytes.load(Ordering::Relaxed);
        if now == last && !is_explained {
            let text =
                "the import waits for the source or the volume: check the source and `scli status`, or press Ctrl-C";
            progress.note(text.to_owned());
        }
        (is_explained, last) = (now == last, now);
    }
}
