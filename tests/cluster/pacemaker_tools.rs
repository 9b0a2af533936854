//! The Pacemaker tools that shimai provides, with the real agents that call them and beside the real tools.

use crate::doc_cluster::DocCluster;
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};

const PAGE: &str = "
## Tools

```sh
shimai cluster init tools --address 10.0.0.1
shimai resource create db ocf:heartbeat:Stateful promotable
shimai resource create off Dummy --disabled
shimai resource create load ocf:heartbeat:NodeUtilization
shimai resource create page ocf:heartbeat:ClusterMon htmlfile=/srv/status.html update=1000 user=
shimai resource create web Dummy --group site
```
";

/// Runs a shell line with our tools first in `PATH`, until its output contains `wanted`.
fn expect(cluster: &DocCluster, line: &str, wanted: &str) {
    until(&format!("{line} prints {wanted}"), LONG, || {
        let output = cluster.output_of(&format!("PATH=/run/shimai/tools:$PATH; {line}"));
        if output.contains(wanted) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn agents_read_and_change_the_cluster_through_the_tools() {
    let crm_mon = find("crm_mon");
    let _ = find("xmllint");
    let cluster = DocCluster::build(PAGE, "Tools", &["alpha"]);

    // The patterns and expressions are those of the galera, pgsql and rabbitmq-cluster agents.
    let promoted = r#"'resource.*id="db".*role="Promoted".*active="true".*orphaned="false".*failed="false"'"#;
    expect(&cluster, &format!("crm_mon -1 --output-as=xml | grep -c {promoted}"), "1");
    expect(&cluster, r#"crm_mon -1X | grep -c '<node name="alpha" .* online="true"'"#, "1");
    cluster.output_of("/run/shimai/tools/attrd_updater -n cookie -U 'a<b\"'");
    let cookie = r#"cibadmin -Q --xpath "//node_state[@crmd='online']//nvpair[@name='cookie']""#;
    expect(&cluster, cookie, r#"name="cookie" value="a&lt;b&quot;"/>"#);

    let schema = "/usr/share/pacemaker/api/api-result.rng";
    expect(&cluster, &format!("crm_mon --output-as=xml | xmllint --noout --relaxng {schema} -"), "- validates");
    // The real crm_mon derives the same resources from our CIB.
    let resources = "--output-as=xml | sed -n '/<resources>/,/<.resources>/p'";
    let real = format!("cibadmin -Q >/run/cib.xml && CIB_file=/run/cib.xml {} {resources}", crm_mon.display());
    expect(&cluster, &format!("{real} >/run/real; crm_mon {resources} | diff /run/real - && echo same"), "same\n");

    expect(&cluster, "crm_attribute -z -n cpu -G", "scope=nodes  name=cpu value=");
    expect(&cluster, "crm_resource -r web -z -p cpu -v 3 && crm_resource -Q -r web -z -g cpu", "3\n");
    expect(&cluster, "crm_resource -r web -z -d cpu && echo =$(crm_resource -Q -r web -z -g cpu)=", "==");
    expect(&cluster, "crm_resource --list-operations -N alpha", "web_start_0 (node=alpha");
    expect(&cluster, "crm_simulate -Ls | tr '\\n' =; echo =", "Transition Summary:==");

    cluster.output_of("shimai resource create later Dummy");
    expect(&cluster, "cat /srv/status.html", "later");
}
