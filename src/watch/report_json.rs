//! The parts of a [`NodeView`](crate::view::NodeView) that have two keys each in its JSON.

/// The keys `resources` and `replicas`. Their `vitals` and replicas have the fields that the JSON of a status lacks.
pub(crate) mod resources {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use shimai_control::causes::{DetachCause, DisconnectCause};
    use shimai_control::status::{ResourceStatus, Traffic};

    #[derive(Serialize, Deserialize)]
    struct Keys<S> {
        resources: Vec<Resource<S>>,
        #[serde(default)]
        replicas: BTreeMap<String, Replica>,
    }

    #[derive(Serialize, Deserialize)]
    struct Resource<S> {
        status: S,
        vitals: Vitals,
    }

    #[derive(Serialize, Deserialize)]
    struct Vitals {
        lacks_lease: bool,
        has_fencing: bool,
        /// In the same order as in the status.
        volumes: Vec<VolumeVitals>,
        reads: Traffic,
        writes: Traffic,
    }

    #[derive(Serialize, Deserialize)]
    struct VolumeVitals {
        is_split_brain: bool,
        verified_ago_s: Option<u64>,
        map: Vec<u8>,
    }

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default, rename_all = "kebab-case")]
    struct Replica {
        is_multi_copy: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        has_unfinished_restore: bool,
        /// By the name of the peer.
        peers: BTreeMap<String, DisconnectCause>,
        /// By volume number. serde cannot read a number as a key below `flatten`.
        disks: BTreeMap<String, DetachCause>,
    }

    pub(crate) fn serialize<S: Serializer>(all: &[ResourceStatus], serializer: S) -> Result<S::Ok, S::Error> {
        let resources = all.iter().map(|status| Resource { status, vitals: vitals(status) }).collect();
        let replicas = all.iter().map(|status| (status.name.clone(), replica(status))).collect();
        Keys { resources, replicas }.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<ResourceStatus>, D::Error> {
        let Keys { resources, mut replicas } = Keys::<ResourceStatus>::deserialize(deserializer)?;
        let statuses = resources.into_iter().map(|Resource { status, vitals }| {
            let replica = replicas.remove(&status.name).unwrap_or_default();
            merge(status, vitals, &replica)
        });
        Ok(statuses.collect())
    }

    fn vitals(status: &ResourceStatus) -> Vitals {
        let volumes = status.volumes.iter().map(|volume| VolumeVitals {
            is_split_brain: volume.is_split_brain,
            verified_ago_s: volume.verified_ago_s,
            map: volume.map.clone(),
        });
        let &ResourceStatus { lacks_lease, has_fencing, reads, writes, .. } = status;
        Vitals { lacks_lease, has_fencing, volumes: volumes.collect(), reads, writes }
    }

    fn replica(status: &ResourceStatus) -> Replica {
        let peers = status.peers.iter().filter(|peer| peer.reason.is_some());
        let volumes = status.volumes.iter().filter(|volume| volume.reason.is_some());
        Replica {
            is_multi_copy: status.is_multi_copy,
            has_unfinished_restore: status.has_unfinished_restore,
            peers: peers.map(|peer| (peer.name.clone(), peer.cause)).collect(),
            disks: volumes.map(|volume| (volume.number.to_string(), volume.cause)).collect(),
        }
    }

    fn merge(mut status: ResourceStatus, vitals: Vitals, replica: &Replica) -> ResourceStatus {
        let Vitals { lacks_lease, has_fencing, volumes, reads, writes } = vitals;
        for (volume, vitals) in status.volumes.iter_mut().zip(volumes) {
            volume.cause = replica.disks.get(&volume.number.to_string()).copied().unwrap_or_default();
            volume.is_split_brain = vitals.is_split_brain;
            volume.verified_ago_s = vitals.verified_ago_s;
            volume.map = vitals.map;
        }
        for peer in &mut status.peers {
            peer.cause = replica.peers.get(&peer.name).copied().unwrap_or_default();
        }
        let &Replica { is_multi_copy, has_unfinished_restore, .. } = replica;
        ResourceStatus { is_multi_copy, has_unfinished_restore, lacks_lease, has_fencing, reads, writes, ..status }
    }
}

/// The keys `findings` and `warnings`. The warnings repeat the findings without their codes, and are only written.
pub(crate) mod findings {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use shimai_model::finding::Finding;

    #[derive(Serialize)]
    struct Warning<'a> {
        subject: &'a str,
        fact: &'a str,
        rule: &'a str,
        command: Option<String>,
    }

    pub(crate) fn serialize<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Keys<'a> {
            warnings: Vec<Warning<'a>>,
            findings: &'a [Finding],
        }
        let warnings = findings.iter().map(|finding @ Finding { subject, fact, rule, .. }| Warning {
            subject,
            fact,
            rule,
            command: finding.remedy(),
        });
        Keys { warnings: warnings.collect(), findings }.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Finding>, D::Error> {
        #[derive(Deserialize)]
        struct Keys {
            #[serde(default)]
            findings: Vec<Finding>,
        }
        Ok(Keys::deserialize(deserializer)?.findings)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shimai_control::causes::{DetachCause, DisconnectCause};
    use shimai_control::status::{Traffic, samples};
    use shimai_model::finding::Code;

    use crate::view::NodeView;

    fn view(of_disk: DetachCause, of_peer: DisconnectCause) -> NodeView {
        let mut status = samples::syncing();
        status.is_multi_copy = true;
        status.lacks_lease = true;
        status.writes = Traffic { requests: 1, errors: 2, bytes: 3, waited_us: 4 };
        status.peers[0].reason = Some("why".into());
        status.peers[0].cause = of_peer;
        let volume = &mut status.volumes[0];
        volume.reason = Some("why".into());
        volume.cause = of_disk;
        volume.verified_ago_s = Some(5);
        volume.map = vec![6];
        let findings = vec![Code::NotUp.finding("a", "b", "c", "")];
        NodeView { resources: vec![status], findings, ..NodeView::default() }
    }

    #[test]
    fn report_has_the_keys_that_release_0_5_0_reads_and_decodes_to_the_same_view() {
        let view = view(DetachCause::Grown, DisconnectCause::SplitBrain);
        let json = serde_json::to_value(&view).unwrap();
        let vitals = json!({
            "lacks_lease": true, "has_fencing": false,
            "volumes": [{"is_split_brain": false, "verified_ago_s": 5, "map": [6]}],
            "reads": {"requests": 0, "errors": 0, "bytes": 0, "waited_us": 0},
            "writes": {"requests": 1, "errors": 2, "bytes": 3, "waited_us": 4},
        });
        assert_eq!(json["resources"], json!([{"status": view.resources[0], "vitals": vitals}]));
        let replica = json!({"is-multi-copy": true, "peers": {"bravo": "split-brain"}, "disks": {"0": "grown"}});
        assert_eq!(json["replicas"], json!({"data": replica}));
        assert_eq!(json["warnings"], json!([{"subject": "a", "fact": "b", "rule": "c", "command": null}]));
        let decoded: NodeView = serde_json::from_str(&json.to_string()).unwrap();
        assert_eq!((decoded.resources, decoded.findings), (view.resources, view.findings));
    }

    #[test]
    fn cause_that_release_0_5_0_does_not_know_is_sent_as_other() {
        for cause in [DetachCause::NoMetadata, DetachCause::IoError, DetachCause::Operator] {
            let json = serde_json::to_value(view(cause, DisconnectCause::Operator)).unwrap();
            let replica = json!({"is-multi-copy": true, "peers": {"bravo": "other"}, "disks": {"0": "other"}});
            assert_eq!(json["replicas"]["data"], replica);
        }
    }
}
