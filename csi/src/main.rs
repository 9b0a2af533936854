//! The program `shimai-csi`.

use std::error::Error;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use shimai_csi::{Driver, DriverOptions, grpc, kubernetes};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Serves shimai's volumes to Kubernetes, Nomad and other clients of the Container Storage Interface
#[derive(Parser)]
#[command(version, subcommand_negates_reqs = true)]
struct Arguments {
    #[command(flatten)]
    driver: DriverOptions,
    #[command(flatten)]
    sockets: grpc::Sockets,
    #[command(flatten)]
    kubernetes: kubernetes::Options,
    #[command(subcommand)]
    _command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Exit with 0 if this node is an online member of a cluster
    Ready(DriverOptions),
    /// Wait until the Helm chart's pre-upgrade pods have pulled the image on all nodes
    WaitForImage,
    /// Print a VolumeSnapshot and its content for the newest backup of each claim in a backup target
    Backups(kubernetes::BackupsOptions),
}

enum Invocation {
    Server(Box<Arguments>),
    Command(Command),
}

impl Invocation {
    /// A subcommand is read alone, because the environment can give some of the server's options without the required ones.
    fn parse() -> Result<Self, clap::Error> {
        let matches = Arguments::command().try_get_matches()?;
        Ok(match matches.subcommand() {
            Some(_) => Self::Command(Command::from_arg_matches(&matches)?),
            None => Self::Server(Box::new(Arguments::from_arg_matches(&matches)?)),
        })
    }
}

fn main() -> ExitCode {
    let invocation = Invocation::parse().unwrap_or_else(|error| error.exit());
    // kube logs each failed request without its subject. The controllers report those errors themselves.
    let targets = Targets::new().with_default(LevelFilter::INFO).with_target("kube", LevelFilter::OFF);
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).finish().with(targets).init();
    match run(invocation) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shimai-csi: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(invocation: Invocation) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(invocation));
    // A thread may be waiting for a hung mount. The caller repeats what is unfinished.
    runtime.shutdown_background();
    result
}

async fn serve(invocation: Invocation) -> Result<(), Box<dyn Error>> {
    let arguments = match invocation {
        Invocation::Command(Command::Ready(options)) => {
            return Ok(kubernetes::check_ready(&Driver::new(options)).await?);
        }
        Invocation::Command(Command::Backups(options)) => return Ok(kubernetes::print_backups(&options).await?),
        Invocation::Command(Command::WaitForImage) => return Ok(kubernetes::wait_for_image().await?),
        Invocation::Server(arguments) => *arguments,
    };
    let driver = Driver::new(arguments.driver);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    tokio::select! {
        result = grpc::serve(&arguments.sockets, driver.clone()) => result?,
        result = kubernetes::run(arguments.kubernetes, driver) => result?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
