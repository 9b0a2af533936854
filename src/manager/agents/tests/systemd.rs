//! Tests of systemd units, against a fake systemd on a private bus.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{BufRead, BufReader};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use zbus::export::futures_core::Stream;
use zbus::{Connection, Message, MessageStream, OwnedObjectPath, Variant};

use super::{Fixture, call, wait};
use shimai_cluster::agents::AgentResult;
use shimai_io::task::spawn;

/// A message bus that ends with the test.
struct Bus {
    process: Child,
    address: String,
}

impl Bus {
    fn start(fixture: &Fixture) -> Self {
        let path = fixture.dir.path().join("bus.conf");
        let socket = fixture.dir.path().join("bus").display().to_string();
        let text = format!(
            "<busconfig><listen>unix:path={socket}</listen><policy context=\"default\"><allow user=\"*\"/><allow own=\"*\"/>\
             <allow send_destination=\"*\"/><allow eavesdrop=\"true\"/></policy></busconfig>"
        );
        std::fs::write(&path, text).unwrap();
        let mut command = Command::new("dbus-daemon");
        command.arg(format!("--config-file={}", path.display())).args(["--nofork", "--print-address"]);
        let mut process = command.stdout(Stdio::piped()).spawn().expect("the package dbus-daemon is installed");
        let mut address = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut address).unwrap();
        Self { process, address: address.trim().into() }
    }
}

impl Drop for Bus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A fake systemd: the unit states, and for each job the number of polls until it ends.
#[derive(Default)]
struct FakeSystemd {
    units: BTreeMap<String, &'static str>,
    jobs: BTreeMap<u32, u32>,
    reloads: usize,
}

impl FakeSystemd {
    async fn serve(mut self, connection: Connection) {
        let mut messages = MessageStream::from(&connection);
        while let Some(Ok(message)) = poll_fn(|context| Pin::new(&mut messages).poll_next(context)).await {
            if message.message_type() == zbus::message::Type::MethodCall {
                self.handle_call(&connection, &message).await.unwrap();
            }
        }
    }

    async fn handle_call(&mut self, connection: &Connection, message: &Message) -> zbus::Result<()> {
        let header = message.header();
        let body = message.body();
        let path = |text: String| OwnedObjectPath::try_from(text);
        match header.member().map(|member| member.as_str()).unwrap_or_default() {
            "Reload" => {
                self.reloads += 1;
                connection.reply(&header, &()).await
            }
            "LoadUnit" => {
                let unit: &str = body.deserialize()?;
                connection.reply(&header, &path(format!("/unit/{}", unit.replace('.', "_")))?).await
            }
            method @ ("StartUnit" | "StopUnit") => {
                let (unit, _): (&str, &str) = body.deserialize()?;
                let next = match (method, unit) {
                    ("StopUnit", _) => "inactive",
                    (_, "bad.service") => "failed",
                    _ => "active",
                };
                let Some(state) = self.units.get_mut(&unit.replace('.', "_")) else {
                    let error_text = format!("Unit {unit} not found.");
                    return connection.reply_error(&header, "org.freedesktop.systemd1.NoSuchUnit", &error_text).await;
                };
                *state = next;
                let number = u32::try_from(self.jobs.len()).unwrap() + 1;
                self.jobs.insert(number, 2);
                connection.reply(&header, &path(format!("/org/freedesktop/systemd1/job/{number}"))?).await
            }
            "KillUnit" => {
                let (unit, target, signal): (&str, &str, i32) = body.deserialize()?;
                assert_eq!((target, signal), ("all", 9));
                self.units.insert(unit.replace('.', "_"), "failed");
                connection.reply(&header, &()).await
            }
            "GetJob" => {
                let number: u32 = body.deserialize()?;
                match self.jobs.get_mut(&number).filter(|left| **left > 0) {
                    Some(left) => {
                        *left -= 1;
                        connection.reply(&header, &path(format!("/job/{number}"))?).await
                    }
                    None => connection.reply_error(&header, "org.freedesktop.systemd1.NoSuchJob", &"gone").await,
                }
            }
            "Get" => {
                let unit = header.path().map(|path| path.as_str().replace("/unit/", "")).unwrap_or_default();
                let state = self.units.get(&unit).copied().unwrap_or("inactive");
                connection.reply(&header, &Variant::from(state)).await
            }
            other => panic!("unexpected call: {other}"),
        }
    }
}

#[cfg_attr(not(feature = "system-tests"), ignore = "needs the package dbus-daemon")]
#[test]
fn units_are_started_watched_and_stopped() {
    let mut fixture = Fixture::new();
    let bus = Bus::start(&fixture);
    fixture.host.bus = Some(bus.address.clone());
    std::fs::create_dir_all(&fixture.host.systemd).unwrap();
    wait(async {
        let connection = zbus::connection::Builder::address(bus.address.as_str()).build().await.unwrap();
        connection.request_name("org.freedesktop.systemd1").await.unwrap();
        let units = [("web_service".into(), "inactive"), ("bad_service".into(), "inactive")].into();
        spawn(FakeSystemd { units, ..FakeSystemd::default() }.serve(connection));
        let run_operation = async |agent: &str, operation: &str| {
            fixture.host.run(&call(agent, operation, &[], Duration::from_secs(20))).await
        };
        assert_eq!(run_operation("systemd:web", "monitor").await, AgentResult::of(7));
        assert_eq!(run_operation("systemd:web", "start").await, AgentResult::of(0));
        assert_eq!(run_operation("service:web.service", "monitor").await, AgentResult::of(0));
        let order = fixture.host.systemd.join("web.service.d/50-shimai.conf");
        assert!(std::fs::read_to_string(&order).unwrap().contains("Before=shimaid.service"));
        assert_eq!(fixture.host.kill(&call("systemd:web", "stop", &[], Duration::ZERO)).await, Ok(()));
        assert_eq!(run_operation("systemd:web", "monitor").await.code, Some(7));
        assert_eq!(run_operation("systemd:web", "stop").await, AgentResult::of(0));
        assert!(!order.try_exists().unwrap());
        assert_eq!(
            run_operation("systemd:bad", "start").await,
            AgentResult::because(1, "bad.service is failed after its start")
        );
        assert_eq!(run_operation("systemd:bad", "monitor").await.code, Some(7));
        assert_eq!(
            run_operation("systemd:none", "start").await,
            AgentResult::because(5, "there is no unit none.service")
        );
        assert_eq!(run_operation("systemd:none", "stop").await, AgentResult::of(0));
        assert_eq!(run_operation("systemd:web", "promote").await.code, Some(3));
    });
}
