//! A place for backups in memory, with a time of its own, whose user can be killed or held up at any write. It can be full, or answer wrongly.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use backup::clock::Clock;
use futures_util::future::{BoxFuture, pending, ready};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::Notify;

/// A request to the place takes one turn of its task. A sleep takes many, so that it ends after requests that began with it,
/// however busy the machine is.
const TURNS_IN_A_SLEEP: usize = 32;

/// What happens to whoever writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The process ends right before a write, or right after it.
    Killed { before: bool },
    /// The write takes until it is let go.
    HeldUp,
}

/// From what a wrong answer is taken.
#[derive(Clone)]
pub enum Illusion {
    /// The present files, without those whose path contains this.
    Without(String),
    Past(Arc<InMemory>),
}

#[derive(Default)]
struct State {
    /// Reads until the wrong answer.
    illusion: Option<(usize, Illusion)>,
    /// Listings leave out the files whose path contains this.
    hidden: Option<&'static str>,
    /// It takes no write until so many files were deleted.
    full_for: usize,
    /// Writes until it happens, and what.
    fate: Option<(usize, Fate)>,
    /// After its end a process writes nothing.
    is_dead: bool,
    has_happened: bool,
    /// The write that was held up.
    held_up: Option<Path>,
    written: BTreeMap<Path, SystemTime>,
    ahead: Duration,
    /// How long each listed file takes.
    listing: Duration,
    claim_silent: Duration,
    /// It is full with so many objects.
    objects_max: Option<usize>,
}

/// The place.
#[derive(Clone, Default)]
pub struct Place {
    files: Arc<InMemory>,
    state: Arc<Mutex<State>>,
    happened: Arc<Notify>,
    let_go: Arc<Notify>,
    time: Arc<Mutex<Duration>>,
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a place in memory")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a place in memory")
    }
}

impl Place {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn pass(&self, time: Duration) {
        *self.time.lock().unwrap() += time;
    }

    /// Its clock is wrong by so much.
    pub fn is_ahead(&self, time: Duration) {
        self.state().ahead = time;
    }

    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_700_000_000) + *self.time.lock().unwrap() + self.state().ahead
    }

    /// Has every object take so long to be listed.
    pub fn list_slowly(&self, each: Duration) {
        self.state().listing = each;
    }

    /// For how long a cleaning did not renew its claim, at most.
    pub fn claim_silent(&self) -> Duration {
        self.state().claim_silent
    }

    /// Does some work, to which that happens at its write of this number; `None` if it did.
    pub async fn meets<T>(&self, write: usize, fate: Fate, work: impl Future<Output = T>) -> Option<T> {
        self.await_fate(write, fate);
        let done = tokio::select! {
            done = work => Some(done),
            () = self.happened() => None,
        };
        let mut state = self.state();
        (state.fate, state.is_dead) = (None, false);
        done
    }

    /// From now on that happens at the write of this number.
    pub fn await_fate(&self, write: usize, fate: Fate) {
        let mut state = self.state();
        (state.fate, state.has_happened, state.held_up) = (Some((write, fate)), false, None);
    }

    /// Returns once it has happened.
    pub async fn happened(&self) {
        loop {
            let happened = self.happened.notified();
            if self.state().has_happened {
                return;
            }
            happened.await;
        }
    }

    /// Lets a write go on that was held up, and says where it was.
    pub fn let_go(&self) -> Option<Path> {
        self.let_go.notify_one();
        let mut state = self.state();
        state.fate = None;
        state.held_up.take()
    }

    fn happens(&self) {
        self.state().has_happened = true;
        self.happened.notify_waiters();
    }

    /// Before a write; false if the process ends right after it.
    async fn step(&self, place: &Path) -> bool {
        tokio::task::yield_now().await;
        let fate = {
            let mut state = self.state();
            if state.is_dead {
                Some(Fate::Killed { before: true })
            } else {
                let is_now = state.fate.as_mut().is_some_and(|(left, _)| {
                    *left -= 1;
                    *left == 0
                });
                let fate = if is_now { state.fate.take().map(|(_, fate)| fate) } else { None };
                state.is_dead = matches!(fate, Some(Fate::Killed { .. }));
                state.held_up = (fate == Some(Fate::HeldUp)).then(|| place.clone()).or(state.held_up.take());
                fate
            }
        };
        match fate {
            None => true,
            Some(Fate::HeldUp) => {
                self.happens();
                self.let_go.notified().await;
                true
            }
            Some(Fate::Killed { before: true }) => {
                self.happens();
                pending().await
            }
            Some(Fate::Killed { before: false }) => false,
        }
    }

    async fn after(&self, lives: bool) {
        if !lives {
            self.happens();
            pending::<()>().await;
        }
    }

    fn dated(&self, mut object: ObjectMeta) -> ObjectMeta {
        object.last_modified = self.state().written.get(&object.location).copied().unwrap_or(UNIX_EPOCH).into();
        object
    }

    async fn object_count(&self) -> usize {
        self.files().await.iter().filter(|file| file.starts_with("objects/")).count()
    }

    /// From now on it takes an object only in place of a removed one.
    pub async fn fill(&self) {
        let count = self.object_count().await;
        self.state().objects_max = Some(count);
    }

    pub fn refuse_writes_until(&self, deletions: usize) {
        self.state().full_for = deletions;
    }

    pub fn content(&self) -> InMemory {
        self.files.fork()
    }

    /// Another place with the same files and time.
    pub fn copy(&self) -> Self {
        let state = State { written: self.state().written.clone(), ..State::default() };
        let time = Arc::new(Mutex::new(*self.time.lock().unwrap()));
        Self { files: self.content().into(), state: Arc::new(state.into()), time, ..Self::default() }
    }

    /// The read or listing of this number gets a wrong answer.
    pub fn answer_wrongly(&self, read: usize, illusion: Illusion) {
        self.state().illusion = Some((read, illusion));
    }

    /// True if that has happened. It does not happen afterwards.
    pub fn has_answered_wrongly(&self) -> bool {
        self.state().illusion.take().is_none()
    }

    pub fn hide_from_listings(&self, part: Option<&'static str>) {
        self.state().hidden = part;
    }

    /// The files from which a read is answered, and what is left out of them.
    fn source(&self) -> (Arc<InMemory>, Option<String>) {
        let is_now = |(left, _): &mut (usize, Illusion)| {
            *left -= 1;
            *left == 0
        };
        match self.state().illusion.take_if(is_now) {
            Some((_, Illusion::Without(part))) => (self.files.clone(), Some(part)),
            Some((_, Illusion::Past(files))) => (files, None),
            None => (self.files.clone(), None),
        }
    }

    /// Everything that is there.
    pub async fn files(&self) -> Vec<String> {
        self.files.list(None).map_ok(|object| object.location.to_string()).try_collect().await.unwrap()
    }
}

impl ObjectStore for Place {
    fn put_opts<'a, 'b, 'c>(
        &'a self,
        location: &'b Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> BoxFuture<'c, Result<PutResult>>
    where
        'a: 'c,
        'b: 'c,
    {
        Box::pin(async move {
            if self.state().full_for > 0 {
                let source = std::io::Error::from(rustix::io::Errno::NOSPC).into();
                return Err(object_store::Error::Generic { store: "memory", source });
            }
            let objects_max = self.state().objects_max.filter(|_| location.as_ref().starts_with("objects/"));
            if let Some(objects_max) = objects_max
                && self.object_count().await >= objects_max
            {
                return Err(object_store::Error::Generic { store: "memory", source: "it is full".into() });
            }
            let lives = self.step(location).await;
            let put = self.files.put_opts(location, payload, options).await;
            if put.is_ok() {
                let now = self.now();
                self.state().written.insert(location.clone(), now);
            }
            self.after(lives).await;
            put
        })
    }

    fn put_multipart_opts<'a, 'b, 'c>(
        &'a self,
        location: &'b Path,
        options: PutMultipartOptions,
    ) -> BoxFuture<'c, Result<Box<dyn MultipartUpload>>>
    where
        'a: 'c,
        'b: 'c,
    {
        self.files.put_multipart_opts(location, options)
    }

    fn get_opts<'a, 'b, 'c>(&'a self, location: &'b Path, options: GetOptions) -> BoxFuture<'c, Result<GetResult>>
    where
        'a: 'c,
        'b: 'c,
    {
        Box::pin(async move {
            tokio::task::yield_now().await;
            let (files, without) = self.source();
            let files =
                if without.is_some_and(|part| location.as_ref().contains(&part)) { Arc::default() } else { files };
            let mut got = files.get_opts(location, options).await?;
            got.meta = self.dated(got.meta);
            Ok(got)
        })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let place = self.clone();
        let removed = move |location: Result<Path>| {
            let place = place.clone();
            async move {
                let location = location?;
                let lives = place.step(&location).await;
                let mut gone = place.files.delete_stream(Box::pin(futures_util::stream::once(ready(Ok(location)))));
                let gone = gone.next().await.unwrap();
                let full_for = place.state().full_for;
                place.refuse_writes_until(full_for.saturating_sub(1));
                place.after(lives).await;
                gone
            }
        };
        locations.then(removed).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let place = self.clone();
        let is_slow = prefix.is_some_and(|prefix| prefix.as_ref() == "objects");
        let listed = move |object| {
            let place = place.clone();
            async move {
                if is_slow {
                    let each = place.state().listing;
                    place.pass(each);
                }
                let now = place.now();
                let mut state = place.state();
                let claims = state.written.iter().filter(|(place, _)| place.as_ref().contains("claims/cleans"));
                let age = claims.filter_map(|(_, written)| now.duration_since(*written).ok()).min();
                state.claim_silent = state.claim_silent.max(age.unwrap_or_default());
                drop(state);
                place.dated(object)
            }
        };
        let (files, without) = self.source();
        let without = without.or(self.state().hidden.map(str::to_owned));
        files
            .list(prefix)
            .try_filter(move |object| {
                ready(without.as_ref().is_none_or(|part| !object.location.as_ref().contains(part)))
            })
            .and_then(move |object| {
                let listed = listed(object);
                async move { Ok(listed.await) }
            })
            .boxed()
    }

    fn list_with_delimiter<'a, 'b, 'c>(&'a self, prefix: Option<&'b Path>) -> BoxFuture<'c, Result<ListResult>>
    where
        'a: 'c,
        'b: 'c,
    {
        self.files.list_with_delimiter(prefix)
    }

    fn copy_opts<'a, 'b, 'd, 'c>(
        &'a self,
        from: &'b Path,
        to: &'d Path,
        options: CopyOptions,
    ) -> BoxFuture<'c, Result<()>>
    where
        'a: 'c,
        'b: 'c,
        'd: 'c,
    {
        self.files.copy_opts(from, to, options)
    }
}

/// The clock of a host that uses the place. Whoever waits does so in no time.
pub struct HostClock {
    place: Place,
    /// How long it stood still.
    pub stood: Mutex<Duration>,
}

impl HostClock {
    pub fn new(place: &Place) -> Arc<Self> {
        Arc::new(Self { place: place.clone(), stood: Mutex::default() })
    }
}

impl Clock for HostClock {
    fn now(&self) -> Duration {
        *self.place.time.lock().unwrap() - *self.stood.lock().unwrap()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let place = self.place.clone();
        Box::pin(async move {
            for _ in 0..TURNS_IN_A_SLEEP {
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            place.pass(time);
        })
    }
}
