//! Tests the progress of a site against the JSON that agents of revision 4 store.

use ha::site::SiteRecord;
use serde_json::{Value, json};

fn tenure(number: u16) -> Value {
    json!({"number": number, "clusterUid": "east", "major": 17, "isUpgraded": false})
}

fn former(number: u16) -> Value {
    json!({"tenure": tenure(number), "leader": {"name": "pg-0", "incarnation": "f14146ba691f0fb2"}})
}

fn rescued(number: u16) -> Value {
    json!({"tenure": tenure(number), "end": {"timeline": 1, "lsn": "0/2C000A0"}, "repository": "a"})
}

#[test]
fn each_stored_state_is_kept_and_shows_only_the_last_tenures_rescue() {
    let start = json!({"tenure": tenure(6), "site": "east", "systemIdentifier": 7, "origin": "east", "ancestors": []});
    for has_served in [false, true] {
        let takeover = json!({"epoch": 3, "isForced": true, "hasServed": has_served});
        let states = [
            (json!({}), None),
            (json!({"isUnconfirmed": true}), None),
            (json!({"former": former(1)}), None),
            (json!({"former": former(1), "rescued": rescued(1)}), Some(1)),
            (json!({"takeover": takeover}), None),
            (json!({"takeover": takeover, "rescued": rescued(1)}), None),
            (json!({"takeover": takeover, "former": former(4)}), None),
            (json!({"takeover": takeover, "former": former(4), "rescued": rescued(1)}), None),
            (json!({"takeover": takeover, "former": former(4), "rescued": rescued(4)}), Some(4)),
        ];
        for (mut stored, shown) in states {
            stored["notices"] = json!({"start": start});
            let site: SiteRecord = serde_json::from_str(&stored.to_string()).unwrap();
            assert_eq!(json!(site), stored);
            assert_eq!(site.progress.rescued().map(|it| it.tenure.number), shown, "{stored}");
        }
    }
}
