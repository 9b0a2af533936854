//! The option `--io-backend` of `shimai`, for the commands that perform I/O without a running daemon.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use shimai_io::backend::{self, Preference};

#[derive(Args, Clone, Debug)]
pub(super) struct IoOptions {
    /// How metadata commands and the demo perform I/O; auto, the default, uses io_uring where the kernel allows it
    #[arg(long, global = true, value_name = "BACKEND", env = backend::ENV_VAR)]
    #[arg(value_parser = PossibleValuesParser::new(Preference::NAMES).try_map(|name| name.parse::<Preference>()))]
    io_backend: Option<Preference>,
}

impl IoOptions {
    /// Makes the option this process's preference, if it was given.
    pub(super) fn apply(&self) {
        self.io_backend.into_iter().for_each(backend::prefer);
    }
}
