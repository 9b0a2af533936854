//! The keys for S3, and the program that `credential_process` names. No message quotes its command line or its output.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// One key, with the field names of the program's output. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Credentials {
    #[serde(rename = "AccessKeyId")]
    pub(super) key: String,
    #[serde(rename = "SecretAccessKey")]
    pub(super) secret: String,
    #[serde(rename = "SessionToken")]
    pub(super) token: Option<String>,
}

/// Where the credentials come from.
pub(super) enum Source {
    Variables(Credentials),
    File(Credentials),
    /// A command line of the shell.
    Process(String),
}

impl Source {
    pub(super) fn load(&self) -> Result<Credentials> {
        let line = match self {
            Self::Variables(credentials) | Self::File(credentials) => return Ok(credentials.clone()),
            Self::Process(line) => line,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ended = runtime.block_on(async { tokio::time::timeout(PROCESS_TIMEOUT, run(line)).await });
        ended.ok().context("credential_process has not ended within a minute; run it by hand to see why")?
    }
}

async fn run(line: &str) -> Result<Credentials> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn().context("credential_process")?;
    let mut output = Vec::new();
    child.stdout.take().expect("it is piped").take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
    let status = child.wait().await?;
    ensure!(status.success(), "credential_process has failed ({status}); run it by hand to see why");
    let parsed = serde_json::from_slice::<Credentials>(&output).ok();
    let parsed = parsed.context("credential_process has not printed JSON with AccessKeyId and SecretAccessKey")?;
    Ok(Credentials { token: parsed.token.filter(|it| !it.is_empty()), ..parsed })
}
