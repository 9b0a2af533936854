//! Fuzzes the parser of fence agent metadata, and device validation against the result.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::fencing::device::FenceDevice;
use shimai::cluster::fencing::metadata::FenceMetadata;

fuzz_target!(|input: &[u8]| {
    if let Ok(metadata) = FenceMetadata::parse(&String::from_utf8_lossy(input)) {
        let told = metadata.parameters.iter().map(|it| (it.name.clone(), it.words.clone())).collect();
        if let Ok(device) = FenceDevice::read("power", "fence_any", &told) {
            let _ = FenceDevice { metadata: Some(metadata), ..device }.faults();
        }
    }
});
