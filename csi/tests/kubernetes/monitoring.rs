//! The chart's HTTP port, and its objects for the Prometheus Operator. The lab has no such operator.

use crate::lab::api::{self, helm, kubectl};
use crate::lab::machines::try_cluster;
use crate::lab::{self, scenario, wait_for};

const USER: &str = "prometheus:a-password-for-the-test";
const HOST: &str = "shimai-console.shimai.svc";

#[test]
fn service_leads_to_metrics_and_the_console_behind_tls_and_a_password() {
    scenario(|| {
        let secrets = format!(
            "cd; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={HOST} -keyout http.key -out http.crt
            kubectl --namespace=shimai delete secret users tls --ignore-not-found
            kubectl --namespace=shimai create secret tls tls --cert=http.crt --key=http.key
            kubectl --namespace=shimai create secret generic users --from-literal='users=viewer {USER}'"
        );
        try_cluster(&["on", "control", "sh", "-ec", &secrets], "").unwrap();
        lab::upgrade("--set http.enabled=true,http.usersSecret=users,http.tlsSecret=tls");

        // The lab has no kube-proxy, so the client connects to the Service's endpoints.
        let slice = wait_for("the Service has all daemons", || {
            let slice = api::list("/apis/discovery.k8s.io/v1/namespaces/shimai/endpointslices").pop()?;
            (slice["endpoints"].as_array()?.len() == 3).then_some(slice)
        });
        for endpoint in slice["endpoints"].as_array().unwrap() {
            let address = format!("{}:{}", api::text(&endpoint["addresses"][0]), slice["ports"][0]["port"]);
            let fetch = |url: String| {
                let command = format!("curl -sSf -m 60 --cacert ~/http.crt --connect-to ::{address} https://{url}");
                try_cluster(&["on", "control", "sh", "-c", &command], "")
            };
            assert!(fetch(format!("{USER}@{HOST}/metrics")).unwrap().contains("shimai_cluster_quorum"));
            assert!(fetch(format!("{USER}@{HOST}/")).unwrap().contains("<html"));
            assert!(fetch(format!("{HOST}/metrics")).unwrap_err().to_string().contains("error: 401"));
        }
        kubectl("delete --namespace=shimai secret users tls");

        let values = "http.enabled=true,prometheus.podMonitor=true,prometheus.rules=true";
        let rendered = helm(&format!("template target/dist/shimai-chart.tgz --set={values}"));
        assert!(rendered.contains("kind: PodMonitor") && rendered.contains("alert: ShimaiNoQuorum"), "{rendered}");
    });
}
