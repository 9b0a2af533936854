//! The arguments that name a snapshot: `VOLUME SNAPSHOT`, or `VOLUME@SNAPSHOT`.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};

use super::arguments::parse_snapshot;

/// The name of a snapshot and of its volume.
#[derive(Clone, Debug)]
pub struct SnapshotName {
    pub(super) volume: String,
    pub(super) name: String,
}

impl FromArgMatches for SnapshotName {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let first = matches.get_one::<String>("volume").cloned().unwrap_or_default();
        let (volume, name) = match matches.get_one::<String>("name") {
            Some(name) => (first, name.clone()),
            None => parse_snapshot(&first).map_err(|why| Error::raw(ErrorKind::MissingRequiredArgument, why))?,
        };
        Ok(Self { volume, name })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for SnapshotName {
    fn augment_args(command: Command) -> Command {
        command
            .arg(Arg::new("volume").value_name("VOLUME").required(true).help("Name of the volume, or VOLUME@SNAPSHOT"))
            .arg(Arg::new("name").value_name("SNAPSHOT").help("Name of the snapshot"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
