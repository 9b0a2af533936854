//! What the running manager does with a probe that fails.

use std::fs;

use crate::operations::{ShopCluster, install};

/// Reports "not installed" on alpha until the file `installed` exists.
const AGENT: &str = r#"#!/bin/sh
cd "$OCF_ROOT" || exit 1
node=$OCF_RESKEY_CRM_meta_on_node
[ "$1" = meta-data ] && echo '<resource-agent name="late"/>' && exit
[ "$1" = monitor ] || echo "$1 $node" >>diary
[ "$node" = alpha ] && [ ! -e installed ] && exit 5
case $1 in
    monitor) [ -e "late-$node" ] || exit 7 ;;
    start) : >"late-$node" ;;
    stop) rm -f "late-$node" ;;
esac
"#;

#[test]
fn node_whose_probe_says_not_installed_is_avoided_until_cleanup() {
    let shop = ShopCluster::start();
    install(&shop.lab.scratch().join("resource.d/lab/late"), AGENT);
    shop.run("resource create late ocf:lab:late --disabled");
    shop.run("constraint location late prefers alpha");
    shop.run("resource enable late");
    shop.wait_for_actions(&["start bravo"]);
    shop.wait_for_output("why late", "its probe returned 'not installed'");
    fs::write(shop.lab.scratch().join("installed"), "").expect("the directory is writable");
    shop.run("resource cleanup late");
    shop.wait_for_actions(&["stop bravo", "start alpha"]);
}
