//! Decodes the calls of other members, and passes each to its handler.
//!
//! Most bodies are a topic, a space and JSON (`member_calls`). The others have irregular forms, which release 0.5.0 sends.

use std::sync::{Arc, Weak};

use serde::de::DeserializeOwned;
use shimai_cluster::catalog::CATALOG_LEVEL;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::consensus::MemberCall;
use shimai_manager::{
    CATALOG_LEVEL_REQUEST, DEFINITION_REQUEST, DRBD_SETUP_REQUEST, LEFT_BEHIND_REQUEST, VERSION_REQUEST,
};
use shimai_model::Error;
use tokio::sync::mpsc;

use super::node::Node;
use super::volume_definitions;
use crate::host::member_calls::{Call, TYPED_PREFIX, reply};
use crate::monitoring::alerts::delivery::Delivery;
use crate::monitoring::health::{self, HealthCall};
use crate::monitoring::summary::{self, ActivityCall};
use crate::monitoring::volume_probes::{self, ProbesCall};
use crate::resources::multi_copy::{self, CopyStatusCall};
use crate::resources::nbd_ports;
use crate::resources::rollout::{ActiveRollouts, PhaseRequest};
use crate::storage::adopt::{self, AdoptCall};
use crate::storage::export_port::{self, ExportStateCall};
use crate::storage::forward::{self, ForwardedJobs};
use crate::storage::pools::unlisted::{self, UnlistedDisksCall};
use crate::storage::pools::{self, SetupRequest, UsageCall};
use crate::storage::probe::{self, Needs, ProbeCall};
use crate::storage::restores::imports;
use crate::storage::schedules::trial::{self, TrialCall};
use crate::storage::space::{self, SpaceCall};
use crate::storage::users::{self, UsersCall, departures};
use crate::storage::volumes::copy_reads::CopyRead;
use crate::storage::{backup_jobs, backup_targets, snapshots};

/// What another member asks for.
enum Request {
    /// A question whose handler needs only the node.
    Plain(Box<dyn FnOnce(Arc<Node>, MemberCall) + Send>),
    /// The definition of the named resource.
    Definition(String),
    NbdPorts,
    Rollout(PhaseRequest),
    OnPrimary(forward::Question),
}

impl Request {
    /// Returns `None` for a request that this version does not know.
    fn decode(body: &[u8]) -> Option<Self> {
        let body = body.strip_prefix(TYPED_PREFIX).unwrap_or(body);
        let text = str::from_utf8(body).ok()?;
        let (topic, json) = text.split_once(' ').unwrap_or((text, "null"));
        match topic {
            Delivery::TOPIC => in_task(json, |node, delivery: Delivery| async move { delivery.serve(&node).await }),
            SpaceCall::TOPIC => in_task(json, |node, SpaceCall| async move { Ok(space::local_reply(&node).await) }),
            UsageCall::TOPIC => on_thread(json, |node, UsageCall(pool)| Ok(pools::measure(node, &pool)?)),
            UnlistedDisksCall::TOPIC => {
                on_thread(json, |node, UnlistedDisksCall(pool)| Ok(unlisted::find(node, &pool)?))
            }
            SetupRequest::TOPIC => on_thread(json, |node, setup: SetupRequest| Ok(setup.carry_out(node)?)),
            TrialCall::TOPIC => in_task(json, |node, TrialCall(job)| async move { trial::run_here(&node, job).await }),
            backup_targets::Question::TOPIC => in_task(json, |node, question: backup_targets::Question| async move {
                backup_targets::serve(&node, question).await
            }),
            CopyStatusCall::TOPIC => in_task(json, |node, CopyStatusCall(name)| async move {
                multi_copy::local_copy_status(&node, &name).await.map_err(|error| Error::new(error.to_string()))
            }),
            HealthCall::TOPIC => in_task(json, |node, HealthCall(includes_pools)| async move {
                Ok(health::local_reply(&node, includes_pools).await)
            }),
            ActivityCall::TOPIC => {
                in_task(json, |node, ActivityCall(name)| async move { Ok(summary::local_activity(&node, &name).await) })
            }
            ExportStateCall::TOPIC => in_task(json, |node, ExportStateCall(name, version)| async move {
                Ok(export_port::local_state(&node, &name, version).await)
            }),
            ProbeCall::TOPIC => {
                in_task(json, |node, ProbeCall(name)| async move { Ok(probe::local_status(&node, &name).await) })
            }
            ProbesCall::TOPIC => {
                in_task(
                    json,
                    |node, ProbesCall(names)| async move { Ok(volume_probes::local_reply(&node, names).await) },
                )
            }
            UsersCall::TOPIC => in_task(json, |node, UsersCall(name)| async move { users::local(&node, &name).await }),
            Needs::TOPIC => in_task(json, |node, needs: Needs| async move {
                probe::local_host(Arc::clone(&node), needs).await.map_err(|error| Error::new(error.to_string()))
            }),
            CopyRead::TOPIC => in_task(json, |node, read: CopyRead| async move { read.serve(Arc::clone(&node)).await }),
            imports::primary::Question::TOPIC => {
                in_task(json, |node, question: imports::primary::Question| async move {
                    imports::primary::serve_call(&node, question).await
                })
            }
            AdoptCall::TOPIC => {
                in_task(json, |node, AdoptCall(name)| async move { Ok(adopt::local_copy(&node, &name).await?) })
            }
            forward::Question::TOPIC => serde_json::from_str(json).ok().map(Self::OnPrimary),
            // The reply depends on the variant of the question.
            snapshots::TOPIC => {
                plain(json, |node, question, call| snapshots::serve_call(Arc::clone(&node), question, call))
            }
            backup_jobs::TOPIC => plain(json, |node, question, call| {
                spawn(async move { backup_jobs::serve_call(&node, question, call).await });
            }),
            // The manager sends these without `member_calls`.
            CATALOG_LEVEL_REQUEST => plain(json, |_, (), call| reply(call, Ok(CATALOG_LEVEL))),
            VERSION_REQUEST => plain(json, |_, (), call| reply(call, Ok(env!("CARGO_PKG_VERSION")))),
            DRBD_SETUP_REQUEST => plain(json, |node, (), call| {
                spawn(async move { reply(call, Ok(volume_definitions::drbd_setup(node).await)) });
            }),
            LEFT_BEHIND_REQUEST => plain(json, |node, names, call| {
                spawn(async move { reply(call, Ok(departures::sentences(&node, names).await)) });
            }),
            _ if text.starts_with(DEFINITION_REQUEST) => {
                Some(Self::Definition(text[DEFINITION_REQUEST.len()..].into()))
            }
            _ if body.starts_with(nbd_ports::TABLE_REQUEST) => Some(Self::NbdPorts),
            _ => serde_json::from_str(text).ok().map(Self::Rollout),
        }
    }
}

/// Decodes a question for a handler that replies by itself, and does not wait.
fn plain<Q: DeserializeOwned + Send + 'static>(json: &str, handler: fn(Arc<Node>, Q, MemberCall)) -> Option<Request> {
    let question = serde_json::from_str(json).ok()?;
    Some(Request::Plain(Box::new(move |node, call| handler(node, question, call))))
}

/// Decodes a call whose handler runs in its own task.
fn in_task<C: Call, F>(json: &str, handler: fn(Arc<Node>, C) -> F) -> Option<Request>
where
    F: Future<Output = Result<C::Reply, Error>> + Send + 'static,
{
    let question = serde_json::from_str(json).ok()?;
    Some(Request::Plain(Box::new(move |node, call| {
        spawn(async move { reply(call, handler(node, question).await) });
    })))
}

/// Decodes a call whose handler blocks.
fn on_thread<C: Call>(json: &str, handler: fn(&Node, C) -> Result<C::Reply, Error>) -> Option<Request> {
    let question = serde_json::from_str(json).ok()?;
    Some(Request::Plain(Box::new(move |node, call| {
        spawn_blocking(move || reply(call, handler(&node, question)));
    })))
}

/// Serves the calls until the manager stops.
pub(super) async fn serve(node: Weak<Node>, mut calls: mpsc::UnboundedReceiver<MemberCall>) {
    let mut rollouts = ActiveRollouts::default();
    let mut jobs = ForwardedJobs::default();
    while let Some((call, node)) = calls.recv().await.zip(node.upgrade()) {
        match Request::decode(&call.body) {
            Some(Request::Plain(handler)) => handler(node, call),
            Some(Request::Definition(name)) => {
                spawn_blocking(move || call.answer(volume_definitions::reply(&node, &name)));
            }
            Some(Request::NbdPorts) => {
                spawn(async move { nbd_ports::send_table(&node, call).await });
            }
            Some(Request::Rollout(phase)) => rollouts.serve_call(Arc::clone(&node), phase, call),
            Some(Request::OnPrimary(question)) => jobs.serve_call(Arc::clone(&node), question, call),
            None => call.refuse(crate::host::member_calls::UNSUPPORTED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_released_form_of_a_body_is_decoded() {
        let decode = |body: &str| Request::decode(body.as_bytes());
        assert!(matches!(decode("catalog-level"), Some(Request::Plain(_))));
        assert!(matches!(decode("definition my data"), Some(Request::Definition(name)) if name == "my data"));
        assert!(matches!(decode(r#"volume-users "data""#), Some(Request::Plain(_))));
        for body in ["nbd-ports", r#"nbd-ports{"my data":{"offset":0,"served":true}}"#] {
            assert!(matches!(decode(body), Some(Request::NbdPorts)));
        }
        let phase = r#"{"id":1,"resource":"my data","patience":{"secs":1,"nanos":0},"phase":"Prepare"}"#;
        assert!(matches!(decode(phase), Some(Request::Rollout(_))));
    }

    #[test]
    fn calls_are_encoded_as_the_previous_release_expects() {
        fn body<C: Call>(call: C) -> String {
            format!("{} {}", C::TOPIC, serde_json::to_string(&call).unwrap())
        }
        for (found, expected) in [
            (body(SpaceCall), "pool-space null"),
            (body(HealthCall(true)), "member-warnings true"),
            (body(UsersCall("data".into())), r#"volume-users "data""#),
            (body(ProbesCall(vec!["data".into()])), r#"volume-statuses ["data"]"#),
            (body(ExportStateCall("data".into(), 7)), r#"export-state ["data",7]"#),
        ] {
            assert_eq!(found, expected);
            assert!(Request::decode(found.as_bytes()).is_some(), "{found}");
        }
    }

    #[test]
    fn unknown_or_malformed_body_is_not_decoded() {
        for body in [&b"pool \"a\""[..], b"pool-usage", b"pool-usage x", b"7", b"pool-usage \xff", b""] {
            assert!(Request::decode(body).is_none(), "{body:?}");
        }
    }
}
