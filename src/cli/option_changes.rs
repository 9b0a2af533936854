//! The arguments of `disk-options`, `net-options` and similar commands, generated from the configuration's option
//! table.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};
use shimai_config::check_override;
use shimai_config::options::{Kind, OptionSpec, Section, Settable};

use super::arguments::Target;

/// The option overrides given to command `K`.
#[derive(Clone, Debug)]
pub struct OptionChanges<K> {
    /// The resource or volume to change.
    pub target: Target,
    /// The new values, by the option's name in a `.res` file.
    pub set: BTreeMap<String, String>,
    /// True if all other options are reset to their defaults (`--set-defaults`).
    pub defaults: bool,
    of: PhantomData<K>,
}

/// A command that sets options.
pub trait OptionCommand {
    /// The group of options that the command can set.
    const OPTIONS: Settable;
}

/// Defines a marker type that implements `OptionCommand` for each command.
macro_rules! commands {
    ($($name:ident $command:literal)+) => {$(
        #[doc = concat!("`", $command, "`")]
        #[derive(Clone, Copy, Debug)]
        pub struct $name;

        impl OptionCommand for $name {
            const OPTIONS: Settable = Settable::$name;
        }
    )+};
}

commands! { Disk "disk-options" Net "net-options" Resource "resource-options" PeerDevice "peer-device-options" }

impl<K: OptionCommand> Args for OptionChanges<K> {
    fn augment_args(command: Command) -> Command {
        let target = Arg::new("target").required(true).value_parser(|text: &str| text.parse::<Target>());
        let defaults = Arg::new("set-defaults").long("set-defaults").action(ArgAction::SetTrue);
        let command = command
            .arg(target.help("RESOURCE, RESOURCE/VOLUME or all"))
            .arg(defaults.help("Reset all options that are not named to their defaults"));
        K::OPTIONS.specs().fold(command, |command, spec| command.arg(argument(K::OPTIONS, spec)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Returns the option's name on the command line. The net option `timeout` is renamed, because `--timeout` is the time
/// limit of every command.
const fn flag_name(spec: &OptionSpec) -> &'static str {
    match (spec.section, spec.name.as_bytes()) {
        (Section::Net, b"timeout") => NET_TIMEOUT,
        _ => spec.name,
    }
}

/// The command-line name of the net option `timeout`.
pub(super) const NET_TIMEOUT: &str = "net-timeout";

fn argument(of: Settable, spec: &'static OptionSpec) -> Arg {
    let checked = move |text: &str| check_override(of, spec.name, text).map(|()| text.to_owned());
    let effect = if spec.effect { "" } else { " Has no effect in shimai." };
    let argument = Arg::new(flag_name(spec)).long(flag_name(spec)).aliases(spec.aliases).value_parser(checked);
    let argument = argument.help(format!("{}{effect} [{}]", spec.help.trim_end(), spec.allowed()));
    match spec.kind {
        Kind::Boolean => {
            argument.value_name("yes|no").num_args(0..=1).require_equals(true).default_missing_value("yes")
        }
        _ => argument.value_name("VALUE"),
    }
}

impl<K: OptionCommand> FromArgMatches for OptionChanges<K> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let target = matches.get_one("target").cloned();
        let target = target.ok_or_else(|| Error::new(clap::error::ErrorKind::MissingRequiredArgument))?;
        let value =
            |spec: &OptionSpec| Some((spec.name.to_owned(), matches.get_one::<String>(flag_name(spec))?.clone()));
        let set = K::OPTIONS.specs().filter_map(value).collect();
        Ok(Self { target, set, defaults: matches.get_flag("set-defaults"), of: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shimai_control::{Request, Verb};

    use crate::arguments::Arguments;

    fn request(line: &str) -> Result<Request, String> {
        let arguments = Arguments::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
        Ok(arguments.command.request().expect("the command is sent to the daemon"))
    }

    #[test]
    fn arguments_come_from_the_option_table() {
        let found = request("shimai disk-options --c-max-rate=4M --disk-flushes --md-flushes=no data/1").unwrap();
        let expected = [("c-max-rate", "4M"), ("disk-flushes", "yes"), ("md-flushes", "no")];
        assert!(found.options.set.iter().map(|(name, value)| (&**name, &**value)).eq(expected));
        assert_eq!((found.verb, found.resource.as_deref(), found.volume), (Verb::DiskOptions, Some("data"), Some(1)));
        let found = request("shimai net-options data --ping-int 7 --set-defaults").unwrap();
        assert!(found.options.defaults && found.options.set["ping-int"] == "7");
        let found = request("shimai --timeout 5 net-options data --net-timeout 50").unwrap();
        assert_eq!(found.options.set["timeout"], "50");
    }

    #[test]
    fn invalid_value_is_refused_with_the_allowed_range() {
        let error = request("shimai net-options --ping-int=700 data").unwrap_err();
        assert!(error.contains("1 to 120"), "{error}");
        assert!(request("shimai disk-options --size=1G data").is_err());
        assert!(request("shimai peer-device-options --on-io-error=detach data").is_err());
    }
}
