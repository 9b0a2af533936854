//! Validates an exported CIB with Pacemaker's `crm_verify`.

use std::process::Command;

use shimai::cluster::cib;
use shimai::cluster::commands;
use shimai::cluster::configuration::Configuration;

/// A configuration that uses most features.
const CLUSTER: &str = r#"
node add a
node add b
node add c
node attribute a rack='<7> & "8"' standby=off
property set no-quorum-policy=freeze stonith-timeout=90s batch-limit=8
resource defaults resource-stickiness=1
stonith create power fence_ipmilan ip=192.0.2.7 pcmk_host_list=a,b,c
resource create files Filesystem device=/dev/nbd0 directory='/srv/two words' fstype=ext4 op monitor interval=20s on-fail=restart --group shop
resource create address IPaddr2 ip=192.0.2.3 op monitor interval=10s start timeout=1min --group shop
resource create web systemd:nginx op monitor interval=10s enabled=false --disabled
resource create data ocf:shimai:volume resource=data op monitor interval=20s monitor interval=19s role=Promoted promotable
resource template create guest Dummy fake=1 op monitor interval=30s stop timeout=2min meta allow-migrate=true
resource utilization guest cpu=1
resource create first @guest
resource create second @guest fake=2 op monitor interval=5s meta priority=1 clone
constraint location web prefers a=50
constraint location add better data-clone b 10 role=Promoted
constraint colocation add shop with Promoted data-clone
constraint order promote data-clone then start shop
constraint order shop then web kind=Optional symmetrical=false
domain create west ordered restricted failback a:1 b:2
constraint location shop rule score=-INFINITY pingd lt 1 or not_defined pingd
constraint location web rule score-attribute=pingd date in_range 2026-12-24 to 2026-12-31 and date-spec hours=9-16 weekdays=1-5
constraint location add there web c 5 resource-discovery=exclusive
constraint colocation set web files set data-clone role=Promoted setoptions score=7
constraint order set data-clone action=promote set web sequential=false require-all=false set power
stonith level add 1 a power
stonith level add 2 regexp%^b power
stonith level add 1 attrib%rack=7 power
resource defaults resource-stickiness=100 when date-spec hours=9-17
resource update files options=ro when site eq north and ( defined a or defined b )
resource op defaults timeout=30s
node utilization a cpu=8
resource utilization web cpu=2
service update web domain=west exclusive=true recovery=restart max-restarts=3 per=5min
service update shop recovery=disable autostart=false
service tree shop files files/address:independent
alert create path=/usr/local/bin/mail id=mail options from=root meta kinds=nodes,attributes timeout=5s enabled=false
alert recipient add mail value=ops@example.org
"#;

#[test]
fn an_exported_cib_is_valid() {
    crate::oracle::ensure_installed();
    let change = commands::load(&Configuration::default(), CLUSTER).expect("the configuration is valid");
    let path = crate::case_directory(0).join("exported.xml");
    // crm_verify would warn about nodes that are not online.
    let node = |(place, name): (usize, &str)| {
        let state = "in_ccm=\"true\" crmd=\"online\" join=\"member\" expected=\"member\"";
        format!("<node_state id=\"{}\" uname=\"{name}\" {state}/>", place + 1)
    };
    let states: String = ["a", "b", "c"].into_iter().enumerate().map(node).collect();
    let status = format!("<status>{states}</status>");
    let text =
        cib::write(&change.configuration).replace("<status/>", &status).replace("<cib ", "<cib have-quorum=\"1\" ");
    std::fs::write(&path, text).expect("it can be written");
    let output = Command::new("crm_verify").args(["-V", "-x"]).arg(&path).output().expect("it is installed");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.trim().is_empty(), "{}: {stderr}", path.display());
}
