//! What a resource's thread tells the cluster manager: what has changed, and questions.

use super::resource::ResourceLoop;
use crate::replica::{LostCopy, TenureFacts};

/// A word of a resource to its manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TenureWord {
    /// This is how it is now.
    Facts {
        /// Which resource.
        resource: String,
        /// Everything that matters.
        facts: TenureFacts,
    },
    /// A copy lacks what is written from now on. Applications wait until it does not count any more.
    Lost {
        /// Which resource.
        resource: String,
        /// The node that has it.
        node: String,
    },
    /// The copy that was lost last is back, and has missed nothing after all.
    Back {
        /// Which resource.
        resource: String,
        /// The node that has it.
        node: String,
    },
    /// A peer takes nothing under our grant any more.
    Overtaken {
        /// Which resource.
        resource: String,
        /// The smallest grant whose data it takes.
        floor: u64,
    },
}

impl ResourceLoop {
    /// Tells what has changed since the last pass.
    pub(super) fn tell_manager(&mut self) {
        let Some(manager) = &self.spec.manager else { return };
        let facts = self.resource.tenure_facts();
        if self.told_manager.as_ref() != Some(&facts) {
            // One that has gone says nothing more, and the lease ends by itself.
            let _ = manager.send(TenureWord::Facts { resource: self.spec.settings.name.clone(), facts: facts.clone() });
            self.told_manager = Some(facts);
        }
    }

    fn tell(&self, word: impl FnOnce(String) -> TenureWord) {
        if let Some(manager) = &self.spec.manager {
            let _ = manager.send(word(self.spec.settings.name.clone()));
        }
    }

    pub(super) fn tell_overtaken(&self, floor: u64) {
        self.tell(|resource| TenureWord::Overtaken { resource, floor });
    }

    pub(super) fn tell_return(&self, peer: usize) {
        self.tell(|resource| TenureWord::Back { resource, node: self.spec.settings.peers[peer].name.clone() });
    }

    pub(super) fn tell_loss(&self, lost: LostCopy) {
        let settings = &self.spec.settings;
        let node = match lost {
            LostCopy::Own => settings.node_name.clone(),
            LostCopy::Peer(peer) => settings.peers[peer].name.clone(),
        };
        self.tell(|resource| TenureWord::Lost { resource, node });
    }
}
