//! Checks the permissions of a file that holds a secret, such as encryption keys or a token.

use std::path::Path;

/// Returns advice on how to restrict the file at `path` if users who do not need it have access.
///
/// Returns `None` if the permissions are right or unknown, and for anything but a regular file.
#[must_use]
pub fn permission_fix(path: &Path) -> Option<String> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt as _;
        let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        let user = rustix::process::geteuid();
        if user.is_root() || user.as_raw() == metadata.uid() {
            let path = path.display();
            return (metadata.mode() & 0o077 != 0)
                .then(|| format!("run `chmod 600 {path}`, or set that mode where the file is mounted from"));
        }
        // This process reads another user's file through the group bits, as with a Kubernetes Secret under
        // `fsGroup` or a systemd credential. Mode 600 would lock it out.
        (metadata.mode() & 0o007 != 0).then(|| {
            "give the file mode 440 and this process's group, as its owner or where it is mounted from"
                .to_owned()
        })
    }
    #[cfg(not(unix))]
    {
        let _ = path;
        None
    }
}
