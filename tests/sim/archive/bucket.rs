//! A bucket in memory that fails, delays and repeats requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use raft_node::archive::{Bucket, Error};
use tokio::time::{Instant, sleep};

use crate::rng::Rng;

pub struct Server {
    pub objects: RefCell<BTreeMap<String, Bytes>>,
    /// One request in this many fails: 1 is an outage, and 0 none.
    pub fails_one_in: Cell<u64>,
    pub forbids_deletion: Cell<bool>,
    /// Puts that take effect at a later time, whatever their sender was told.
    delayed: RefCell<Vec<(Instant, String, Bytes)>>,
    rng: RefCell<Rng>,
}

/// A client. That of a check meets no fault, and lets no time pass.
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
            delayed: RefCell::default(),
            rng: RefCell::new(Rng::new(seed, 1)),
        }
    }

    pub fn paths(&self, extension: &str) -> Vec<String> {
        self.objects.borrow().keys().filter(|path| path.ends_with(extension)).cloned().collect()
    }

    fn store(&self, path: String, bytes: &Bytes) {
        let earlier = self.objects.borrow_mut().insert(path, bytes.clone());
        assert!(earlier.is_none_or(|earlier| earlier == bytes), "an object was modified");
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }
}

impl Client {
    /// One way of a request: to the server, or back.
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
        self.travel().await?;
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
        for (path, bytes) in self.server.objects.borrow().iter().rev() {
            if path.starts_with(folder) && path.as_str() > offset {
                visit(path, bytes.len() as u64);
            }
        }
        self.travel().await
    }
}
