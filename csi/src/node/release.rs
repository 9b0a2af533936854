//! Releases volumes for which NodeUnstageVolume does not come.

use std::collections::BTreeSet;

use tonic::Status;

use super::attachment::driver_attachments;
use super::mounts;
use super::stage::check_unpublished;
use crate::Driver;
use crate::exclusion::Subject;

impl Driver {
    /// The volumes that have an attachment or a staged mount on this node, but no publication.
    pub(crate) async fn unpublished_volumes(&self) -> Result<BTreeSet<String>, Status> {
        let mut volumes = self.daemon().storage().await?.volumes;
        volumes.retain(|volume| driver_attachments(volume).any(|it| it.node == self.node()));
        let mut names: BTreeSet<_> = volumes.into_iter().map(|it| it.name).collect();
        let mounted: BTreeSet<_> = mounts::table().await?.into_iter().map(|it| it.path).collect();
        for (volume, record) in self.records().all().await? {
            if record.targets.keys().any(|it| mounted.contains(it)) {
                names.remove(&volume);
            } else if mounted.contains(&record.staging_path) {
                names.insert(volume);
            }
        }
        Ok(names)
    }

    /// Unmounts and detaches a volume, unless it is published.
    ///
    /// The record stays, so that NodePublishVolume stages the volume again for a caller that has just staged it.
    pub(crate) async fn release(&self, volume: String) -> Result<(), Status> {
        self.exclusively("the release", Subject::Mounts(volume.clone()), |driver| async move {
            if let Some(record) = driver.records().load(&volume).await? {
                check_unpublished(&volume, &record).await?;
                driver.unmount_staged(&volume, &record.staging_path).await?;
            }
            driver.detach(&volume).await
        })
        .await
    }
}
