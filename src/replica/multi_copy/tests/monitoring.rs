//! What a node shows about its own copy and the others.

use super::*;
use crate::model::state::Role;
use crate::replica::Grant;
use crate::replica::event::Event;

#[test]
fn map_has_the_regions_that_any_copy_lacks() {
    for mut lab in labs("ccc") {
        lab.command(1, Command::PauseSync { volume: 0 }).unwrap();
        lab.isolate(1);
        lab.drop_copy(1);
        lab.write(0, 1);
        lab.rejoin(1);
        lab.run_until("the paused resync has begun", |lab| lab.state_of(1) == CopyState::Resyncing);
        lab.isolate(2);
        lab.drop_copy(2);
        lab.write(10, 1);
        lab.call(0, |resource, now, _| {
            let map = resource.vitals(now).volumes.remove(0).map;
            assert_eq!((map[0], map[5], map[10]), (100, 0, 100));
        });
    }
}
