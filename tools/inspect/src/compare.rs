//! Comparing the copies of chunks on several devices.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use mdm_api::epoch::Version;
use mdm_api::ids::PgId;
use sds_api::answer::{Answer, PieceContent, StoreError};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::store::{LayerContent, Request};
use sds_api::stripe::shard_group;
use serde_json::json;

use crate::image::OfflineStore;
use crate::{Format, print_line};

/// One copy of a chunk layer: where, and which version.
type Places = Vec<(usize, Version)>;

/// Every layer on a device.
pub fn layers(store: &mut OfflineStore) -> anyhow::Result<Vec<(PgId, LayerKey, Version)>> {
    let groups: Vec<PgId> = store.recovered.pgs.iter().map(|pg| pg.pg).collect();
    let mut layers = Vec::new();
    for pg in groups {
        if let Answer::Chunks(chunks) = store.ask(Request::ListChunks { pg })? {
            layers.extend(chunks.into_iter().map(|(layer, version)| (pg, layer, version)));
        }
    }
    Ok(layers)
}

/// All of one layer. Of coded blocks it has only the checksums.
pub fn capture(store: &mut OfflineStore, layer: LayerKey) -> anyhow::Result<LayerContent> {
    match store.ask(Request::Capture { layer })? {
        Answer::Captured(content) => Ok(content),
        Answer::Coded(coded) => Ok(LayerContent {
            present: coded.plain.present.union(coded.stripe.cold),
            checksums: coded.all_checksums(),
            ..coded.plain
        }),
        other => anyhow::bail!("unexpected response from the store: {other:?}"),
    }
}

/// All of one layer of the device at `path`; or which of its blocks are bad, and how.
fn copy(store: &mut OfflineStore, path: &Path, layer: LayerKey) -> anyhow::Result<Result<LayerContent, String>> {
    match capture(store, layer) {
        Err(error) if matches!(error.downcast_ref(), Some(StoreError::BadBlocks { .. })) => {
            let blocks = bad_blocks(store, layer)?;
            Ok(Err(format!("bad on {}: {blocks}", path.display())))
        }
        captured => captured.map(Ok).with_context(|| path.display().to_string()),
    }
}

/// The bad blocks of a layer, in words.
pub fn bad_blocks(store: &mut OfflineStore, layer: LayerKey) -> anyhow::Result<String> {
    let Answer::Read(pieces) = store.ask(Request::Read { layer, blocks: BlockRange::WHOLE })? else {
        anyhow::bail!("unexpected response from the store");
    };
    let bad = pieces.iter().filter_map(|piece| match &piece.content {
        PieceContent::Bad { error, .. } => Some((piece.blocks, error)),
        _ => None,
    });
    let words = bad.map(|(blocks, error)| match blocks.count() {
        1 => format!("block {} ({error})", blocks.first()),
        count => format!("blocks {} to {} ({error})", blocks.first(), blocks.first() + count - 1),
    });
    Ok(words.collect::<Vec<_>>().join(", "))
}

/// What is alike: blocks, and what they hold. How the data is cut into pieces is not.
fn content(content: &LayerContent) -> (&sds_api::blockmap::BlockMap, &[u32], Vec<u8>) {
    (&content.present, &content.checksums, content.data.concat())
}

/// `inspect compare`. True if all is alike.
pub fn compare(devices: &[PathBuf], copies: usize, format: Format) -> anyhow::Result<bool> {
    let mut stores = devices.iter().map(|path| OfflineStore::open(path)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut places: BTreeMap<(PgId, LayerKey), Places> = BTreeMap::new();
    for (index, store) in stores.iter_mut().enumerate() {
        store.commit_all();
        // Each shard is stored once.
        for (pg, layer, version) in layers(store)?.into_iter().filter(|(pg, ..)| *pg != shard_group(pg.pool)) {
            places.entry((pg, layer)).or_default().push((index, version));
        }
    }
    let mut problems = Vec::new();
    for ((pg, layer), places) in &places {
        problems.extend(problem(&mut stores, devices, *pg, *layer, places, copies)?);
    }
    report(places.len(), devices, &problems, format)?;
    Ok(problems.is_empty())
}

fn problem(
    stores: &mut [OfflineStore],
    devices: &[PathBuf],
    pg: PgId,
    layer: LayerKey,
    places: &Places,
    copies: usize,
) -> anyhow::Result<Option<String>> {
    let names =
        || places.iter().map(|(at, version)| format!("{} at {version:?}", devices[*at].display())).collect::<Vec<_>>();
    if places.len() != copies {
        // A layer that holds nothing is the same as no layer.
        let mut empty = true;
        for (at, _) in places {
            match copy(&mut stores[*at], &devices[*at], layer)? {
                Ok(content) => empty &= content.present.is_empty(),
                Err(bad) => return Ok(Some(format!("{pg} {layer:?}: {bad}"))),
            }
        }
        let text = format!("{pg} {layer:?}: {} copies instead of {copies}: {}", places.len(), names().join(", "));
        return Ok((!empty).then_some(text));
    }
    let (first, rest) = (places[0], &places[1..]);
    if rest.iter().any(|(_, version)| *version != first.1) {
        return Ok(Some(format!("{pg} {layer:?}: versions differ: {}", names().join(", "))));
    }
    let (mut copies, mut bad) = (Vec::new(), Vec::new());
    for (at, _) in places {
        match copy(&mut stores[*at], &devices[*at], layer)? {
            Ok(content) => copies.push(content),
            Err(words) => bad.push(words),
        }
    }
    if copies.windows(2).any(|pair| content(&pair[0]) != content(&pair[1])) {
        bad.push(format!("contents differ although the versions match: {}", names().join(", ")));
    }
    Ok((!bad.is_empty()).then(|| format!("{pg} {layer:?}: {}", bad.join("; "))))
}

fn report(chunks: usize, devices: &[PathBuf], problems: &[String], format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        let devices: Vec<&Path> = devices.iter().map(PathBuf::as_path).collect();
        let value = json!({ "devices": devices, "chunks": chunks, "problems": problems });
        print_line(&serde_json::to_string_pretty(&value)?)?;
        return Ok(());
    }
    for problem in problems {
        print_line(problem)?;
    }
    match problems.len() {
        0 => print_line(&format!("{chunks} chunks on {} devices: all copies alike.", devices.len()))?,
        count => print_line(&format!("{chunks} chunks on {} devices: {count} differ.", devices.len()))?,
    }
    Ok(())
}
