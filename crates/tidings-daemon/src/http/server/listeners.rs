//! Binds the listening sockets of the HTTP API: a TCP address, a Unix socket, or both.
//!
//! The Unix socket is accessible only to the agent's user, and its file is removed when the listener is
//! dropped.

use std::fs::{self, File, Permissions};
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::process::umask;
use tidings::internal::net::bind_tcp;
use tidings_api::listen_address::{ApiAddress, format_unix_socket_url};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// The TCP and Unix listeners of an HTTP API, either of which may be absent.
pub struct Listeners {
    tcp: Option<TcpListener>,
    unix: Option<UnixSocketListener>,
}

/// A newly accepted connection, with the peer's address in the case of TCP.
pub(super) enum AcceptedConnection {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

/// A Unix socket listener that removes its socket file when dropped.
struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    file_id: FileId,
}

/// The device and inode of a file. They distinguish the file from other files that have had the same path.
type FileId = (u64, u64);

/// The failure to bind one of the API's addresses.
pub struct BindError {
    pub address: String,
    pub error: io::Error,
}

impl Listeners {
    /// Binds the TCP address and Unix socket in `api_address`. Also returns the bound addresses, with the
    /// actual port if port 0 was requested.
    pub async fn bind(api_address: &ApiAddress) -> Result<(Self, ApiAddress), BindError> {
        let mut bound_address = api_address.clone();
        let mut listeners = Self { tcp: None, unix: None };
        if let Some(address) = &mut bound_address.tcp_address {
            let bind_error = |error| BindError { address: address.to_string(), error };
            let listener = bind_tcp(*address).and_then(TcpListener::from_std).map_err(bind_error)?;
            *address = listener.local_addr().map_err(bind_error)?;
            listeners.tcp = Some(listener);
        }
        if let Some(path) = &bound_address.unix_socket {
            let socket = UnixSocketListener::bind(path)
                .map_err(|error| BindError { address: format_unix_socket_url(path), error })?;
            listeners.unix = Some(socket);
        }
        Ok((listeners, bound_address))
    }

    /// Waits for the next connection on either listener.
    pub(super) async fn accept(&self) -> io::Result<AcceptedConnection> {
        let accept_tcp = async {
            let Some(listener) = &self.tcp else { return pending().await };
            listener.accept().await.map(|(stream, peer)| AcceptedConnection::Tcp(stream, peer))
        };
        let accept_unix = async {
            let Some(socket) = &self.unix else { return pending().await };
            socket.listener.accept().await.map(|(stream, _)| AcceptedConnection::Unix(stream))
        };
        tokio::select! {
            accepted = accept_tcp => accepted,
            accepted = accept_unix => accepted,
        }
    }
}

impl UnixSocketListener {
    /// Listens on a Unix socket at `path` that only the current user can open. Replaces a stale socket file
    /// from an earlier agent, but no other file.
    fn bind(path: &Path) -> io::Result<Self> {
        let directory =
            path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // If two agents start at once, one waits here until the other is listening. If the directory cannot
        // be locked, they race.
        let _lock = File::open(directory).and_then(|directory| directory.lock().map(|()| directory));
        remove_stale_socket(path)?;
        // The umask makes the file private from its creation, so that no other user can connect before its
        // mode is set.
        let previous_umask = umask(Mode::RWXG | Mode::RWXO);
        let listener = UnixListener::bind(path);
        umask(previous_umask);
        let listener = listener?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, path: path.to_owned(), file_id: read_file_id(path)? })
    }
}

impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        // Another agent may have replaced the file.
        if read_file_id(&self.path).is_ok_and(|file_id| file_id == self.file_id) {
            // If this fails, the next agent removes the stale file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes the Unix socket at `path` if no process listens on it. Fails if one does, or if the file is not a
/// socket.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "a file that is not a socket already exists at this path",
        ));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another process is already listening on this socket",
        )),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}

fn read_file_id(path: &Path) -> io::Result<FileId> {
    fs::symlink_metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn permission_bits(path: &Path) -> u32 {
        fs::metadata(path).expect("there is a file").permissions().mode() & 0o777
    }

    #[tokio::test]
    async fn socket_file_is_private_exclusive_and_removed_on_drop() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        let socket = UnixSocketListener::bind(&path).expect("it is free");
        assert_eq!(permission_bits(&path), 0o600);
        assert_eq!(
            UnixSocketListener::bind(&path).err().map(|error| error.kind()),
            Some(io::ErrorKind::AddrInUse)
        );
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn bind_replaces_only_a_stale_socket_file() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        // The standard library's listener leaves its file behind when dropped.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("it is free"));
        drop(UnixSocketListener::bind(&path).expect("nobody listens"));
        for create_file in [
            |path: &Path| fs::write(path, "mine"),
            |path: &Path| std::os::unix::fs::symlink("nowhere", path),
            |path: &Path| fs::create_dir(path),
        ] {
            create_file(&path).expect("the directory takes it");
            assert_eq!(
                UnixSocketListener::bind(&path).err().map(|error| error.kind()),
                Some(io::ErrorKind::AlreadyExists)
            );
            assert!(fs::symlink_metadata(&path).is_ok());
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
        }
    }

    #[tokio::test]
    async fn drop_keeps_the_socket_file_of_another_listener() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        let old_socket = UnixSocketListener::bind(&path).expect("it is free");
        fs::rename(&path, dir.path().join("away")).expect("it can be moved");
        let _new_socket = UnixSocketListener::bind(&path).expect("it is free again");
        drop(old_socket);
        assert!(path.exists());
    }
}
