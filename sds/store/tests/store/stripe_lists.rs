//! The lists that erasure coding reads come in bounded pages, and leave nothing out (I45).

use mdm_api::epoch::Seq;
use sds_api::answer::Answer;
use sds_api::block::LayerKey;
use sds_api::listing::{Page, Query};
use sds_api::store::Request;
use sds_store::store::Options;

use crate::support::model::{encode, layer, pg, stripe};
use crate::support::scene::Scene;

const CHUNKS: u64 = 40;
const SLICE_LAYERS: u64 = 16;

/// Each chunk has a coded layer and a plain one. Four stripes share a batch, and later chunks have lower batch numbers.
fn many() -> Scene {
    let mut scene =
        Scene::for_stripes(32, Options { slice_layers: SLICE_LAYERS, scrub_period_ms: 0, ..Options::default() });
    for chunk in 0..CHUNKS {
        scene.write(layer(1, chunk, 0), 0, 2);
        scene.encode(layer(1, chunk, 0), batch_of(chunk));
        scene.write(layer(1, chunk, 1), 5, 1);
    }
    scene.settle();
    scene
}

fn batch_of(chunk: u64) -> u32 {
    u32::MAX - chunk as u32 / 4
}

fn page(scene: &mut Scene, query: Query) -> Page {
    let before = scene.machine.store.visits();
    let Ok(Answer::Page(page)) = scene.machine.call(Request::List { pg: pg(0), query }) else { panic!("no page") };
    assert!(scene.machine.store.visits() - before <= 2 * SLICE_LAYERS, "{page:?}");
    page
}

/// For each stripe of these batches: its batch, its chunk, and whether it is needed.
fn stripes(scene: &mut Scene, from: u32, through: u32) -> Vec<(u32, u64, bool)> {
    let (mut found, mut next) = (Vec::new(), Some(from));
    while let Some(from) = next {
        let Page::Stripes { stripes, next: after } = page(scene, Query::Stripes { from, through }) else { panic!() };
        for named in stripes {
            let batch = named.stripe.batch().number;
            assert!(batch >= from && after.is_none_or(|after| batch < after), "a page has whole batches");
            found.push((batch, named.layer.chunk.index, named.is_needed));
        }
        next = after;
    }
    found.sort_unstable();
    found
}

#[test]
fn pages_list_the_space_of_every_layer_once() {
    let mut scene = many();
    let (mut found, mut next) = (Vec::new(), Some(LayerKey::default()));
    while let Some(from) = next {
        let Page::Space { layers, next: after } = page(&mut scene, Query::Space { from }) else { panic!() };
        found.extend(layers);
        next = after;
    }
    assert!(found.iter().map(|space| &space.key).eq(scene.model.folded.keys()));
    for space in found {
        let content = &scene.model.folded[&space.key];
        assert_eq!(
            (space.version, space.stripe.map(|stripe| stripe.batch().number)),
            (content.version, content.batch())
        );
        let expected = if content.batch().is_some() { (2, 0, 16) } else { (1, 1, 1) };
        assert_eq!((space.blocks, space.stored, space.unpacked), expected);
    }
}

#[test]
fn pages_list_every_stripe_of_a_range_once() {
    let mut scene = many();
    let mut all = Vec::from_iter((0..CHUNKS).map(|chunk| (batch_of(chunk), chunk, true)));
    all.sort_unstable();
    assert_eq!(stripes(&mut scene, 0, u32::MAX), all);
    assert_eq!(stripes(&mut scene, all[4].0, all[15].0), all[4..16]);
}

#[test]
fn pages_list_whole_chunks_with_their_blocks_up_to_the_last_one_that_is_asked_for() {
    let mut scene = many();
    for most in [1, 100] {
        let (mut found, mut next) = (Vec::new(), Some(layer(1, 3, 0)));
        while let Some(LayerKey { chunk: from, .. }) = next {
            let query = Query::WholeChunks { from, through: 30, most };
            let Page::Layers { layers, next: after } = page(&mut scene, query) else { panic!() };
            assert!(layers.len() % 2 == 0 && layers.len() <= 2 * most);
            found.extend(layers.iter().map(|layer| (layer.key, layer.maps.present)));
            next = after;
        }
        let expected = scene.model.folded.range(layer(1, 3, 0)..layer(1, 31, 0));
        assert_eq!(found, Vec::from_iter(expected.map(|(key, content)| (*key, content.present()))));
    }
}

#[test]
fn an_entry_names_its_stripe_from_its_arrival_until_its_truncation_and_across_an_opening() {
    let (mut scene, key) = (Scene::for_stripes(16, Options::default()), layer(1, 0, 0));
    scene.write(key, 0, 2);
    scene.encode(key, 1);
    scene.settle();
    let entries = vec![encode(pg(0), 1, 3, key, stripe(2, (0..2).collect()))];
    scene.machine.call(Request::Append { entries }).unwrap();
    for step in [Scene::restart, Scene::check] {
        assert_eq!(stripes(&mut scene, 0, 9), [(1, 0, true), (2, 0, false)]);
        let space = page(&mut scene, Query::Space { from: key });
        assert_eq!(space, Page::Space { layers: vec![], next: None }, "it is not chosen again");
        step(&mut scene);
    }
    scene.machine.call(Request::Truncate { pg: pg(0), after: Seq(2) }).unwrap();
    assert_eq!(stripes(&mut scene, 0, 9), [(1, 0, true)]);
    scene.check();
}
