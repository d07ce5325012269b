//! The errors of writing a cluster's objects to the API server.

use api::{health::Reason, settings::SettingsError};
use kubernetes::{CallError, ErrorClass, Object};

use crate::build::certificates::CertificateError;

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("cannot empty an EndpointSlice whose pod is gone")]
    StaleSlice { source: CallError },
    /// The dry run gave no verdict, so it is unknown whether the API server accepts the new pod template.
    #[error("cannot check the new pod template with the API server")]
    DryRun { source: CallError },
    #[error(
        "the API server drops image volumes, which postgres.extensionImages needs; enable its feature ImageVolume, or remove that list"
    )]
    NoImageVolumes,
    #[error("cannot make certificates: {report}")]
    Certificates { report: String },
    #[error(
        "{kind} {name} belongs to another owner; rename it, or choose another name for the cluster or Service"
    )]
    NameTaken { kind: String, name: String },
    #[error(
        "Secret {name} belongs to another owner; rename it, or choose another name for the cluster; if it holds this cluster's password, name the renamed Secret in spec.{field}"
    )]
    LoginSecretTaken { name: String, field: &'static str },
    #[error("{kind} {name} of a deleted cluster still exists; the operator waits until it is gone")]
    Leaving { kind: String, name: String },
    #[error(
        "{kind} {name} is being deleted, and the operator can create it again only when its finalizer {finalizer} is gone; if that lasts, ask whoever runs that finalizer's controller"
    )]
    Finalizing { kind: String, name: String, finalizer: String },
    #[error(
        "the claim {claim} never got a volume; the operator waits until it is gone, so that it is made anew"
    )]
    ClaimLeaving { claim: String },
    #[error("cannot apply {kind} {name}")]
    Object { kind: String, name: String, source: CallError },
    #[error(
        "services: Kubernetes cannot change the loadBalancerClass of the Service {service}; undo the change, or delete that Service, which the operator then creates with a new address"
    )]
    LoadBalancerClass { service: String },
    #[error("cannot {action}")]
    Request { action: &'static str, source: CallError },
    #[error("another record (Lease) appeared while one was being created")]
    RecordAppeared,
    #[error("{kind} {name} was deleted before it could be written")]
    Gone { kind: String, name: String },
    #[error("cannot render the members' settings")]
    Settings(#[source] SettingsError),
    /// If the storage class forbids volume expansion, the API server answers 403 (`ErrorClass::Denied`).
    #[error(
        "{field}: volume claim {claim} cannot grow; write {present} again, or allow it in its storage class (allowVolumeExpansion: true)"
    )]
    Grow { field: &'static str, claim: String, present: api::Size, source: CallError },
    #[error(
        "storage.autoGrow: volume claim {claim} cannot grow; allow it in its storage class (allowVolumeExpansion: true) and in the namespace's quota, or remove the field"
    )]
    AutoGrow { claim: String, source: CallError },
    #[error(
        "backup.repositories.volume.storageClass: the volume of {claim} was made in the class {class} and stays there; write {class} again, or remove the field"
    )]
    BackupVolumeClass { claim: String, class: String },
}

impl ApplyError {
    pub(super) fn failed_to(action: &'static str) -> impl FnOnce(CallError) -> Self {
        move |source| Self::Request { action, source }
    }

    pub(super) fn object<K: Object>(name: &str, source: CallError) -> Self {
        Self::Object { kind: K::kind(&()).into_owned(), name: name.to_owned(), source }
    }

    pub fn call(&self) -> Option<&CallError> {
        match self {
            Self::StaleSlice { source }
            | Self::DryRun { source }
            | Self::Object { source, .. }
            | Self::Request { source, .. }
            | Self::Grow { source, .. }
            | Self::AutoGrow { source, .. } => Some(source),
            Self::Certificates { .. }
            | Self::NameTaken { .. }
            | Self::LoginSecretTaken { .. }
            | Self::LoadBalancerClass { .. }
            | Self::Leaving { .. }
            | Self::Finalizing { .. }
            | Self::ClaimLeaving { .. }
            | Self::Gone { .. }
            | Self::RecordAppeared
            | Self::NoImageVolumes
            | Self::BackupVolumeClass { .. }
            | Self::Settings(_) => None,
        }
    }

    /// Reason and message for the condition `SpecValid`, if only a user can fix this error.
    pub fn refusal(&self) -> Option<(Reason, String)> {
        let class = self.call().map(CallError::class);
        let reason = match self {
            Self::NameTaken { .. } | Self::LoginSecretTaken { .. } => Reason::NameTaken,
            Self::NoImageVolumes => Reason::PodTemplateRefused,
            Self::Certificates { .. }
            | Self::Finalizing { .. }
            | Self::LoadBalancerClass { .. }
            | Self::BackupVolumeClass { .. } => Reason::ObjectRefused,
            Self::StaleSlice { .. } | Self::DryRun { .. } => return None,
            Self::Grow { .. } | Self::AutoGrow { .. } if class == Some(ErrorClass::Denied) => {
                Reason::ObjectRefused
            }
            _ if class == Some(ErrorClass::Invalid) => Reason::ObjectRefused,
            _ => return None,
        };
        Some((reason, self.message()))
    }

    /// Whether a retry cannot help until a user corrects the spec, a policy or the operator's rights.
    pub(super) fn is_lasting(&self) -> bool {
        self.refusal().is_some() || self.call().is_some_and(|call| call.class() == ErrorClass::Denied)
    }

    /// The error with the API server's answer, for a condition.
    pub(crate) fn message(&self) -> String {
        self.call().map_or_else(|| self.to_string(), |call| format!("{self}: {}", call.message()))
    }

    /// Whether the write lost a race with another writer, so that a quick retry is likely to succeed.
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Leaving { .. } | Self::ClaimLeaving { .. } | Self::Gone { .. } | Self::RecordAppeared => {
                true
            }
            _ => self.call().is_some_and(|call| call.class() == ErrorClass::Conflict),
        }
    }
}

impl From<&CertificateError> for ApplyError {
    fn from(error: &CertificateError) -> Self {
        Self::Certificates { report: telemetry::report(error) }
    }
}
