//! The usage errors of Pacemaker's tools.

/// Why a tool's command line is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum UsageError {
    #[error("unknown option --{name}")]
    UnknownOption { name: String },
    #[error("unknown option -{letter}")]
    UnknownLetter { letter: char },
    #[error("--{name} takes no value")]
    SurplusValue { name: String },
    #[error("unexpected argument {argument:?}")]
    SurplusArgument { argument: String },
    #[error("{0} needs a value")]
    MissingValue(String),
    #[error("--name-for-id needs a number")]
    NodeIdIsNoNumber,
    #[error("one of --name, --cluster-id, --list, --partition, --quorum is needed")]
    NoNodeQuery,
    #[error("only --version is supported: the manager is a part of shimaid")]
    OnlyVersion,
    #[error("--pattern is not supported; name one attribute with --name")]
    Pattern,
    #[error("--promotion needs a resource name unless an agent calls it")]
    PromotionWithoutResource,
    #[error("--name is missing")]
    NoName,
    #[error("no resource was named; use --resource")]
    NoPromotedResource,
    #[error("command requires --name argument")]
    NoUpdaterName,
    #[error("--daemonize and --output-to need --output-as=html and a file")]
    NoHtmlFile,
    #[error("only --live-check is supported; see shimai simulate")]
    OnlyLiveCheck,
    #[error("only --query is supported; see shimai resource and shimai config")]
    OnlyQuery,
    #[error("--resource is missing")]
    NoResource,
    #[error("--set-parameter needs --parameter-value")]
    NoParameterValue,
    #[error("no command was given; see shimai resource --help")]
    NoCommand,
    #[error("--lifetime is reboot or forever, not {other:?}")]
    Lifetime { other: String },
    #[error("--type is nodes, status or crm_config, not {other:?}")]
    AttributeType { other: String },
    #[error("--output-as is text or xml, or html with --output-to, not {other:?}")]
    OutputFormat { other: String },
    #[error("--interval needs a duration, not {text:?}")]
    Interval { text: String },
    #[error("--scope is configuration, status or one of {}, not {scope:?}", sections.join(", "))]
    Scope { scope: String, sections: &'static [&'static str] },
}
