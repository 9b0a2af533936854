//! The sockets, the Identity service and the kubelet's registration.

use shimai_csi::names::{DRIVER, NODE_TOPOLOGY_KEY};
use shimai_csi::proto::csi::identity_client::IdentityClient;
use shimai_csi::proto::csi::*;
use shimai_csi::proto::registration::registration_client::RegistrationClient;
use shimai_csi::proto::registration::{InfoRequest, RegistrationStatus};

use crate::machines::{cluster, until};

#[tokio::test]
async fn driver_registers_keeps_its_sockets_and_removes_them_at_exit() {
    let (_switch, [machine]) = cluster().await;
    let second = machine.sh(&format!("! '{}' --endpoint ~/csi.sock 2>&1", env!("CARGO_BIN_EXE_shimai-csi")));
    assert!(second.contains("already in use"), "{second}");
    assert_eq!(machine.sh("stat -c %a ~/csi.sock"), "600");
    machine.sh(&format!("env -u SHIMAI_NODE '{}' ready --node n1", env!("CARGO_BIN_EXE_shimai-csi")));

    // The kubelet sends the socket's path as the authority.
    let authority = machine.path("csi@shimai.sock").display().to_string().replace('/', "%2F");
    let endpoint = machine.endpoint("csi@shimai.sock").origin(format!("http://{authority}").parse().unwrap());
    let plugin = RegistrationClient::new(endpoint.connect_lazy()).get_info(InfoRequest {}).await.unwrap().into_inner();
    assert_eq!((plugin.r#type.as_str(), plugin.name.as_str()), ("CSIPlugin", DRIVER));

    let mut identity = IdentityClient::new(machine.endpoint(&plugin.endpoint).connect_lazy());
    assert_eq!(identity.get_plugin_info(GetPluginInfoRequest {}).await.unwrap().into_inner().name, DRIVER);
    assert_eq!(identity.probe(ProbeRequest {}).await.unwrap().into_inner().ready, Some(true));
    machine.signal("daemon", "KILL");
    machine.until_exit("daemon").await;
    assert_eq!(identity.probe(ProbeRequest {}).await.unwrap().into_inner().ready, Some(false));
    let node = machine.node().node_get_info(NodeGetInfoRequest {}).await.unwrap().into_inner();
    assert_eq!([&node.node_id, &node.accessible_topology.unwrap().segments[NODE_TOPOLOGY_KEY]], ["n1", "n1"]);

    machine.signal("driver", "TERM");
    machine.until_exit("driver").await;
    assert!(!machine.path("csi.sock").exists() && !machine.path("csi@shimai.sock").exists());
}

#[tokio::test]
async fn failed_registration_gives_the_kubelet_a_new_socket() {
    let (_switch, [machine]) = cluster().await;
    let client = || RegistrationClient::new(machine.endpoint("csi@shimai.sock").connect_lazy());
    // The link keeps the inode, so that the next socket cannot get its number.
    machine.sh("ln ~/csi@shimai.sock ~/first.sock");
    let failure = RegistrationStatus { plugin_registered: false, error: "the API server is down".into() };
    client().notify_registration_status(failure).await.unwrap();
    until("the socket is replaced", async || !machine.succeeds("test ~/csi@shimai.sock -ef ~/first.sock")).await;
    until("the new socket replies", async || client().get_info(InfoRequest {}).await.is_ok()).await;
}

#[tokio::test]
async fn deleted_sockets_are_created_again() {
    let (_switch, [machine]) = cluster().await;
    let identity = || IdentityClient::new(machine.endpoint("csi.sock").connect_lazy());
    let registration = || RegistrationClient::new(machine.endpoint("csi@shimai.sock").connect_lazy());
    for _ in 0..2 {
        machine.sh("rm ~/csi.sock ~/csi@shimai.sock");
        until("the CSI socket replies", async || identity().probe(ProbeRequest {}).await.is_ok()).await;
        until("the registration replies", async || registration().get_info(InfoRequest {}).await.is_ok()).await;
    }
}
