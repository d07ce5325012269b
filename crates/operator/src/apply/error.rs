//! Why objects could not be written.

use api::{conditions::reasons, settings::SettingsError};
use kubernetes::{CallError, ErrorClass};

use crate::build::certificates::CertificateError;

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("cannot empty an EndpointSlice whose pod is gone")]
    StaleSlice { source: CallError },
    /// The API server did not answer whether it accepts the new pod template.
    #[error("cannot check the new pod template with the API server")]
    DryRun { source: CallError },
    #[error("cannot make certificates: {report}")]
    Certificates { report: String },
    #[error(
        "{kind} {name} belongs to another owner; rename it, or choose another name for the cluster or Service"
    )]
    NameTaken { kind: String, name: String },
    #[error("{kind} {name} of a deleted cluster still exists; the operator waits until it is gone")]
    Leaving { kind: String, name: String },
    #[error("cannot apply {kind} {name}")]
    Object { kind: String, name: String, source: CallError },
    #[error("cannot create an EndpointSlice")]
    Slice { source: CallError },
    #[error("cannot remove the selector of pgwrite or pgread")]
    Selector { source: CallError },
    #[error("cannot list or delete NetworkPolicies")]
    NetworkPolicy { source: CallError },
    #[error("cannot delete a Service that was renamed")]
    RenamedService { source: CallError },
    #[error("cannot create the record (Lease)")]
    Record { source: CallError },
    #[error("another record (Lease) appeared while one was being created")]
    RecordAppeared,
    /// The version of the object that was read is gone.
    #[error("{kind} {name} was deleted before it could be written")]
    Gone { kind: String, name: String },
    #[error("cannot render the members' settings")]
    Settings(#[source] SettingsError),
    /// The API server answers 403 where the storage class does not allow growth.
    #[error(
        "storage.size: volume claim {claim} cannot grow; allow it in its storage class (allowVolumeExpansion: true)"
    )]
    Grow { claim: String, source: CallError },
    #[error("cannot delete the volume claim of a member that is cloned anew")]
    Claim { source: CallError },
    #[error("cannot replace the StatefulSet to change its claim template")]
    ClaimTemplate { source: CallError },
    #[error("cannot delete a pod")]
    DeletePod { source: CallError },
}

impl ApplyError {
    /// The request that failed, if one did.
    pub fn call(&self) -> Option<&CallError> {
        match self {
            Self::StaleSlice { source }
            | Self::DryRun { source }
            | Self::Object { source, .. }
            | Self::Slice { source }
            | Self::Selector { source }
            | Self::RenamedService { source }
            | Self::NetworkPolicy { source }
            | Self::Record { source }
            | Self::Grow { source, .. }
            | Self::Claim { source }
            | Self::ClaimTemplate { source }
            | Self::DeletePod { source } => Some(source),
            Self::Certificates { .. }
            | Self::NameTaken { .. }
            | Self::Leaving { .. }
            | Self::Gone { .. }
            | Self::RecordAppeared
            | Self::Settings(_) => None,
        }
    }

    /// Reason and message for the condition `SpecValid`, if a user must correct something before another
    /// attempt can succeed.
    pub fn refusal(&self) -> Option<(&'static str, String)> {
        let class = self.call().map(CallError::class);
        let reason = match self {
            Self::NameTaken { .. } => reasons::NAME_TAKEN,
            Self::Certificates { .. } => reasons::OBJECT_REFUSED,
            Self::StaleSlice { .. } | Self::DryRun { .. } => return None,
            Self::Grow { .. } if class == Some(ErrorClass::Denied) => reasons::OBJECT_REFUSED,
            _ if class == Some(ErrorClass::Invalid) => reasons::OBJECT_REFUSED,
            _ => return None,
        };
        let message =
            self.call().map_or_else(|| self.to_string(), |call| format!("{self}: {}", call.message()));
        Some((reason, message))
    }

    /// Whether another writer was faster, so that the next attempt can follow soon.
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Leaving { .. } | Self::Gone { .. } | Self::RecordAppeared => true,
            _ => self.call().is_some_and(|call| call.class() == ErrorClass::Conflict),
        }
    }
}

impl From<&CertificateError> for ApplyError {
    fn from(error: &CertificateError) -> Self {
        Self::Certificates { report: telemetry::report(error) }
    }
}
