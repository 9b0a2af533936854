//! The long tests of backups to S3. micromamba installs MinIO and SeaweedFS from conda-forge.

use anyhow::{Context, Result};

use crate::compat::execute;
use crate::packages;
use crate::run::cargo;

pub(crate) fn run() -> Result<()> {
    packages::install_ceph_gateway()?;
    for server in ["ceph", "minio", "seaweedfs"] {
        let arguments = ["test", "--locked", "--release", "--test=cluster", "s3_backups::", "--", "--test-threads=1"];
        execute(cargo().args(arguments).env("SHIMAI_S3_SERVER", server)).context(server)?;
    }
    execute(cargo().args(["test", "--locked", "--lib", "s3::tests::faults"]).env("SHIMAI_S3_SEEDS", "60"))
}
