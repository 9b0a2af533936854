//! The generated gRPC bindings. The files in `proto/` document them.

#![allow(missing_docs, clippy::all, reason = "generated code")]

pub mod csi {
    tonic::include_proto!("csi.v1");
}

pub mod registration {
    tonic::include_proto!("pluginregistration");
}
