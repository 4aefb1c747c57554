//! Refuses a node that any machine could join, or whose data directory belongs to another installation, and
//! foresees whether a node would start.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::NodeName;

use super::Builder;
use crate::disk;
use crate::encryption::installation::{Installation, InstallationRecord};
use crate::encryption::key_file::{KeySource, warn_if_readable_by_others};
use crate::encryption::mode::Encryption;
use crate::encryption::{self, Encryptor};
use crate::error::Error;
use crate::net::try_address;
use crate::runtime::clock::wall_clock_now;
use crate::seeds;
use crate::transport::binding::choose_advertised_address;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Builder {
    /// Returns whether a node with these listening and advertised addresses is out of other machines' reach.
    pub(super) fn is_loopback_only(&self, addresses: impl IntoIterator<Item = SocketAddr>) -> bool {
        self.uses_sockets() && addresses.into_iter().all(|address| address.ip().to_canonical().is_loopback())
    }

    pub(super) fn require_key(&self, is_loopback_only: bool) -> Result<(), Error> {
        let lacks_key = self.key_source.is_none() && self.encryption != Encryption::Off;
        if lacks_key && self.uses_sockets() && !is_loopback_only { Err(Error::KeyRequired) } else { Ok(()) }
    }

    pub(super) fn require_data_dir(&self) -> Result<(), Error> {
        let lacks_storage = self.data_dir.is_none() && !self.is_memory_chosen && self.network.is_none();
        if self.has_shared_keys && lacks_storage { Err(Error::DataDirRequired) } else { Ok(()) }
    }

    /// Checks that the locked data directory belongs to the installation of `encryptor`, and records its keys.
    /// Warns if other users can read the key file.
    pub(super) fn enter_installation(
        &self,
        encryptor: Option<&Encryptor>,
        is_loopback_only: bool,
    ) -> Result<Option<Arc<Installation>>, Error> {
        if let Some(KeySource::File(path)) = self.active_key_source() {
            warn_if_readable_by_others(&path);
        }
        let Some(installation) = self.installation() else { return Ok(None) };
        installation.admit(&self.describe_keys(encryptor, is_loopback_only))?;
        Ok(Some(Arc::new(installation)))
    }

    async fn would_stay_on_loopback(&self) -> Result<bool, Error> {
        let mut addresses = self.advertise.clone();
        addresses.extend(self.listen);
        if self.listen.is_none() {
            for (_, resolved) in seeds::resolve_once(self.parse_seeds_or_neighbours()?, RESOLVE_TIMEOUT).await
            {
                let Ok(resolved) = resolved else { return Ok(false) };
                addresses.extend(resolved);
            }
        }
        Ok(self.is_loopback_only(addresses))
    }

    /// A pipe can be read only once.
    fn has_piped_keys(&self) -> bool {
        matches!(self.active_key_source(), Some(KeySource::File(path)) if path.exists() && !path.is_file())
    }

    fn uses_sockets(&self) -> bool {
        self.network.is_none() && self.transport.is_none()
    }

    fn installation(&self) -> Option<Installation> {
        let data_dir = self.data_dir.as_deref()?;
        Some(Installation::new(data_dir, self.installation_dir.as_deref(), self.adopted_key.clone()))
    }

    fn describe_keys(&self, encryptor: Option<&Encryptor>, is_loopback_only: bool) -> InstallationRecord {
        InstallationRecord {
            encryption: if encryptor.is_some() { self.encryption } else { Encryption::Off },
            is_loopback_only,
            fingerprints: encryptor.map(Encryptor::fingerprints).unwrap_or_default(),
        }
    }
}

/// Fails if [`start`](Builder::start) would fail even if no other process used the node's name, port or data
/// directory. Sends nothing and changes no file, so the node may be running.
pub async fn check_start(builder: &Builder) -> Result<(), Error> {
    let name = NodeName::new(&builder.name)?;
    builder.config.check()?;
    builder.parse_seeds_or_neighbours()?;
    if let Some(dir) = &builder.data_dir {
        let former_name = builder.renamed_from.as_deref().map(NodeName::new).transpose()?;
        disk::check_data_dir_usable(dir, &name, former_name.as_ref())?;
    }
    check_safety(builder).await?;
    let Some(listen) = builder.listen else { return Ok(()) };
    let bound = try_address(listen).map_err(|source| Error::Bind { address: listen, source })?;
    choose_advertised_address(&builder.advertise, bound).map(drop)
}

/// Fails if [`start`](Builder::start) would refuse the encryption keys, or the lack of them. A seed that does not
/// resolve counts as another machine.
pub async fn check_safety(builder: &Builder) -> Result<(), Error> {
    if builder.has_piped_keys() {
        return Ok(());
    }
    let installation = builder.installation();
    let key_source = builder.active_key_source();
    let encryptor =
        encryption::load_encryptor(key_source.as_ref(), &mut builder.config.clone(), wall_clock_now())
            .await?;
    let check = |is_loopback_only| {
        builder.require_key(is_loopback_only)?;
        let node = builder.describe_keys(encryptor.as_ref(), is_loopback_only);
        installation.as_ref().map_or(Ok(()), |installation| installation.check(&node).map(drop))
    };
    // DNS is asked only if its answer matters.
    if check(true).is_ok() && check(false).is_ok() {
        Ok(())
    } else {
        check(builder.would_stay_on_loopback().await?)
    }
}
