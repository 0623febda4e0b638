//! The sockets at which a port listens: TCP, or a Unix socket with its file.

use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fs, io, net};

use tokio::net::{TcpListener, TcpStream, UnixListener};

/// Whether the connections of a socket use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    Plain,
    Tls,
    /// A connection uses TLS if it begins with a TLS handshake.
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

/// Removes a Unix socket's file on drop. It must be dropped before the socket closes, because
/// another process may then take the path.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore a failure: the next start replaces a leftover file.
        let _ = fs::remove_file(&self.0);
    }
}

impl Socket {
    /// Listens on a Unix socket at `path`. Replaces a stale socket file, but no other file.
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

    /// Duplicates the descriptor. The socket listens until both descriptors are closed.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(listener) => Self::Tcp(listener.try_clone()?),
            Self::Unix(file, listener) => Self::Unix(Arc::clone(file), listener.try_clone()?),
        })
    }

    /// The bound address, for the log. If port 0 was requested, it shows the port that the system
    /// chose.
    pub(crate) fn address(&self) -> String {
        match self {
            Self::Tcp(tcp) => tcp.local_addr().map_or_default(|addr| addr.to_string()),
            Self::Unix(file, _) => file.0.display().to_string(),
        }
    }

    /// Registers the socket with the current runtime.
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
    /// Accepts a connection. A Unix connection is also returned as a `TcpStream`, so that TLS and
    /// all limits work for both kinds. Reads and writes use the same system calls; only the address
    /// getters and TCP options return errors.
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
    fn binding_a_unix_socket_replaces_only_a_stale_socket_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("socket");
        let socket = Socket::unix(&path).expect("the path is free");
        Socket::unix(&path).expect_err("the socket is in use");
        drop(socket);
        assert!(!path.exists());

        // Simulate a stale socket by binding without listening. A listening socket could be kept
        // alive by another test's child process.
        let kind = (rustix::net::AddressFamily::UNIX, rustix::net::SocketType::STREAM);
        let abandoned = rustix::net::socket(kind.0, kind.1, None).expect("a socket");
        let address = rustix::net::SocketAddrUnix::new(&*path).expect("a short path");
        rustix::net::bind(&abandoned, &address).expect("the path is free");
        drop(Socket::unix(&path).expect("nothing listens there"));

        fs::write(&path, "data").expect("written");
        Socket::unix(&path).expect_err("a regular file is not replaced");
        assert_eq!(fs::read(&path).expect("the file is kept"), b"data");
    }
}
