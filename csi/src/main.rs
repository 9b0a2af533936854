//! The program `shimai-csi`.

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;
use shimai_csi::{Driver, DriverOptions, grpc};
use tokio::signal::unix::{SignalKind, signal};

/// Serves shimai's volumes to Kubernetes, Nomad and other clients of the Container Storage Interface
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(flatten)]
    driver: DriverOptions,
    #[command(flatten)]
    sockets: grpc::Sockets,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).init();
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
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let driver = Driver::new(arguments.driver);
    tokio::select! {
        result = grpc::serve(&arguments.sockets, driver) => result?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}
