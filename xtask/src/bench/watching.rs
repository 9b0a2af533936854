//! What it costs to be watched: writes while a balancer asks, and a scrape of many volumes.

#![allow(clippy::disallowed_methods, reason = "those who watch have a pace")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::lines::seconds;
use super::load::{LATENCY, Load, RATE, Turn};
use super::servers::{Server, Setup, Store};
use super::{COLUMNS, Goal, heading, rounds, row};

const BETWEEN_CHECKS: Duration = Duration::from_millis(1);
/// Longer than a daemon keeps an answer.
const BETWEEN_SCRAPES: Duration = Duration::from_millis(300);

pub(crate) fn watching() -> Result<()> {
    heading(COLUMNS);
    let (server, address) = watched(Setup::alone(Store::Memory))?;
    let load = Load { depth: 1, ..Load::WRITE };
    let [asked, alone] =
        rounds(|side| if side == 0 { while_asked(load, &server, &address) } else { load.on(&server) })?;
    for (measure, goal) in [(LATENCY, Goal::AtMost(1.02)), (RATE, Goal::Stated)] {
        println!("{}", row(&format!("{load}, 1000 checks/s"), measure, &asked, ("no checks", &alone), goal));
    }

    let [many, one] =
        [100, 1].map(|resources| watched(Setup { resources, bytes: 64 << 20, ..Setup::alone(Store::Memory) }));
    let servers = [many?, one?];
    let [many, one] = rounds(|side| {
        std::thread::sleep(BETWEEN_SCRAPES);
        seconds(|| get(&servers[side].1, "/metrics"))
    })?;
    println!("{}", row("scrape, 100 volumes", ("ms", |it| it * 1e3), &many, ("1 volume", &one), Goal::Stated));
    Ok(())
}

fn watched(setup: Setup<'_>) -> Result<(Server, String)> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    Ok((Server::ours(Setup { arguments: &["--http-listen", &address], ..setup })?, address))
}

fn while_asked(load: Load, server: &Server, address: &str) -> Result<Turn> {
    std::thread::scope(|scope| {
        let (turn, mut due) = (scope.spawn(|| load.on(server)), Instant::now());
        while !turn.is_finished() {
            get(address, "/health")?;
            due += BETWEEN_CHECKS;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        turn.join().expect("it does not panic")
    })
}

/// On a connection of its own, as HAProxy asks.
fn get(address: &str, path: &str) -> Result<()> {
    let (mut stream, mut answer) = (TcpStream::connect(address)?, String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.0 200"), "{path}: {answer}");
    Ok(())
}
