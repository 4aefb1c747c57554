//! Where the API takes connections: at an address, on a Unix socket, or on both.

use std::fs::{self, File, Permissions};
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::process::umask;
use tidings::net::bind_tcp;
use tidings_api::address::{ApiAddress, socket_url};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// Where the API takes connections.
pub struct Listeners {
    tcp: Option<TcpListener>,
    unix: Option<UnixSocketListener>,
}

/// A connection that was accepted.
pub(super) enum AcceptedConnection {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

/// A Unix socket, whose file goes with it.
struct UnixSocketListener {
    listener: UnixListener,
    path: PathBuf,
    file_id: FileId,
}

/// What tells a file from others that had its path: its device and its inode.
type FileId = (u64, u64);

/// A place where the API can't be served, and why.
pub struct BindError {
    pub address: String,
    pub error: io::Error,
}

impl Listeners {
    /// Listens at all places of `served`. Returns these places, too, with the port that was free if port 0 was asked for.
    pub async fn bind(served: &ApiAddress) -> Result<(Self, ApiAddress), BindError> {
        let mut served = served.clone();
        let mut listeners = Self { tcp: None, unix: None };
        if let Some(address) = &mut served.address {
            let refused = |error| BindError { address: address.to_string(), error };
            let listener = bind_tcp(*address).and_then(TcpListener::from_std).map_err(refused)?;
            *address = listener.local_addr().map_err(refused)?;
            listeners.tcp = Some(listener);
        }
        if let Some(path) = &served.unix_socket {
            let socket = UnixSocketListener::bind(path)
                .map_err(|error| BindError { address: socket_url(path), error })?;
            listeners.unix = Some(socket);
        }
        Ok((listeners, served))
    }

    /// Waits for the next connection.
    pub(super) async fn accept(&self) -> io::Result<AcceptedConnection> {
        let network = async {
            let Some(listener) = &self.tcp else { return pending().await };
            listener.accept().await.map(|(stream, peer)| AcceptedConnection::Tcp(stream, peer))
        };
        let socket = async {
            let Some(socket) = &self.unix else { return pending().await };
            socket.listener.accept().await.map(|(stream, _)| AcceptedConnection::Unix(stream))
        };
        tokio::select! {
            accepted = network => accepted,
            accepted = socket => accepted,
        }
    }
}

impl UnixSocketListener {
    /// Listens on a Unix socket at `path`, which only this user can open. It replaces the file of an agent that is gone,
    /// and no other file.
    fn bind(path: &Path) -> io::Result<Self> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // Of two agents that start at once, one waits here until the other one listens. Where the folder can't be
        // locked, this is left to luck.
        let _lock = File::open(folder).and_then(|folder| folder.lock().map(|()| folder));
        remove_stale_socket(path)?;
        // From the beginning, the file is for nobody else, so that nobody connects before its mode is set.
        let usual = umask(Mode::RWXG | Mode::RWXO);
        let listener = UnixListener::bind(path);
        umask(usual);
        let listener = listener?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, path: path.to_owned(), file_id: read_file_id(path)? })
    }
}

impl Drop for UnixSocketListener {
    fn drop(&mut self) {
        // Another agent may have replaced the file.
        if read_file_id(&self.path).is_ok_and(|file| file == self.file_id) {
            // If this fails, the next agent takes the file away.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes the Unix socket at `path` if nobody listens on it any more.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "another file has this path"));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process serves it")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}

fn read_file_id(path: &Path) -> io::Result<FileId> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("there is a file").permissions().mode() & 0o777
    }

    #[tokio::test]
    async fn a_socket_is_for_its_user_and_goes_with_the_agent() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        let socket = UnixSocketListener::bind(&path).expect("it is free");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(
            UnixSocketListener::bind(&path).err().map(|error| error.kind()),
            Some(io::ErrorKind::AddrInUse)
        );
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn what_an_agent_left_is_replaced_and_other_files_are_not() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        // The file stays when a listener of the system is dropped.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("it is free"));
        drop(UnixSocketListener::bind(&path).expect("nobody listens"));
        for make in [
            |path: &Path| fs::write(path, "mine"),
            |path: &Path| std::os::unix::fs::symlink("nowhere", path),
            |path: &Path| fs::create_dir(path),
        ] {
            make(&path).expect("the directory takes it");
            assert_eq!(
                UnixSocketListener::bind(&path).err().map(|error| error.kind()),
                Some(io::ErrorKind::AlreadyExists)
            );
            assert!(fs::symlink_metadata(&path).is_ok());
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
        }
    }

    #[tokio::test]
    async fn a_socket_that_was_replaced_stays() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("t.sock");
        let former = UnixSocketListener::bind(&path).expect("it is free");
        fs::rename(&path, dir.path().join("away")).expect("it can be moved");
        let _present = UnixSocketListener::bind(&path).expect("it is free again");
        drop(former);
        assert!(path.exists());
    }
}
