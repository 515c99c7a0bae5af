//! The one thread that reads devices, through one io_uring ring, and owns their stores. Whoever wants parts of the volume asks it.
//!
//! A block that is bad on the device that is read is taken from another one: the store still knows the checksum that it must have.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use mdm_api::epoch::{Nanos, SnapSeq};
use mdm_api::ids::PgId;
use mdm_api::layout::Layout;
use sds_api::answer::{Answer, Piece, PieceContent, StoreError};
use sds_api::block::{BLOCK_BYTES, BlockRange, ChunkId, LayerKey};
use sds_api::checksum::crc32c;
use sds_api::store::{Request, Token};
use sds_api::stripe::Stripe;
use sds_store::action::Action;
use sds_store::event::Event;
use sds_store::io::{DiskDone, DiskError, DiskOp};
use sds_store::store::Store;
use sds_stripes::code::Decoder;
use sds_stripes::image;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tokio_uring::buf::BoundedBuf;

/// Reads of all devices together that are on their way at once.
const READS_MAX: usize = 256;

/// What the volume consists of.
pub struct Source {
    /// Devices with their stores.
    pub devices: Vec<(File, Store)>,
    /// Which devices have copies of a placement group, the one to be read first.
    pub groups: BTreeMap<u32, Vec<usize>>,
    pub layout: Layout,
    /// The layer that the volume writes to.
    pub layer: SnapSeq,
}

/// A question: some blocks of a chunk.
pub struct Question {
    pub chunk: u64,
    pub blocks: BlockRange,
    pub answer: oneshot::Sender<Vec<Found>>,
}

/// What was found, in ascending order.
pub struct Found {
    pub blocks: BlockRange,
    /// None where no device has it.
    pub content: Option<Content>,
}

/// What blocks hold.
pub enum Content {
    Zeros,
    Data(Bytes),
}

/// Starts the thread; it ends when nobody can ask any more.
pub fn start(source: Source) -> anyhow::Result<mpsc::UnboundedSender<Question>> {
    let (sender, questions) = mpsc::unbounded_channel();
    let thread = std::thread::Builder::new().name("ring".into());
    thread.spawn(move || run(source, questions)).context("cannot start a thread")?;
    Ok(sender)
}

/// Where the kernel gives no ring, as in many containers, threads read instead.
fn run(source: Source, questions: mpsc::UnboundedReceiver<Question>) {
    match tokio_uring::Runtime::new(&tokio_uring::builder()) {
        Ok(ring) => {
            ring.block_on(answer_all(source, questions, |file| Medium::Ring(tokio_uring::fs::File::from_std(file))))
        }
        Err(error) => {
            eprintln!("inspect: io_uring is not available ({error}): using blocking threads");
            let threads = tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
            LocalSet::new().block_on(&threads, answer_all(source, questions, |file| Medium::Threads(Arc::new(file))));
        }
    }
}

async fn answer_all(source: Source, mut questions: mpsc::UnboundedReceiver<Question>, open: fn(File) -> Medium) {
    let reads = Rc::new(Semaphore::new(READS_MAX));
    let devices = source.devices.into_iter().map(|(file, store)| {
        let running = Running { store, asked: 0, waiting: BTreeMap::new() };
        Rc::new(Device { medium: open(file), reads: reads.clone(), running: RefCell::new(running) })
    });
    let volume = Rc::new(Volume {
        devices: devices.collect(),
        groups: source.groups,
        layout: source.layout,
        layer: source.layer,
        decoder: RefCell::default(),
    });
    while let Some(question) = questions.recv().await {
        let volume = volume.clone();
        spawn_local(async move {
            let found = volume.read(question.chunk, question.blocks).await;
            // The caller may have gone.
            let _nobody_waits = question.answer.send(found);
        });
    }
}

struct Volume {
    devices: Vec<Rc<Device>>,
    groups: BTreeMap<u32, Vec<usize>>,
    layout: Layout,
    layer: SnapSeq,
    decoder: RefCell<Decoder>,
}

impl Volume {
    async fn read(&self, index: u64, blocks: BlockRange) -> Vec<Found> {
        let group = self.layout.group_of(index).index;
        let Some((first, others)) = self.groups.get(&group).and_then(|copies| copies.split_first()) else {
            return vec![Found { blocks, content: None }];
        };
        let layer = LayerKey { chunk: ChunkId { vtree: self.layout.vtree(), index }, snap_seq: self.layer };
        let mut found = Vec::new();
        for Piece { blocks, content } in self.devices[*first].read(layer, blocks).await {
            match content {
                PieceContent::Zeros => found.push(Found { blocks, content: Some(Content::Zeros) }),
                PieceContent::Data { bytes, .. } => found.push(Found { blocks, content: Some(Content::Data(bytes)) }),
                PieceContent::Coded { stripe, layer, checksums } => {
                    let decoded = self.decode(group, &stripe, &checksums).await;
                    for ((block, checksum), bytes) in blocks.iter().zip(checksums).zip(decoded) {
                        found.extend(match bytes {
                            Some(bytes) => BlockRange::new(block, 1)
                                .map(|blocks| Found { blocks, content: Some(Content::Data(bytes)) }),
                            None => self.find_elsewhere(layer, block, checksum, others).await,
                        });
                    }
                }
                PieceContent::Bad { layer, checksums, .. } => {
                    for (block, checksum) in blocks.iter().zip(checksums) {
                        found.extend(self.find_elsewhere(layer, block, checksum, others).await);
                    }
                }
            }
        }
        found
    }

    /// The cold blocks of a stripe, from the shards that any of the devices have.
    async fn decode(&self, group: u32, stripe: &Stripe, checksums: &[u32]) -> Vec<Option<Bytes>> {
        let (pg, mut pages) = (PgId { index: group, ..PgId::default() }, BTreeMap::new());
        for position in stripe.scheme().positions() {
            for device in &self.devices {
                for Piece { blocks, content } in device.read(stripe.batch().layer(pg, position), stripe.pages()).await {
                    let PieceContent::Data { bytes, .. } = content else { continue };
                    let places = blocks.iter().map(|page| (position.index(), page));
                    pages.extend(places.zip(bytes.chunks(BLOCK_BYTES).map(|page| bytes.slice_ref(page))));
                }
            }
        }
        image::decoded_blocks(stripe, checksums, &mut self.decoder.borrow_mut(), |place| pages.get(&place))
    }

    /// A block that is bad on the first device.
    async fn find_elsewhere(&self, layer: LayerKey, block: u16, checksum: u32, others: &[usize]) -> Option<Found> {
        let blocks = BlockRange::new(block, 1)?;
        for device in others {
            for piece in self.devices[*device].read(layer, blocks).await {
                let bytes = match piece.content {
                    PieceContent::Data { bytes, .. } => bytes,
                    PieceContent::Zeros => Bytes::from_static(&[0; BLOCK_BYTES]),
                    PieceContent::Bad { .. } | PieceContent::Coded { .. } => continue,
                };
                if crc32c(&bytes) == checksum {
                    return Some(Found { blocks, content: Some(Content::Data(bytes)) });
                }
            }
        }
        Some(Found { blocks, content: None })
    }
}

/// A device, and how it is read.
struct Device {
    medium: Medium,
    reads: Rc<Semaphore>,
    running: RefCell<Running>,
}

/// A device's store, and the reads that wait for it.
struct Running {
    store: Store,
    asked: u64,
    waiting: BTreeMap<Token, oneshot::Sender<Result<Answer, StoreError>>>,
}

enum Medium {
    Ring(tokio_uring::fs::File),
    Threads(Arc<File>),
}

impl Medium {
    async fn read(&self, offset: u64, length: usize) -> std::io::Result<Vec<u8>> {
        match self {
            Self::Ring(file) => {
                let (result, buffer) = file.read_exact_at(Vec::with_capacity(length).slice(..length), offset).await;
                result.map(|()| buffer.into_inner())
            }
            Self::Threads(file) => {
                let file = file.clone();
                let read = move || {
                    let mut buffer = vec![0; length];
                    file.read_exact_at(&mut buffer, offset).map(|()| buffer)
                };
                tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other)?
            }
        }
    }
}

impl Device {
    /// Blocks as they are seen from a layer. A store that fails has none of them, which never happens while it only reads.
    async fn read(self: &Rc<Self>, layer: LayerKey, blocks: BlockRange) -> Vec<Piece> {
        let (sender, receiver) = oneshot::channel();
        let token = {
            let mut running = self.running.borrow_mut();
            running.asked += 1;
            let token = Token(running.asked);
            running.waiting.insert(token, sender);
            token
        };
        self.step(Event::Request { token, request: Request::Read { layer, blocks } });
        match receiver.await {
            Ok(Ok(Answer::Read(pieces))) => pieces,
            other => unreachable!("a read was answered by {other:?}"),
        }
    }

    fn step(self: &Rc<Self>, event: Event) {
        let mut actions = Vec::new();
        self.running.borrow_mut().store.step(Nanos(0), event, &mut actions);
        for action in actions {
            match action {
                Action::Disk(request) => {
                    let DiskOp::Read { offset, length } = request.op else {
                        unreachable!("this store only reads: {:?}", request.op)
                    };
                    let device = self.clone();
                    spawn_local(async move {
                        let result = device.read_medium(offset, length as usize).await;
                        device.step(Event::Disk(DiskDone { id: request.id, result }));
                    });
                }
                Action::Done { token, result } => {
                    let waiting = self.running.borrow_mut().waiting.remove(&token);
                    if let Some(waiting) = waiting {
                        let _nobody_waits = waiting.send(result);
                    }
                }
                _ => {}
            }
        }
    }

    async fn read_medium(&self, offset: u64, length: usize) -> Result<Bytes, DiskError> {
        let _turn = self.reads.acquire().await.map_err(|_| DiskError::Gone)?;
        self.medium.read(offset, length).await.map(Bytes::from).map_err(|_| DiskError::Io)
    }
}
