//! The commands of the administrator's guide, and of pages that have no story of their own, on the tutorial's cluster.

use super::own;
use super::room::Room;
use std::fs;

/// With the beginning of a section's title.
const SECTIONS: [(&str, &str); 7] = [
    ("backup.md", "# "),
    ("nbd.md", "Block status"),
    ("migration.md", "Importing"),
    ("alerts.md", "Programs"),
    ("cluster.md", "Changing how a volume is replicated"),
    ("cluster.md", "Many resources of one kind"),
    ("quorum.md", "Several votes"),
];

#[test]
fn what_the_pages_say_can_be_typed() {
    let room = Room::of(3, 32).clustered();
    let read = |page| fs::read_to_string(own("docs").join(page)).unwrap();
    let guide = read("guide.md");
    guide.split("\n## ").filter(|chapter| chapter.contains("```sh")).for_each(|chapter| drop(room.follow(chapter, "")));
    room.put("/keepalived.conf", &include_str!("../../golden/data/guides/keepalived.conf").replace("eth0", "wire0"));
    room.wait(0, "shimai check health && mkdir /mnt/backups");
    for (page, title) in SECTIONS {
        room.follow(&read(page), title);
    }
    room.wait(0, "shimai config show | grep 192.168.1.100 && shimai check primary");
}
