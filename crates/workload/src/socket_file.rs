//! Creates and removes the socket's file, and never any other file.

use std::{
    fs::{self, Metadata, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        fs::{FileTypeExt, MetadataExt, PermissionsExt},
        net::UnixStream,
    },
    path::{Path, PathBuf},
};

use thiserror::Error;
use tokio::net::UnixListener;

/// The file of a listening socket. Dropping it removes the file, unless another one has replaced it.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    created: Metadata,
}

/// Why a socket was not created. Whatever was at its path is unchanged.
#[derive(Debug, Error)]
pub enum BindError {
    /// A regular file, a directory, a symbolic link or a device is at the path.
    #[error("the socket path already exists and is not a socket")]
    NotASocket,
    /// A process is listening on the socket at the path.
    #[error("another program is listening on the socket")]
    InUse,
    /// An I/O error occurred while checking the path or creating the socket.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl SocketFile {
    /// Listens at `path`, with the file mode `mode`. It replaces only a socket on which nobody listens.
    /// Missing directories are created with mode 0755, whatever the umask. Call it within a Tokio runtime.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn bind(path: &Path, mode: u32) -> Result<(Self, UnixListener), BindError> {
        create_parents(path)?;
        match fs::symlink_metadata(path) {
            Ok(found) if !found.file_type().is_socket() => return Err(BindError::NotASocket),
            Ok(_) => match UnixStream::connect(path) {
                Ok(_) => return Err(BindError::InUse),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    fs::remove_file(path)?;
                }
                // It may be in use: another user's socket, or a datagram socket.
                Err(error) => return Err(error.into()),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
        let listener = UnixListener::bind(path)?;
        let file = Self {
            path: path.to_owned(),
            created: fs::symlink_metadata(path)?,
        };
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        Ok((file, listener))
    }
}

/// Creates the missing parent directories of `path` with mode 0755. Existing ones are unchanged.
fn create_parents(path: &Path) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.exists();
    let Some(directory) = path.parent().filter(is_missing) else {
        return Ok(());
    };
    create_parents(directory)?;
    match fs::create_dir(directory) {
        Ok(()) => fs::set_permissions(directory, Permissions::from_mode(0o755)),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let identity = |file: &Metadata| (file.file_type(), file.dev(), file.ino());
        let found = fs::symlink_metadata(&self.path);
        if found.is_ok_and(|found| identity(&found) == identity(&self.created)) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net};

    use super::*;

    #[tokio::test]
    async fn only_an_abandoned_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        drop(net::UnixListener::bind(at("abandoned")).unwrap());
        let _stream = net::UnixListener::bind(at("stream")).unwrap();
        let _datagram = net::UnixDatagram::bind(at("datagram")).unwrap();
        fs::write(at("file"), "notes").unwrap();
        fs::create_dir(at("directory")).unwrap();
        symlink(at("abandoned"), at("link")).unwrap();
        symlink(at("missing"), at("dangling")).unwrap();
        for name in [
            "stream",
            "datagram",
            "file",
            "directory",
            "link",
            "dangling",
        ] {
            let inode = || fs::symlink_metadata(at(name)).unwrap().ino();
            let before = inode();
            assert!(SocketFile::bind(&at(name), 0o600).is_err(), "{name}");
            assert_eq!(inode(), before, "{name}");
        }
        let (file, _listener) = SocketFile::bind(&at("abandoned"), 0o600).unwrap();
        UnixStream::connect(at("abandoned")).unwrap();
        drop(file);
        assert!(!at("abandoned").exists());
    }

    #[tokio::test]
    async fn a_file_that_replaced_the_socket_is_not_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let (file, _listener) = SocketFile::bind(&path, 0o600).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, "notes").unwrap();
        drop(file);
        assert_eq!(fs::read_to_string(&path).unwrap(), "notes");
    }
}
