//! Reports a lost key of the backups in the condition `BackupHealthy`.

use api::health::{Kind, Reason, WantedCondition};

use crate::status::inputs::StatusInputs;

/// The loss replaces the leader's report, which stays healthy for as long as the leader uses its own copy.
pub(in crate::status) fn amend(inputs: &StatusInputs<'_>, conditions: &mut Vec<WantedCondition>) {
    if !inputs.is_backup_key_lost {
        return;
    }
    let secret = api::names::backup_key_secret(&inputs.observed.facts.cluster);
    let namespace = inputs.observed.cluster.metadata.namespace.as_deref().unwrap_or_default();
    let message = format!(
        "the Secret {secret} is gone; backups wait, because no other key opens the existing ones; put your \
         copy back: kubectl create secret generic {secret} -n {namespace} --from-file=passphrase=FILE; \
         without a copy, read the key from the primary's pod before that pod is replaced, see \
         docs/backup.md#a-lost-key; to begin anew, give each repository another prefix and create the Secret \
         with a new passphrase, which gives up all existing backups"
    );
    conditions.retain(|condition| condition.type_ != Kind::BackupHealthy);
    conditions.push(WantedCondition::new(Kind::BackupHealthy, false, Reason::BackupKeyLost, message));
}
