//! Fuzzes the parser of resource agent metadata, and parameter validation against the result.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::agents::AgentMetadata;

fuzz_target!(|input: &[u8]| {
    if let Ok(metadata) = AgentMetadata::parse(&String::from_utf8_lossy(input)) {
        let told = metadata.parameters.iter().map(|it| (it.name.clone(), it.summary.clone())).collect();
        let _ = (metadata.judge(&told), metadata.fixed(&told));
    }
});
