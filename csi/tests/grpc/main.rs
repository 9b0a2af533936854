//! Calls the program `shimai-csi` over gRPC, with real daemons, devices and mounts.
//!
//! The tests need root, and the packages age, python3-pip, iproute2, libnbd-bin, e2fsprogs and xfsprogs. `SHIMAI_PROGRAMS` names the directory
//! with `shimai` and `shimaid`.

mod backups;
mod calls;
mod controller;
mod crashes;
mod faults;
mod machines;
mod migration;
mod node;
mod s3_server;
mod sockets;
