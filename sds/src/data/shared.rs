//! State that the tasks of the event loop share: the node, the queue of events, and the connections.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use mdm_api::epoch::Revision;
use mdm_api::ids::{SdsId, SystemId};
use mdm_api::model::Transport;
use sds_node::{Event, Node};
use tokio::sync::{Notify, Semaphore};

use super::client::Client;
use super::links::Links;
use super::places::Places;
use super::protect::Tls;
use super::socket::Socket;

/// Events that wait before readers wait too.
const EVENTS_WAITING: usize = 1024;

/// Shared by all tasks of the event loop. No borrow lives across an await.
pub(crate) struct Shared {
    pub(crate) system: SystemId,
    pub(crate) sds: SdsId,
    pub(crate) node: RefCell<Node>,
    events: RefCell<VecDeque<Event>>,
    /// The event loop, while it waits for events.
    waiting: Cell<Option<Waker>>,
    taken: Notify,
    pub(crate) clients: RefCell<BTreeMap<u64, Rc<Client>>>,
    pub(crate) links: RefCell<BTreeMap<SdsId, Links>>,
    /// Addresses of other servers that do not answer probes.
    pub(crate) silent_addresses: RefCell<Vec<String>>,
    /// Sockets with something to write at the end of the iteration.
    dirty: RefCell<Vec<Rc<Socket>>>,
    pub(crate) next_connection: Cell<u64>,
    pub(crate) places: Places,
    /// The revision of the map that connections were last compared with, and what it wants of them.
    pub(crate) transport: Cell<(Revision, Option<Transport>)>,
    pub(crate) tls: Tls,
    /// Limits the compression tasks that run at once.
    pub(crate) packing: Semaphore,
}

impl Shared {
    pub(crate) fn new(system: SystemId, sds: SdsId, node: Node, places: Places, tls: Tls) -> Rc<Self> {
        Rc::new(Self {
            system,
            sds,
            node: RefCell::new(node),
            events: RefCell::default(),
            waiting: Cell::new(None),
            taken: Notify::new(),
            clients: RefCell::default(),
            links: RefCell::default(),
            silent_addresses: RefCell::default(),
            dirty: RefCell::default(),
            next_connection: Cell::new(1),
            places,
            transport: Cell::default(),
            tls,
            packing: Semaphore::new(super::packing::THREADS),
        })
    }

    /// Something happened.
    pub(crate) fn push(&self, event: Event) {
        self.events.borrow_mut().push_back(event);
        if let Some(event_loop) = self.waiting.take() {
            event_loop.wake();
        }
    }

    /// For readers of sockets: waits while too much waits already.
    pub(crate) async fn push_slowly(&self, event: Event) {
        while self.events.borrow().len() >= EVENTS_WAITING {
            self.taken.notified().await;
        }
        self.push(event);
    }

    /// Moves all events to `out`, which is empty: its memory serves for those to come.
    pub(crate) fn take(&self, out: &mut VecDeque<Event>) {
        std::mem::swap(&mut *self.events.borrow_mut(), out);
        if out.len() >= EVENTS_WAITING {
            self.taken.notify_waiters();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.borrow().is_empty()
    }

    /// Ready if there are events.
    pub(crate) fn poll_arrived(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_empty() {
            return Poll::Ready(());
        }
        self.waiting.set(self.waiting.take().or_else(|| Some(cx.waker().clone())));
        Poll::Pending
    }

    /// The socket has something to write.
    pub(crate) fn touch(&self, socket: &Rc<Socket>) {
        let mut dirty = self.dirty.borrow_mut();
        if !dirty.last().is_some_and(|last| Rc::ptr_eq(last, socket)) {
            dirty.push(socket.clone());
        }
    }

    /// The end of an iteration: everything is written.
    pub(crate) fn flush(&self) {
        // A flush queues nothing, so nobody else borrows it meanwhile.
        self.dirty.borrow_mut().drain(..).for_each(|socket| socket.flush());
    }
}
