//! A bucket in memory that fails, delays and repeats requests, fills up, and has a lifecycle rule.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use raft_node::archive::{Bucket, Error};
use tokio::time::{Instant, sleep};

use crate::rng::Rng;

pub struct Server {
    pub objects: RefCell<BTreeMap<String, Bytes>>,
    /// One request in this many fails. 1 means a total outage, and 0 means no failures.
    pub fails_one_in: Cell<u64>,
    pub forbids_deletion: Cell<bool>,
    /// The bucket refuses a put that would raise the total size of its objects above this limit.
    pub capacity_bytes: Cell<usize>,
    /// A lifecycle rule deletes objects of this age.
    pub lifetime: Cell<Duration>,
    /// How long the upload of each `.part` object takes.
    pub part_delay: Cell<Duration>,
    /// Whether the test allows an unencrypted upload after an encrypted one. If false, the bucket
    /// panics on such an upload.
    pub expects_plain_text: Cell<bool>,
    pub puts: Cell<u64>,
    /// The number of list requests. Each page counts as one request, as on an S3 bill.
    pub listings: Cell<u64>,
    pub page_names: Cell<u64>,
    is_encrypted: Cell<bool>,
    created: RefCell<BTreeMap<String, Instant>>,
    /// Delayed copies of puts. Each takes effect at its time, even if the original request failed.
    delayed: RefCell<Vec<(Instant, String, Bytes)>>,
    rng: RefCell<Rng>,
}

/// A client of the simulated bucket. If `meets_faults` is false, its requests neither fail nor take
/// time. The test uses such a client for its own checks.
pub struct Client {
    pub server: Rc<Server>,
    pub meets_faults: bool,
}

impl Server {
    pub fn new(seed: u64) -> Self {
        Self {
            objects: RefCell::default(),
            fails_one_in: Cell::new(0),
            forbids_deletion: Cell::new(false),
            capacity_bytes: Cell::new(usize::MAX),
            lifetime: Cell::new(Duration::MAX),
            part_delay: Cell::default(),
            expects_plain_text: Cell::new(false),
            puts: Cell::new(0),
            listings: Cell::new(0),
            page_names: Cell::new(1000),
            is_encrypted: Cell::new(false),
            created: RefCell::default(),
            delayed: RefCell::default(),
            rng: RefCell::new(Rng::new(seed, 1)),
        }
    }

    pub fn paths(&self, extension: &str) -> Vec<String> {
        self.objects.borrow().keys().filter(|path| path.ends_with(extension)).cloned().collect()
    }

    pub fn size_bytes(&self) -> usize {
        self.objects.borrow().values().map(Bytes::len).sum()
    }

    fn store(&self, path: String, bytes: &Bytes) {
        if !path.contains("/overlaps/") {
            let is_plain = path.rsplit('-').nth(1) == Some("00000000");
            let was_encrypted = self.is_encrypted.replace(!is_plain);
            let is_leak = is_plain && was_encrypted && !self.expects_plain_text.get();
            assert!(!is_leak, "an unencrypted object followed an encrypted one: {path}");
        }
        if self.lifetime.get() < Duration::MAX {
            self.created.borrow_mut().insert(path.clone(), Instant::now());
        }
        let earlier = self.objects.borrow_mut().insert(path, bytes.clone());
        assert!(earlier.is_none_or(|earlier| earlier == bytes), "an object was modified");
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }
}

impl Client {
    fn count(&self, counter: &Cell<u64>, requests: u64) {
        counter.set(counter.get() + if self.meets_faults { requests } else { 0 });
    }

    /// Simulates the network trip of a request or a response: adds latency, and may fail. Also
    /// applies the delayed puts and lifecycle deletions that are due.
    async fn travel(&self) -> Result<(), Error> {
        if !self.meets_faults {
            return Ok(());
        }
        let (server, one_in) = (&self.server, self.server.fails_one_in.get());
        let is_slow = one_in > 1 && server.below(20) == 0;
        sleep(Duration::from_millis(1 + server.below(if is_slow { 2000 } else { 10 }))).await;
        let now = Instant::now();
        for (_, path, bytes) in server.delayed.borrow_mut().extract_if(.., |put| put.0 <= now) {
            server.store(path, &bytes);
        }
        let is_old = |_: &String, at: &mut Instant| now - *at >= server.lifetime.get();
        for (path, _) in server.created.borrow_mut().extract_if(.., is_old) {
            server.objects.borrow_mut().remove(&path);
        }
        if one_in > 0 && server.below(one_in) == 0 {
            return Err(Error::Unavailable("simulated failure".to_owned()));
        }
        Ok(())
    }
}

impl Bucket for Client {
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        if self.server.fails_one_in.get() > 1 && self.server.below(5) == 0 {
            let at = Instant::now() + Duration::from_millis(self.server.below(20_000));
            self.server.delayed.borrow_mut().push((at, path.to_owned(), bytes.clone()));
        }
        self.count(&self.server.puts, 1);
        if path.contains(".part") {
            sleep(self.server.part_delay.get()).await;
        }
        self.travel().await?;
        let capacity_bytes = self.server.capacity_bytes.get();
        if capacity_bytes < usize::MAX && self.server.size_bytes() + bytes.len() > capacity_bytes {
            return Err(Error::Unavailable("no space left".to_owned()));
        }
        self.server.store(path.to_owned(), &bytes);
        self.travel().await
    }

    async fn get(&self, path: &str) -> Result<Bytes, Error> {
        self.travel().await?;
        self.server.objects.borrow().get(path).cloned().ok_or(Error::Missing(path.to_owned()))
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.travel().await?;
        if self.server.forbids_deletion.get() {
            return Err(Error::Unavailable("403 Forbidden".to_owned()));
        }
        self.server.objects.borrow_mut().remove(path);
        Ok(())
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.travel().await?;
        self.count(&self.server.listings, 1);
        let objects = self.server.objects.borrow();
        let tops: BTreeSet<_> = objects.keys().filter_map(|path| path.split('/').next()).collect();
        Ok(tops.into_iter().rev().map(str::to_owned).collect())
    }

    async fn list(
        &self,
        folder: &str,
        offset: &str,
        mut visit: impl FnMut(&str, u64),
    ) -> Result<(), Error> {
        self.travel().await?;
        let (end, mut names) = (format!("{folder}0"), 0);
        let after = (Bound::Excluded(offset), Bound::Excluded(end.as_str()));
        for (path, bytes) in self.server.objects.borrow().range::<str, _>(after).rev() {
            visit(path, bytes.len() as u64);
            names += 1;
        }
        self.count(&self.server.listings, 1 + names / self.server.page_names.get());
        self.travel().await
    }
}
