//! A test node: this program, re-executed in a host's namespace. It holds addresses, renews their leases like the
//! manager, sends its name to clients that connect, and reads one command per line.
//!
//! ```text
//! start SERVICE lease|permanent ip=... nic=...     0 done; 1 WHY
//! monitor SERVICE ip=...                           0; 7 WHY; 1 WHY
//! stop SERVICE ip=...
//! announce
//! visit ADDRESS                                    the name of the node at ADDRESS
//! cling ADDRESS                                    connects, and stays connected
//! part                                             how that connection ended
//! ```

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shimai::cluster::address::Lease;
use shimai::cluster::address::monitor::OcfResult;
use shimai::cluster::address::parameters::VipParameters;
use shimai::io::task::spawn;
use shimai::io::{clock, tcp};
use shimai::manager::address::Addresses;
use tokio::task::JoinHandle;

use super::network::Network;
use super::tools::tool;

/// The environment variable that makes this program run as a node. Its value is the node's name.
pub(crate) const NODE_VAR: &str = "SHIMAI_ADDRESS_NODE";

/// The port on which a node sends its name. `SILENT_PORT` sends nothing and keeps connections open.
const PORT: u16 = 7878;
const SILENT_PORT: u16 = 7879;

/// The duration of an address lease. `RENEWAL_INTERVAL` is the renewal interval.
const LEASE: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

/// The connect and read timeout of test clients.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The test's handle to a node process. Dropping it kills the process.
pub(crate) struct Node {
    child: Child,
    commands: ChildStdin,
    replies: BufReader<ChildStdout>,
}

impl Node {
    pub(crate) fn start(network: &Network, host: &str) -> Self {
        let mut command = tool("nsenter");
        command.arg(format!("--net=/run/netns/{}", network.namespace(host)));
        command.arg(std::env::current_exe().expect("the path of this program is known")).env(NODE_VAR, host);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a node can be started");
        let commands = child.stdin.take().expect("the pipe was requested");
        let replies = BufReader::new(child.stdout.take().expect("the pipe was requested"));
        Self { child, commands, replies }
    }

    /// Sends a command to the node and returns its reply.
    pub(crate) fn request(&mut self, command: &str) -> String {
        writeln!(self.commands, "{command}").expect("the node is running");
        let mut reply = String::new();
        self.replies.read_line(&mut reply).expect("the node answers");
        reply.trim_end().to_owned()
    }

    /// Sends a command to the node and asserts that it succeeds.
    pub(crate) fn request_ok(&mut self, command: &str) {
        assert_eq!(self.request(command), "0", "{command}");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).expect("it is our child");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs as node `name` until standard input closes.
pub(crate) fn run_node(name: &str) {
    for address in ["0.0.0.0", "::"] {
        let address = SocketAddr::new(address.parse().expect("it is an address"), PORT);
        let socket =
            tcp::listener(address, &tcp::StreamOptions::default()).expect("the port is free in a new namespace");
        let listener = TcpListener::from(socket);
        let name = name.to_owned();
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|mut client| drop(client.write_all(name.as_bytes())))
        });
        let silent = SocketAddr::new(address.ip(), SILENT_PORT);
        let socket = tcp::listener(silent, &tcp::StreamOptions::default()).expect("this port is free, too");
        let listener = TcpListener::from(socket);
        thread::spawn(move || listener.incoming().flatten().collect::<Vec<_>>());
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let addresses = runtime.block_on(async { Addresses::begin() }).expect("the test runs as root");
    let mut renewals = BTreeMap::new();
    let mut kept = None;
    for line in std::io::stdin().lines() {
        let line = line.expect("commands are UTF-8");
        let reply = match line.split_once(' ') {
            Some(("cling", address)) => {
                kept = TcpStream::connect((address, SILENT_PORT)).ok();
                i32::from(kept.is_none()).to_string()
            }
            None if line == "part" => {
                kept.take().map_or_else(|| "there is none".into(), |stream| wait_for_close(&stream))
            }
            _ => runtime.block_on(handle_command(&line, &addresses, &mut renewals)),
        };
        println!("{reply}");
    }
}

fn wait_for_close(mut stream: &TcpStream) -> String {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT)).expect("the timeout is not zero");
    let ended = stream.read_exact(&mut [0]);
    ended.map_or_else(|error| error.kind().to_string(), |()| "with a word".to_owned())
}

async fn handle_command(line: &str, addresses: &Addresses, renewals: &mut BTreeMap<String, JoinHandle<()>>) -> String {
    let arguments: Vec<&str> = line.split(' ').collect();
    let pairs = arguments.iter().filter_map(|argument| argument.split_once('='));
    let values = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let parameters = VipParameters::parse(&values);
    let report = match (arguments.as_slice(), parameters) {
        (["announce"], _) => {
            addresses.announce().await;
            OcfResult::good()
        }
        (["visit", address], _) => return fetch_name(address.parse().expect("it is an address")),
        (_, Err(error)) => OcfResult::from(&error),
        (["start", service, "permanent", ..], Ok(parameters)) => {
            addresses.start(service, &parameters, Lease::Permanent).await
        }
        (["start", service, "lease", ..], Ok(parameters)) => {
            renewals.insert((*service).to_owned(), spawn(renew(addresses.clone(), (*service).to_owned())));
            addresses.start(service, &parameters, Lease::Until(clock::now() + LEASE)).await
        }
        (["monitor", service, ..], Ok(parameters)) => addresses.monitor(service, &parameters).await,
        (["stop", service, ..], Ok(parameters)) => {
            renewals.remove(*service).inspect(JoinHandle::abort);
            addresses.stop(service, &parameters).await
        }
        _ => panic!("{line}"),
    };
    format!("{} {}", report.code, report.words).trim_end().to_owned()
}

async fn renew(addresses: Addresses, service: String) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        addresses.extend(&service, clock::now() + LEASE);
    }
}

fn fetch_name(address: IpAddr) -> String {
    let mut name = String::new();
    let connection =
        TcpStream::connect_timeout(&SocketAddr::new(address, PORT), CLIENT_TIMEOUT).and_then(|mut stream| {
            stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
            stream.read_to_string(&mut name)
        });
    connection.map_or_else(|error| format!("nobody: {error}"), |_| name)
}
