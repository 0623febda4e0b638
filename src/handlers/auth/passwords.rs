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

/// bcrypt ignores all further bytes. As in etcd, longer passwords are rejected, not truncated.
const PASSWORD_BYTES_MAX: usize = 72;

/// Work for the threads that hash passwords.
pub type PasswordWork = Box<dyn FnOnce() + Send>;

/// Hashes and verifies passwords.
#[derive(Clone)]
pub struct Passwords {
    /// Wakes a thread for the next job. It holds one call for each queued job.
    calls: SyncSender<PasswordWork>,
    work: Arc<Mutex<Turns<PasswordWork>>>,
    cost: u32,
}

impl Passwords {
    /// `calls` is the queue of the threads that run the work. `cost` is bcrypt's, from 4 to 31:
    /// each step doubles the time that a hash takes.
    pub fn new(calls: SyncSender<PasswordWork>, cost: u32) -> Self {
        Self { calls, work: Arc::new(Mutex::new(Turns::new())), cost }
    }

    /// Without threads, so every password is rejected.
    pub(in super::super) fn unattended() -> Self {
        Self::new(sync_channel(1).0, bcrypt::DEFAULT_COST)
    }

    /// The hash of `password`, for an administrator.
    ///
    /// # Errors
    ///
    /// [`Error::PasswordTooLong`]; [`Error::TooManyPasswords`].
    pub(super) async fn hash(&self, password: String) -> Result<Bytes, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let cost = self.cost;
        let hash = self.done(None, move || bcrypt::hash(password, cost)).await?;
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
        Ok(self.done(client, fits).await? && known)
    }

    async fn done<T: Send + 'static>(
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
        // This fails if the job was evicted from the queue.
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
            queue.give_up_last();
        }
    }
}

/// The part of `password` that bcrypt reads, so that a login that waits takes little memory.
pub(super) fn significant(mut password: String) -> String {
    password.truncate(password.ceil_char_boundary(PASSWORD_BYTES_MAX));
    password.shrink_to_fit();
    password
}

fn lock(work: &Mutex<Turns<PasswordWork>>) -> MutexGuard<'_, Turns<PasswordWork>> {
    work.locked()
}

/// A hash of that `cost` that no known password matches.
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
        assert_eq!(verify("", Some(Bytes::new())).await, Ok(false), "no password fits");
        let gos = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(verify("allmine", Some(gos.into())).await, Ok(true), "as others write it");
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
    fn an_unknown_user_costs_as_much_as_a_known_one() {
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
        assert!([first.1, second.1, other.1].iter().all(Option::is_none), "they wait");
        let given_up = second.0.now_or_never();
        assert_eq!(given_up, Some(Err(Error::TooManyPasswords)), "the other has its place");
        for call in to_do.try_iter() {
            call();
        }
        assert_eq!((first.0.await, other.0.await), (Ok(false), Ok(false)));
    }
}
