//! Requests that wait for their outcome, each with its reply channel and a deadline.
//!
//! This one table serves reads, membership changes, leadership transfers and leases.
//! Proposals have their own (`pending_proposals`): there are thousands of them, and they are found
//! by number.

/// A point in time, in ticks since the engine started.
pub(crate) type Tick = u64;

/// Requests of one kind, oldest first. `R` is the state of each.
#[derive(Debug)]
pub(crate) struct Pending<R, T>(Vec<Waiting<R, T>>);

#[derive(Debug)]
struct Waiting<R, T> {
    request: R,
    reply: T,
    deadline: Tick,
}

impl<R, T> Default for Pending<R, T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<R, T> Pending<R, T> {
    /// The number of pending requests.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Adds a request, which expires at `deadline`.
    pub(crate) fn add(&mut self, request: R, reply: T, deadline: Tick) {
        self.0.push(Waiting { request, reply, deadline });
    }

    /// The state of each request.
    pub(crate) fn requests(&self) -> impl Iterator<Item = &R> {
        self.0.iter().map(|waiting| &waiting.request)
    }

    /// The reply channel of each request.
    pub(crate) fn replies(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|waiting| &waiting.reply)
    }

    /// The state of each request, mutably.
    pub(crate) fn requests_mut(&mut self) -> impl Iterator<Item = &mut R> {
        self.0.iter_mut().map(|waiting| &mut waiting.request)
    }

    /// Removes the oldest request that satisfies the predicate `done`, and returns its reply
    /// channel.
    pub(crate) fn take_first(&mut self, done: impl Fn(&R) -> bool) -> Option<T> {
        let at = self.0.iter().position(|waiting| done(&waiting.request))?;
        Some(self.0.remove(at).reply)
    }

    /// Removes and returns all requests that satisfy the predicate `done`.
    pub(crate) fn take(&mut self, done: impl Fn(&R) -> bool) -> Vec<(R, T)> {
        self.take_if(|waiting| done(&waiting.request))
    }

    /// Removes all requests that are `done`, and returns their reply channels.
    pub(crate) fn take_replies(&mut self, done: impl Fn(&R, &T) -> bool) -> Vec<T> {
        let taken = self.0.extract_if(.., |waiting| done(&waiting.request, &waiting.reply));
        taken.map(|waiting| waiting.reply).collect()
    }

    /// Removes all requests whose deadline has come.
    pub(crate) fn expired(&mut self, now: Tick) -> Vec<(R, T)> {
        self.take_if(|waiting| waiting.deadline <= now)
    }

    fn take_if(&mut self, done: impl Fn(&Waiting<R, T>) -> bool) -> Vec<(R, T)> {
        let taken = self.0.extract_if(.., |waiting| done(waiting));
        taken.map(|waiting| (waiting.request, waiting.reply)).collect()
    }
}
