//! Runs the commands that the daemon executes: sends the request, shows progress, prints the reply and returns the exit
//! code that DRBD's tools would.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::status::{RenderOptions, ResourceStatus, json, proc_drbd, shell, text};
use shimai_control::{Request, Response, Verb};
use shimai_io::terminal::columns;
use shimai_model::error_kind::ErrorKind;
use shimai_model::text::printable;

use super::arguments::{Arguments, Command, Events, Status};
use super::client::{ClientError, daemon_info, send_request};
use super::configuration::path_for_daemon;
use super::differences;
use super::language::translated;
use super::poll::poll_responses;
use super::progress::{Progress, ProgressLine};

/// The daemon's error code for a resource that is not up.
const NOT_UP: i32 = ConfigurationRefusal::ResourceUnknown.number();
/// The output width in columns if no terminal reports one.
const WIDTH_DEFAULT: usize = 80;

/// Sends the command's request, prints the reply and returns the exit code. Returns `None` without printing if the
/// resource is not up and the command also works offline (`outdate`).
pub fn run_admin_command(arguments: &Arguments, mut request: Request) -> anyhow::Result<Option<u8>> {
    let is_offline_too = request.verb == Verb::Outdate && request.resource.is_some();
    if reads_configuration(request.verb) {
        let path = arguments.common.config.as_deref();
        request.options.config = path.map(path_for_daemon).transpose()?;
    }
    let is_read_only = request.verb.only_looks();
    let is_prose = is_prose(&request);
    let waits = request.verb.waits() && !request.options.now || differences::is_long_running(&request);
    let has_own_timeout = request.options.words.iter().any(|word| shimai_cluster::commands::is_wait_option(word));
    let deadline = arguments.common.deadline(waits || has_own_timeout);
    let trial = std::time::Duration::from_secs(request.options.trial_seconds.unwrap_or(0).into());
    let deadline = deadline.map(|limit| limit.saturating_add(trial));
    let everything = if request.verb == Verb::Cluster { "shimai" } else { "all" };
    let subject = request.resource.clone().unwrap_or_else(|| everything.into());
    let socket = arguments.common.socket();
    let mut reply = send_request(&socket, request.clone(), deadline)?;
    if super::json::is_requested(arguments) {
        return super::json::print_reply(reply, &subject).map(Some);
    }
    let mut is_down = false;
    let replies: Box<dyn Iterator<Item = Result<Response, ClientError>>> = match &arguments.command {
        Command::Events(Events { poll: true, .. }) => Box::new(poll_responses(socket, request, reply)),
        Command::Status(Status { is_drbd_tool: true, .. }) => {
            Box::new(std::iter::from_fn(|| reply.next_response().transpose()).map(|it| it.map(as_drbd_status)))
        }
        _ => Box::new(std::iter::from_fn(|| reply.next_response().transpose())),
    };
    let responses = replies.take_while(|response| {
        is_down = is_offline_too && response.as_ref().is_ok_and(|it| is_not_up(it, arguments.common.config.is_some()));
        !is_down
    });
    let mut printer = ReplyPrinter {
        subject,
        is_read_only,
        is_prose,
        format: StatusFormat::of(&arguments.command, width(io::stdout()), io::stdout().is_terminal()),
        socket: arguments.common.socket(),
        out: io::stdout().lock(),
        err: io::stderr().lock(),
        progress: ProgressLine::on_stderr(width(io::stderr())),
    };
    let outcome = printer.print(responses);
    if is_down { Ok(None) } else { outcome.map(Some) }
}

/// Whether the daemon replies that it does not run the resource. It cannot know one that only the command's own file defines.
fn is_not_up(response: &Response, has_own_file: bool) -> bool {
    matches!(response, Response::Failed { code: Some(NOT_UP), .. })
        || has_own_file && response.error().is_some_and(|error| error.kind == ErrorKind::NotFound)
}

/// Gives an unknown resource the message and the exit code of DRBD's `status`, on which scripts rely.
fn as_drbd_status(response: Response) -> Response {
    match response.error() {
        Some(error) if error.kind == ErrorKind::NotFound => Response::no_such_resource(),
        _ => response,
    }
}

/// True if the daemon reads the configuration file to execute `verb`.
fn reads_configuration(verb: Verb) -> bool {
    let sets_options =
        matches!(verb, Verb::DiskOptions | Verb::NetOptions | Verb::ResourceOptions | Verb::PeerDeviceOptions);
    sets_options || matches!(verb, Verb::Up | Verb::Adjust | Verb::AdjustPlan)
}

/// True if the reply is prose for people, which is translated, rather than data for programs.
fn is_prose(request: &Request) -> bool {
    let words: Vec<&str> = request.options.words.iter().map(String::as_str).collect();
    let lists_values = matches!(words.as_slice(), ["node", "attribute", ..] | ["property", ..])
        && !words.concat().contains('=')
        && !words.contains(&shimai_cluster::commands::DRY_RUN);
    let is_data = matches!(request.verb, Verb::Events | Verb::ShowGi | Verb::GetGi)
        || matches!(words.as_slice(), ["resource", verb, ..] if verb.starts_with("debug-"))
        || matches!(words.as_slice(), ["config"] | ["config", "show" | "save" | "diff", ..]);
    !(is_data || lists_values || request.options.json || words.contains(&"--json"))
}

/// Whether output gets colours. `choice` is the value of `--color`.
pub(super) fn has_color(choice: &str, is_terminal: bool) -> bool {
    choice == "always" || choice == "auto" && is_terminal && std::env::var_os("NO_COLOR").is_none_or(|it| it.is_empty())
}

/// The output format of a status.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StatusFormat {
    Text(RenderOptions),
    Json,
    Shell,
    ProcDrbd,
}

impl StatusFormat {
    pub(super) fn of(command: &Command, width: usize, is_terminal: bool) -> Self {
        match command {
            Command::Proc => Self::ProcDrbd,
            Command::Status(Status { json: true, .. }) => Self::Json,
            Command::Status(Status { shell: true, .. }) => Self::Shell,
            Command::Status(status) => Self::Text(RenderOptions {
                verbose: status.verbose,
                statistics: status.statistics,
                width,
                color: has_color(&status.color, is_terminal),
            }),
            _ => Self::Text(RenderOptions { width, ..RenderOptions::default() }),
        }
    }

    /// For JSON it asks the daemon at `socket` for the facts that a status does not carry.
    pub(super) fn render(self, resources: &[ResourceStatus], socket: &Path) -> String {
        let plain = match self {
            Self::Text(options) => text(resources, RenderOptions { color: false, ..options }),
            Self::Json => json(resources, &daemon_info(socket)),
            Self::Shell => shell(resources),
            Self::ProcDrbd => proc_drbd(resources),
        };
        let escaped = printable(&plain);
        match self {
            // Colours are escape sequences too, so a status that needs escaping is printed without them.
            Self::Text(options) if options.color && escaped == plain => text(resources, options),
            _ => escaped,
        }
    }
}

/// Prints the daemon's reply to standard output, standard error and the progress line.
struct ReplyPrinter<O, E, P> {
    /// The command's target, used as the prefix of error messages.
    subject: String,
    /// True if the command only prints information, so it stops when standard output is closed.
    is_read_only: bool,
    is_prose: bool,
    format: StatusFormat,
    socket: PathBuf,
    out: O,
    err: E,
    progress: ProgressLine<P>,
}

impl<O: Write, E: Write, P: Write> ReplyPrinter<O, E, P> {
    /// Prints responses up to the final one, and returns the exit code.
    fn print(&mut self, responses: impl Iterator<Item = Result<Response, ClientError>>) -> anyhow::Result<u8> {
        for response in responses {
            if !matches!(response, Ok(Response::Progress { .. })) {
                let _ = self.progress.clear();
            }
            if let Some(exit) = self.print_one(response?)? {
                return Ok(exit);
            }
        }
        anyhow::bail!("shimaid's reply is incomplete")
    }

    /// Prints one response, and returns the exit code if it is the final one. Unless `is_read_only` is set, write errors
    /// are ignored, so that the exit code reports the outcome even on a closed pipe.
    fn print_one(&mut self, response: Response) -> io::Result<Option<u8>> {
        let (text, exit) = match response {
            Response::Progress { sentence: message, percent, rate_bytes_per_s, seconds_left } => {
                let message = translated(&message);
                let _ = self.progress.show(&Progress { sentence: &message, percent, rate_bytes_per_s, seconds_left });
                return Ok(None);
            }
            Response::Status(resources) => (self.format.render(&resources, &self.socket), None),
            Response::Text(lines) if self.is_prose => (translated(&lines) + "\n", None),
            Response::Text(lines) => (printable(&lines) + "\n", None),
            Response::Done { sentence: message } => {
                (message.map_or_else(String::new, |it| translated(&it) + "\n"), Some(0))
            }
            failure @ (Response::Refused { .. } | Response::Failed { .. }) => {
                return Ok(Some(print_failure(&mut self.err, &self.subject, failure)));
            }
        };
        let written = self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush());
        if self.is_read_only {
            written?;
        }
        Ok(exit)
    }
}

/// Prints a failure and the suggested next command, and returns the exit code. The code is never 0, even if the daemon
/// sent 0.
pub(super) fn print_failure(err: &mut impl Write, subject: &str, failure: Response) -> u8 {
    if let Some(error_message) = failure.complaint() {
        let _ = writeln!(err, "{}: {}", printable(subject), translated(&error_message));
    }
    let (Response::Refused { exit, next, .. } | Response::Failed { exit, next, .. }) = failure else { return 1 };
    if let Some(next) = next {
        let _ = writeln!(err, "{}", translated(&format!("next: shimai {next}")));
    }
    u8::try_from(exit).ok().filter(|&exit| exit != 0).unwrap_or(1)
}

/// Prepares a file's contents for standard output: unchanged for a pipe or a file, and escaped for a terminal.
pub(super) fn escaped_on_terminal(text: &str) -> String {
    if io::stdout().is_terminal() { printable(text) } else { text.to_owned() }
}

/// Returns the terminal's width in columns, falling back to `$COLUMNS` and then to the default.
pub(super) fn width(terminal: impl AsFd) -> usize {
    let exported = || std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    columns(terminal).or_else(exported).filter(|&columns| columns >= 20).unwrap_or(WIDTH_DEFAULT)
}

#[cfg(test)]
mod tests {
    use shimai_control::StateRefusal;

    use super::*;

    /// Prints `responses`, and returns the exit code, standard output and standard error.
    fn print_to_strings(responses: Vec<Response>) -> (Option<u8>, String, String) {
        let mut printer = ReplyPrinter {
            subject: "data".into(),
            is_read_only: true,
            is_prose: true,
            format: StatusFormat::Text(RenderOptions::default()),
            socket: PathBuf::new(),
            out: Vec::new(),
            err: Vec::new(),
            progress: ProgressLine::new(Vec::new(), false, 80),
        };
        let exit = printer.print(responses.into_iter().map(Ok)).ok();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the output is UTF-8");
        (exit, text(printer.out), text(printer.err))
    }

    #[test]
    fn relative_config_path_is_resolved_against_the_working_directory() {
        let here = std::env::current_dir().expect("the current directory exists");
        assert_eq!(
            path_for_daemon(Path::new("pair.res")).ok(),
            Some(here.join("pair.res").to_string_lossy().into_owned())
        );
        assert_eq!(path_for_daemon(Path::new("/etc/drbd.conf")).ok().as_deref(), Some("/etc/drbd.conf"));
    }

    #[test]
    fn text_reply_goes_to_stdout_and_done_exits_with_zero() {
        let reply = print_to_strings(vec![Response::Text("Primary/Secondary".into()), Response::done()]);
        assert_eq!(reply, (Some(0), "Primary/Secondary\n".into(), String::new()));
    }

    #[test]
    fn refusal_prints_drbd_message_and_next_command() {
        let refusal = Response::refused(StateRefusal::NoUpToDateDisk, Some("connect data".into()));
        let (exit, out, err) = print_to_strings(vec![refusal]);
        assert_eq!((exit, out.as_str()), (Some(17), ""));
        assert_eq!(err, "data: State change failed: (-2) Need access to UpToDate data\nnext: shimai connect data\n");
    }

    #[test]
    fn a_failure_never_exits_with_zero() {
        let failed = |exit| vec![Response::Failed { code: None, exit, sentence: "no".into(), next: None }];
        assert_eq!(print_to_strings(failed(0)).0, Some(1));
        assert_eq!(print_to_strings(failed(256)).0, Some(1));
        assert_eq!(print_to_strings(failed(20)).0, Some(20));
    }

    /// A pipe whose reader has gone.
    struct ClosedPipe;

    impl Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }

    #[test]
    fn exit_code_reports_the_outcome_when_output_is_closed() {
        let waiting = || Response::Progress {
            sentence: "waiting for bravo".into(),
            percent: None,
            rate_bytes_per_s: None,
            seconds_left: None,
        };
        let exit = |verb: Verb, last: Response| {
            let mut printer = ReplyPrinter {
                subject: "data".into(),
                is_read_only: verb.only_looks(),
                is_prose: true,
                format: StatusFormat::Text(RenderOptions::default()),
                socket: PathBuf::new(),
                out: ClosedPipe,
                err: ClosedPipe,
                progress: ProgressLine::new(ClosedPipe, true, 80),
            };
            printer.print([waiting(), Response::Text("Primary".into()), last].into_iter().map(Ok)).ok()
        };
        let refused = || Response::refused(StateRefusal::NoUpToDateDisk, Some("connect data".into()));
        assert_eq!(exit(Verb::Primary, refused()), Some(17));
        assert_eq!(exit(Verb::WaitConnect, Response::done()), Some(0));
        assert_eq!(exit(Verb::Status, Response::done()), None, "an event watcher never exits");
    }

    #[test]
    fn reply_without_final_response_is_an_error() {
        assert_eq!(print_to_strings(vec![Response::Text("Primary".into())]).0, None);
    }
}
