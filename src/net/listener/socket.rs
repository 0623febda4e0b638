//! The sockets at which a port listens: TCP, or a Unix socket with its file.

use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fs, io, net};

use tokio::net::{TcpListener, TcpStream, UnixListener};

/// Which connections of a socket have the port's TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    Plain,
    Tls,
    /// Those that begin with a handshake.
    Optional,
}

impl Encryption {
    pub(crate) fn of(has_tls: bool) -> Self {
        if has_tls { Self::Tls } else { Self::Plain }
    }
}

/// A socket that listens, and belongs to no runtime yet.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(net::TcpListener),
    Unix(Arc<SocketFile>, unix::UnixListener),
}

/// Removes the file when it is dropped. That has to precede the closing of the socket, after which
/// the path may be another process's.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start replaces a file that is left.
        let _ = fs::remove_file(&self.0);
    }
}

impl Socket {
    /// Replaces the socket of a process that has ended, but no other file.
    pub(crate) fn unix(path: &Path) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        let is_refusal = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && unix::UnixStream::connect(path).is_err_and(is_refusal) {
            fs::remove_file(path)?;
        }
        let listener = unix::UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(Self::Unix(Arc::new(SocketFile(path.to_owned())), listener))
    }

    /// Another descriptor of the same socket, which listens until both are closed.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(listener) => Self::Tcp(listener.try_clone()?),
            Self::Unix(file, listener) => Self::Unix(Arc::clone(file), listener.try_clone()?),
        })
    }

    /// Its address for the log, with the port that the system has chosen for a port 0.
    pub(crate) fn address(&self) -> String {
        match self {
            Self::Tcp(tcp) => tcp.local_addr().map(|addr| addr.to_string()).unwrap_or_default(),
            Self::Unix(file, _) => file.0.display().to_string(),
        }
    }

    /// Registers it with the current runtime.
    pub(super) fn register(self) -> io::Result<Registered> {
        Ok(match self {
            Self::Tcp(listener) => Registered::Tcp(TcpListener::from_std(listener)?),
            Self::Unix(file, listener) => {
                Registered::Unix { _file: file, listener: UnixListener::from_std(listener)? }
            }
        })
    }
}

pub(super) enum Registered {
    Tcp(TcpListener),
    Unix { _file: Arc<SocketFile>, listener: UnixListener },
}

impl Registered {
    /// A Unix connection is a `TcpStream` too, whose addresses and options of TCP return errors.
    /// The system calls for data are the same, so TLS and all limits serve both kinds.
    pub(super) fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(cx).map_ok(|(stream, _)| stream),
            Self::Unix { listener, .. } => {
                let (stream, _) = ready!(listener.poll_accept(cx))?;
                Poll::Ready(TcpStream::from_std(OwnedFd::from(stream.into_std()?).into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_abandoned_socket_is_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        let socket = Socket::unix(&path).expect("the path is free");
        Socket::unix(&path).expect_err("it is in use");
        drop(socket);
        assert!(!path.exists());

        // It never listens, so no child process of another test can keep it alive.
        let kind = (rustix::net::AddressFamily::UNIX, rustix::net::SocketType::STREAM);
        let abandoned = rustix::net::socket(kind.0, kind.1, None).expect("a socket");
        let address = rustix::net::SocketAddrUnix::new(&*path).expect("a short path");
        rustix::net::bind(&abandoned, &address).expect("the path is free");
        drop(Socket::unix(&path).expect("nothing listens there"));

        fs::write(&path, "data").expect("written");
        Socket::unix(&path).expect_err("it is a plain file");
        assert_eq!(fs::read(&path).expect("it is kept"), b"data");
    }
}
