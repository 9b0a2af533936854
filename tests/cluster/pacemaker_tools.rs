//! The Pacemaker tools that shimai provides, with the real agents that call them and beside the real tools.

use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::site::Site;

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
fn expect(site: &Site, line: &str, wanted: &str) {
    until(&format!("{line} prints {wanted}"), LONG, || {
        let output = site.says(&format!("PATH=/run/shimai/tools:$PATH; {line}"));
        if output.contains(wanted) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn agents_read_and_change_the_cluster_through_the_tools() {
    let (crm_mon, _) = (find("crm_mon"), find("xmllint"));
    let site = Site::build(PAGE, "Tools", &["alpha"]);

    // The patterns and expressions are those of the galera, pgsql and rabbitmq-cluster agents.
    let promoted = r#"'resource.*id="db".*role="Promoted".*active="true".*orphaned="false".*failed="false"'"#;
    expect(&site, &format!("crm_mon -1 --output-as=xml | grep -c {promoted}"), "1");
    expect(&site, r#"crm_mon -1X | grep -c '<node name="alpha" .* online="true"'"#, "1");
    site.says("/run/shimai/tools/attrd_updater -n cookie -U 'a<b\"'");
    let cookie = r#"cibadmin -Q --xpath "//node_state[@crmd='online']//nvpair[@name='cookie']""#;
    expect(&site, cookie, r#"name="cookie" value="a&lt;b&quot;"/>"#);

    let schema = "/usr/share/pacemaker/api/api-result.rng";
    expect(&site, &format!("crm_mon --output-as=xml | xmllint --noout --relaxng {schema} -"), "- validates");
    // The real crm_mon derives the same resources from our CIB.
    let resources = "--output-as=xml | sed -n '/<resources>/,/<.resources>/p'";
    let real = format!("cibadmin -Q >/run/cib.xml && CIB_file=/run/cib.xml {} {resources}", crm_mon.display());
    expect(&site, &format!("{real} >/run/real; crm_mon {resources} | diff /run/real - && echo same"), "same\n");

    expect(&site, "crm_attribute -z -n cpu -G", "scope=nodes  name=cpu value=");
    expect(&site, "crm_resource -r web -z -p cpu -v 3 && crm_resource -Q -r web -z -g cpu", "3\n");
    expect(&site, "crm_resource -r web -z -d cpu && echo =$(crm_resource -Q -r web -z -g cpu)=", "==");
    expect(&site, "crm_resource --list-operations -N alpha", "web_start_0 (node=alpha");
    expect(&site, "crm_simulate -Ls | tr '\\n' =; echo =", "Transition Summary:==");

    site.says("shimai resource create later Dummy");
    expect(&site, "cat /srv/status.html", "later");
}
