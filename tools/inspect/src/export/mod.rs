//! `inspect export`: a volume from devices alone, as a file or over NBD.
//!
//! ```text
//! file ───────────────┐ asks for chunks      ┌── store ── device
//! NBD client ─ thread ┼───────────────▶ ring ┼── store ── device
//! NBD client ─ thread ┘   `reader`           └── store ── device
//! ```

mod file;
mod freshness;
mod origin;
mod reader;
mod ring;
mod serve;
mod volume;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use mdm_api::ids::{DeviceId, VtreeId};
use mdm_api::text;
use mdm_core::State;
use mdm_net::small_file;
use sdc_client::cipher::VolumeCipher;
use sds_store::store::Store;
use serde_json::json;

use self::freshness::Freshness;
use self::origin::{Group, Origin};
use self::reader::Reader;
use self::ring::Source;
use self::volume::Volume;
use crate::copies;
use crate::image::OfflineStore;
use crate::trees::Trees;
use crate::{Format, managers, print_line};

/// Where a manager has its folder if nothing else is said.
const MANAGER: &str = "/var/lib/ashlar/mdm";

/// What to export, and where to.
#[derive(Args)]
pub struct Arguments {
    /// Name or id of the volume or snapshot.
    #[arg(long, required_unless_present = "tree")]
    volume: Option<String>,
    /// Data directory of any metadata manager, or a copy of it; provides the names, sizes and layers of volumes
    /// [default with --volume: /var/lib/ashlar/mdm].
    #[arg(long, value_name = "FOLDER")]
    state: Option<PathBuf>,
    /// Export a tree listed by `inspect trees` instead of a volume; does not need --state.
    #[arg(long, value_name = "ID", conflicts_with = "volume", requires = "size")]
    tree: Option<VtreeId>,
    /// Size of the volume, such as 10GiB; needed if --state is missing or out of date.
    #[arg(long, value_parser = size)]
    size: Option<u64>,
    /// Layers to export: the newest of each branch, starting with the volume's own branch. Default: all data
    /// written to the first volume of the tree.
    #[arg(long, value_name = "LAYER", value_delimiter = ',', requires = "tree")]
    layers: Vec<u64>,
    /// Size of the bands of a local tree, such as 64GiB. Default: the smallest size that fits the data on the devices.
    #[arg(long, value_name = "SIZE", value_parser = size, requires = "tree")]
    band: Option<u64>,
    /// Output file. Repeat the command to resume an interrupted export, or with more devices to add missing data.
    #[arg(long, value_name = "FILE", required_unless_present = "serve", conflicts_with = "serve")]
    to: Option<PathBuf>,
    /// Serve the volume read-only over NBD at this unix socket path or HOST:PORT. Anyone who can reach the port
    /// can read it.
    #[arg(long, value_name = "ADDRESS")]
    serve: Option<String>,
    /// Also use copies that may lack acknowledged writes, where there are no others.
    #[arg(long)]
    accept_loss: bool,
    /// Decrypt the volume with this key file, as named in `sdc.toml`.
    #[arg(long, value_name = "FILE", requires = "volume")]
    key_file: Option<PathBuf>,
    /// Read only shards of coded data from this device, and none of its copies. May be repeated.
    #[arg(long, value_name = "DEVICE")]
    shards_from: Vec<PathBuf>,
    /// All available devices. The devices of one server are enough if it has a copy of all data.
    #[arg(required = true)]
    devices: Vec<PathBuf>,
}

fn size(text: &str) -> Result<u64, String> {
    mdm_api::verbs::parse_size(text).map_err(|error| error.to_string())
}

/// All devices, opened.
struct Devices {
    stores: Vec<OfflineStore>,
    /// Those that give only shards.
    holders: Vec<OfflineStore>,
    trees: Trees,
}

/// Placement groups of the volume that cannot be read, and why.
#[derive(Default)]
struct Lacking {
    /// On none of the devices.
    absent: usize,
    /// Only in copies that may lack acknowledged writes.
    outdated: usize,
    of: usize,
}

/// Carries it out. True if nothing is missing.
pub fn run(arguments: &Arguments, format: Format) -> anyhow::Result<bool> {
    let folder = arguments.state.as_deref().or(arguments.volume.as_ref().map(|_| Path::new(MANAGER)));
    let known = folder.map(managers::read).transpose().map_err(|error| {
        anyhow!(
            "{error:#}. Without such a folder, pick a tree from `inspect trees` and export it with --tree \
             and --size"
        )
    })?;
    let state = known.as_ref().map(|known| &known.state);
    let devices = open(&arguments.devices, &arguments.shards_from)?;
    let volume = match (state, &arguments.volume, arguments.tree) {
        (Some(state), Some(name), _) => Volume::named(state, name, &devices.trees)?,
        (_, _, tree) => Volume::of_tree(
            tree.context("specify --volume or --tree")?,
            &arguments.layers,
            arguments.band,
            &devices.trees,
        )?,
    };
    let volume = volume.sized(arguments.size, &devices.trees)?;
    let (mut opened, origin) = find_copies(&volume, devices.stores, state, arguments.accept_loss);
    opened.extend(devices.holders.into_iter().map(OfflineStore::into_parts).map(|(file, store, _)| (file, store)));
    let freshness = Freshness::of(&origin, known.as_ref());
    let (source, lacking) = source(&volume, opened, &origin);
    let mut reader = Reader::new(ring::start(source)?, volume.size_bytes);
    if let Some(path) = &arguments.key_file {
        let key = small_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        reader = reader.decrypt(VolumeCipher::new(&key, volume.key_root)?)?;
    } else if reader.is_encrypted()? {
        eprintln!("inspect: the volume is encrypted, so the export is encrypted too: use --key-file to decrypt it");
    }
    match (&arguments.to, &arguments.serve) {
        (Some(path), _) => {
            let missing = file::write(&reader, path, &origin)?;
            report(&volume, path, missing, &lacking, &freshness, format)
        }
        (None, address) => {
            let address = address.as_deref().context("specify --to or --serve")?;
            lacking.sentences().iter().for_each(|sentence| eprintln!("inspect: {sentence} Reads of them fail."));
            freshness.sentences().iter().for_each(|sentence| eprintln!("inspect: {sentence}"));
            serve::serve(&reader, address, || {
                print_line(&format!("{} is served at {address} until this program is stopped.", volume.name))
            })?;
            Ok(true)
        }
    }
}

/// Opens all devices at once: each reads its journal.
fn open(with_copies: &[PathBuf], with_shards: &[PathBuf]) -> anyhow::Result<Devices> {
    let paths = [with_copies, with_shards].concat();
    let opened: Vec<anyhow::Result<OfflineStore>> = std::thread::scope(|scope| {
        let threads: Vec<_> = paths.iter().map(|path| scope.spawn(|| OfflineStore::open(path))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, _>| {
            thread.join().unwrap_or_else(|_| Err(anyhow!("a thread that opens a device panicked")))
        };
        threads.into_iter().map(join).collect()
    });
    let (mut stores, mut trees, mut seen) = (Vec::new(), Trees::default(), BTreeMap::new());
    for (path, store) in paths.iter().zip(opened) {
        let mut store = store.context("export without this device if the others are enough")?;
        let block = *store.super_block();
        let system = stores.first().map_or(block.system, |first: &OfflineStore| first.super_block().system);
        ensure!(block.system == system, "{} belongs to a different system than {}", path.display(), paths[0].display());
        if let Some(other) = seen.insert(block.device, path) {
            bail!("{} and {} are the same device, or copies of it: specify only one", other.display(), path.display());
        }
        store.commit_all();
        if stores.len() < with_copies.len() {
            trees.add(&mut store)?;
        }
        stores.push(store);
    }
    let holders = stores.split_off(with_copies.len());
    Ok(Devices { stores, holders, trees })
}

/// Takes the devices apart, and finds the copies on them.
fn find_copies(
    volume: &Volume,
    devices: Vec<OfflineStore>,
    state: Option<&State>,
    accepts_loss: bool,
) -> (Vec<(File, Store)>, Origin) {
    let mut origin = Origin::new(volume, accepts_loss);
    for pg in volume.groups() {
        let config = state.and_then(|state| state.pg(pg)).cloned();
        origin.groups.insert(pg.index, Group { config, copies: Vec::new() });
    }
    let mut opened = Vec::new();
    for store in devices {
        let block = *store.super_block();
        origin.devices.insert(block.device, block.open_count);
        let (file, mut store, recovered) = store.into_parts();
        store.follow_branches(volume.branches());
        opened.push((block.device, (file, store)));
        for (pg, copy) in copies::of_device(block.device, recovered) {
            if pg.pool == volume.layout.pool()
                && let Some(group) = origin.groups.get_mut(&pg.index)
            {
                group.copies.push(copy);
            }
        }
    }
    opened.sort_by_key(|(device, _)| *device);
    (opened.into_iter().map(|(_, opened)| opened).collect(), origin)
}

/// Chooses the copies that are read. `devices`: in the order of their ids, and then those that give only shards.
fn source(volume: &Volume, devices: Vec<(File, Store)>, origin: &Origin) -> (Source, Lacking) {
    let places: BTreeMap<DeviceId, usize> = origin.devices.keys().copied().zip(0..).collect();
    let mut groups = BTreeMap::new();
    let mut lacking = Lacking { of: origin.groups.len(), ..Lacking::default() };
    for (index, group) in &origin.groups {
        match group.choose() {
            None => lacking.absent += 1,
            Some(choice) if !choice.is_current && !origin.accepts_loss => lacking.outdated += 1,
            Some(choice) => {
                let others = group.copies.iter().filter(|copy| copy.device != choice.copy.device);
                let devices = std::iter::once(&choice.copy).chain(others).map(|copy| places[&copy.device]);
                groups.insert(*index, devices.collect());
            }
        }
    }
    (Source { devices, groups, layout: volume.layout, layer: volume.layers[0] }, lacking)
}

impl Lacking {
    fn sentences(&self) -> Vec<String> {
        let of = self.of;
        let absent = format!("{} of {of} placement groups are on none of these devices.", self.absent);
        let outdated = format!(
            "{} of {of} placement groups have only copies here that may lack acknowledged writes; --accept-loss uses them.",
            self.outdated
        );
        [(self.absent, absent), (self.outdated, outdated)]
            .into_iter()
            .filter_map(|(count, sentence)| (count > 0).then_some(sentence))
            .collect()
    }
}

fn report(
    volume: &Volume,
    path: &Path,
    missing: Option<(PathBuf, u64)>,
    lacking: &Lacking,
    freshness: &Freshness,
    format: Format,
) -> anyhow::Result<bool> {
    let missing_bytes = missing.as_ref().map_or(0, |(_, bytes)| *bytes);
    if format == Format::Json {
        let value = json!({
            "volume": volume.name,
            "file": path,
            "size_bytes": volume.size_bytes,
            "missing_bytes": missing_bytes,
            "missing_list": missing.as_ref().map(|(list, _)| list),
            "placement_groups": lacking.of,
            "placement_groups_absent": lacking.absent,
            "placement_groups_outdated": lacking.outdated,
            "state_date": freshness.state_date,
            "may_be_outdated": freshness.is_in_doubt(),
            "in_sync_devices_not_given": freshness.not_given,
        });
        print_line(&serde_json::to_string_pretty(&value)?)?;
        return Ok(missing.is_none());
    }
    let (file, size, name) = (path.display(), text::size(volume.size_bytes), &volume.name);
    let mut lines = Vec::new();
    match &missing {
        None if freshness.is_in_doubt() => {
            lines.push(format!("{file}: exported {size} of {name}, but the data may be outdated."))
        }
        None => lines.push(format!("{file}: exported all {size} of {name}.")),
        Some((list, bytes)) => {
            let (bytes, list) = (text::size(*bytes), list.display());
            lines.extend(lacking.sentences());
            lines.push(format!(
                "{bytes} of {name} are missing and read as zeros. The missing ranges are listed in {list}."
            ));
        }
    }
    lines.extend(freshness.sentences());
    print_line(&lines.join("\n"))?;
    Ok(missing.is_none())
}
