//! Shared code of the fuzz targets: splitting the input into steps, and a host for a live resource.
//!
//! Each file in `fuzz_targets` describes its input and its invariants. In addition, no target may panic.

#[path = "../../tests/replay/disk.rs"]
pub mod disk;
#[path = "../../tests/replay/host.rs"]
pub mod host;
#[path = "../../tests/replay/multi_copy.rs"]
pub mod multi_copy;
pub mod script;
pub mod shelf;
