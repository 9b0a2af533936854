//! The program `shimai-csi`.

use std::error::Error;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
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
    driver: Option<DriverOptions>,
    #[command(flatten)]
    sockets: Option<grpc::Sockets>,
    #[command(flatten)]
    kubernetes: kubernetes::Options,
    #[command(subcommand)]
    command: Option<Command>,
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

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // kube logs each failed request without its subject. The controllers report those errors themselves.
    let targets = Targets::new().with_default(LevelFilter::INFO).with_target("kube", LevelFilter::OFF);
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).finish().with(targets).init();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shimai-csi: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serve(arguments));
    // A thread may be waiting for a hung mount. The caller repeats what is unfinished.
    runtime.shutdown_background();
    result
}

async fn serve(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let (driver, sockets) = match (arguments.command, arguments.driver.zip(arguments.sockets)) {
        (Some(Command::Ready(options)), _) => return Ok(kubernetes::check_ready(&Driver::new(options)).await?),
        (Some(Command::Backups(options)), _) => return Ok(kubernetes::print_backups(&options).await?),
        (Some(Command::WaitForImage), _) => return Ok(kubernetes::wait_for_image().await?),
        (None, Some((options, sockets))) => (Driver::new(options), sockets),
        (None, None) => unreachable!("clap requires an option of each group"),
    };
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);

    tokio::select! {
        result = grpc::serve(&sockets, driver.clone()) => result?,
        result = kubernetes::run(arguments.kubernetes, driver) => result?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
