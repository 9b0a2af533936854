//! Reads the log filter from `SHIMAI_LOG`.
//!
//! Users name log targets by their public path, such as `shimai::manager`. Each of those modules is a crate of its own
//! and logs under the crate's name, such as `shimai_manager`, so the directives are translated.

use tracing_subscriber::EnvFilter;

/// The filter when the variable is unset or invalid. openraft logs every late message, so it is switched off.
const DEFAULT: &str = "info,openraft=off";

pub(crate) fn from_environment() -> EnvFilter {
    let chosen = std::env::var("SHIMAI_LOG").ok().and_then(|text| EnvFilter::try_new(with_crate_names(&text)).ok());
    chosen.unwrap_or_else(|| EnvFilter::new(DEFAULT))
}

fn with_crate_names(directives: &str) -> String {
    directives.replace("shimai::", "shimai_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_paths_of_crates_become_their_log_targets() {
        assert_eq!(
            with_crate_names("warn,shimai::manager::member=debug,shimai::io=trace,shimai::engine=info"),
            "warn,shimai_manager::member=debug,shimai_io=trace,shimai_engine=info"
        );
    }
}
