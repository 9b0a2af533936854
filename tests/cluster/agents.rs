//! Runs real servers under the distribution's agents and shimai's built-in checks, on one machine.

use crate::doc_cluster::DocCluster;
use crate::harness::wait::{LONG, until};

const PAGE: &str = "
## Servers

```sh
shimai cluster init servers --address 10.0.0.1
mkdir -p /var/www/html && echo 'It works.' >/var/www/html/index.html
install -d -o postgres /srv/main && runuser -u postgres -- /usr/lib/postgresql/15/bin/initdb --no-sync -D /srv/main
shimai resource create web ocf:heartbeat:nginx configfile=/etc/nginx/nginx.conf op monitor interval=2s
shimai resource create server pgsql pgdata=/srv/main pgctl=/usr/lib/postgresql/15/bin/pg_ctl --group database
shimai resource create answer sql os_user=postgres query='SELECT 6 * 7' expect=42 --group database
```
";

#[test]
fn nginx_is_recovered_and_a_wrong_sql_result_fails_the_check() {
    let cluster = DocCluster::build(PAGE, "Servers", &["alpha"]);
    let wait = |line: &str, wanted: &str| {
        until(wanted, LONG, || {
            let output = cluster.output_of(line);
            if output.contains(wanted) { Ok(()) } else { Err(output) }
        })
    };
    cluster.wait_started("web");
    assert_eq!(cluster.output_of("nginx -s stop 2>/dev/null && echo stopped"), "stopped\n");
    wait("shimai timeline -1", "web failed on alpha");
    wait("curl --silent http://10.77.0.1/", "It works.");
    cluster.output_of("shimai resource update answer expect=43 op start timeout=8s");
    wait("shimai timeline -1", "answer failed on alpha: start");
}
