//! Generates the gRPC bindings from `proto/`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut files = protox::compile(["csi.proto", "registration.proto"], ["proto"])?;
    // The comments of the specification are not valid rustdoc.
    files.file.iter_mut().for_each(|file| file.source_code_info = None);
    tonic_prost_build::configure().btree_map(".").build_transport(false).compile_fds(files)?;
    Ok(())
}
