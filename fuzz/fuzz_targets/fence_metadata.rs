//! Fuzzes the parser of fence agent metadata, and device validation against the result.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::fencing::device::Device;
use shimai::cluster::fencing::metadata::Metadata;

fuzz_target!(|input: &[u8]| {
    if let Ok(metadata) = Metadata::parse(&String::from_utf8_lossy(input)) {
        let told = metadata.parameters.iter().map(|it| (it.name.clone(), it.words.clone())).collect();
        if let Ok(device) = Device::read("power", "fence_any", &told) {
            let _ = Device { metadata: Some(metadata), ..device }.faults();
        }
    }
});
