//! Passwords, hashed with bcrypt. A hash takes tens of milliseconds by design, so dedicated threads
//! compute it, and their queue is bounded. Anyone may try to log in, so the queue is [fair](Turns)
//! among clients.

use std::net::IpAddr;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::os::sync::MutexExt;

use super::super::Error;
use super::turns::Turns;

/// The number of password bytes that bcrypt uses. As in etcd, a longer password cannot be set.
const PASSWORD_BYTES_MAX: usize = 72;

/// Work for the threads that hash passwords.
pub(crate) type PasswordWork = Box<dyn FnOnce() + Send>;

/// Hashes and verifies passwords.
#[derive(Clone)]
pub(crate) struct Passwords {
    /// The channel that wakes a password hashing thread. It holds one message per queued job.
    calls: SyncSender<PasswordWork>,
    work: Arc<Mutex<Turns<PasswordWork>>>,
    cost: u32,
}

impl Passwords {
    /// Creates a hasher. `calls` is the queue of the hashing threads. `cost` is the bcrypt cost,
    /// from 4 to 31, where each step doubles the time of a hash.
    pub(crate) fn new(calls: SyncSender<PasswordWork>, cost: u32) -> Self {
        Self { calls, work: Arc::new(Mutex::new(Turns::new())), cost }
    }

    /// Creates a hasher without threads, which rejects every password.
    pub(in super::super) fn unattended() -> Self {
        Self::new(sync_channel(1).0, bcrypt::DEFAULT_COST)
    }

    /// Hashes a `password` that an administrator sets.
    ///
    /// # Errors
    ///
    /// [`Error::PasswordTooLong`]; [`Error::TooManyPasswords`].
    pub(super) async fn hash(&self, password: String) -> Result<Bytes, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let cost = self.cost;
        let hash = self.run_queued(None, move || bcrypt::hash(password, cost)).await?;
        Ok(hash.expect("the cost is in range, and there is randomness").into())
    }

    /// Whether the `password` that `client` has sent matches `hash`. Without a hash it takes
    /// equally long, so that timing does not reveal which users exist.
    pub(super) async fn verify(
        &self,
        client: Option<IpAddr>,
        password: String,
        hash: Option<Bytes>,
    ) -> Result<bool, Error> {
        let (known, cost) = (hash.is_some(), self.cost);
        let hash = hash.unwrap_or_else(|| dummy_hash(cost).into());
        let fits = move || {
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            // If `hash` is malformed, no password matches it.
            bcrypt::verify(password, hash).unwrap_or(false)
        };
        Ok(self.run_queued(client, fits).await? && known)
    }

    async fn run_queued<T: Send + 'static>(
        &self,
        client: Option<IpAddr>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        let work = Box::new(move || {
            // If the request was cancelled, no work is needed.
            if !done.is_closed() {
                drop(done.send(work()));
            }
        });
        self.queue(client, work);
        // Receiving fails if the job was evicted from the full queue.
        result.await.map_err(|_| Error::TooManyPasswords)
    }

    /// Queues `work` for a thread.
    fn queue(&self, client: Option<IpAddr>, work: PasswordWork) {
        let queue = Arc::clone(&self.work);
        let call = Box::new(move || {
            let next = lock(&queue).take();
            if let Some(work) = next {
                work();
            }
        });
        let mut queue = lock(&self.work);
        queue.add(client, work);
        if self.calls.try_send(call).is_err() {
            queue.evict_last();
        }
    }
}

/// Truncates `password` to the part that bcrypt reads, so that a queued login takes little memory.
pub(super) fn significant(mut password: String) -> String {
    password.truncate(password.ceil_char_boundary(PASSWORD_BYTES_MAX));
    password.shrink_to_fit();
    password
}

fn lock(work: &Mutex<Turns<PasswordWork>>) -> MutexGuard<'_, Turns<PasswordWork>> {
    work.locked()
}

/// A hash with the given `cost` that no known password matches.
fn dummy_hash(cost: u32) -> String {
    const SALT_AND_HASH_CHARS: usize = 53;
    format!("$2b${cost:02}${}", ".".repeat(SALT_AND_HASH_CHARS))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const COST: u32 = 4;

    fn passwords(queue: usize) -> (Passwords, std::sync::mpsc::Receiver<PasswordWork>) {
        let (calls, to_do) = sync_channel(queue);
        (Passwords::new(calls, COST), to_do)
    }

    fn attended() -> Passwords {
        let (passwords, to_do) = passwords(8);
        std::thread::spawn(move || to_do.into_iter().for_each(|work| work()));
        passwords
    }

    #[tokio::test]
    async fn password_verifies_against_its_hash() {
        let passwords = attended();
        let hash = passwords.hash("open sesame".to_owned()).await.expect("hashed");
        assert!(hash.starts_with(b"$2b$04$"), "{hash:?}");
        let verify = |password: &str, hash| passwords.verify(None, password.to_owned(), hash);
        assert_eq!(verify("open sesame", Some(hash.clone())).await, Ok(true));
        assert_eq!(verify("open barley", Some(hash)).await, Ok(false));
        assert_eq!(verify("", Some(Bytes::new())).await, Ok(false), "an empty hash never matches");
        let go_hash = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(verify("allmine", Some(go_hash.into())).await, Ok(true), "a `$2a$` hash works");
    }

    #[tokio::test]
    async fn password_too_long_for_bcrypt_is_refused() {
        let passwords = attended();
        let hash = passwords.hash("x".repeat(PASSWORD_BYTES_MAX)).await.expect("hashed");
        assert!(!hash.is_empty());
        let longer = passwords.hash("x".repeat(PASSWORD_BYTES_MAX + 1)).await;
        assert_eq!(longer, Err(Error::PasswordTooLong));
    }

    #[test]
    fn dummy_password_hash_for_unknown_users_has_the_configured_bcrypt_cost() {
        let hash = dummy_hash(COST);
        let parts: bcrypt::HashParts = hash.parse().expect("a hash");
        assert_eq!(parts.get_cost(), COST);
        assert_eq!(bcrypt::verify("", &hash).ok(), Some(false));
    }

    #[tokio::test]
    async fn login_flood_does_not_starve_other_clients() {
        let (passwords, to_do) = passwords(2);
        let begin = |client: u8| {
            let address = Some([10, 0, 0, client].into());
            let mut login = Box::pin(passwords.verify(address, "a".to_owned(), None));
            let refused = (&mut login).now_or_never();
            (login, refused)
        };
        let (first, second, third, other) = (begin(1), begin(1), begin(1), begin(2));
        assert_eq!(third.1, Some(Err(Error::TooManyPasswords)));
        assert!([first.1, second.1, other.1].iter().all(Option::is_none), "the logins are queued");
        let given_up = second.0.now_or_never();
        assert_eq!(given_up, Some(Err(Error::TooManyPasswords)), "evicted for the other client");
        for call in to_do.try_iter() {
            call();
        }
        assert_eq!((first.0.await, other.0.await), (Ok(false), Ok(false)));
    }
}
