//! The operations that a user asks for with an annotation on the PostgresCluster, and their status.
//!
//! Each request has one type here, which reads and writes the annotation. The operator reports on each
//! annotation in `status.requests`, under the key [`Request::NAME`].

use kube::ResourceExt as _;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{PostgresCluster, names::labels};

mod status;

pub use status::{RequestReason, RequestState, RequestStatus};

/// The limit on the length of a request in JSON, and of [`RequestStatus::value`].
pub const MAX_LENGTH: usize = 512;

/// A request, as the value of one annotation.
pub trait Request: Sized {
    /// The key in `status.requests`.
    const NAME: &'static str;
    /// The key of the annotation.
    const ANNOTATION: &'static str;

    /// Reads the annotation's value.
    fn parse(text: &str) -> Result<Self, RequestError>;

    /// Writes the annotation's value.
    fn write(&self) -> String;

    /// The annotation's value, if the cluster has the annotation.
    fn text(cluster: &PostgresCluster) -> Option<&str> {
        cluster.annotations().get(Self::ANNOTATION).map(String::as_str)
    }

    /// The cluster's request, or `None` if it has none that can be read.
    fn of(cluster: &PostgresCluster) -> Option<Self> {
        Self::parse(Self::text(cluster)?).ok()
    }

    /// The merge patch for a PostgresCluster that makes this request.
    fn patch(&self) -> Value {
        json!({"metadata": {"annotations": {Self::ANNOTATION: self.write()}}})
    }

    /// The merge patch for a PostgresCluster that withdraws a request of this type.
    fn withdrawal() -> Value {
        json!({"metadata": {"annotations": {Self::ANNOTATION: null}}})
    }

    /// The operator's report on the cluster's request. `None` if there is no request, or if the operator has
    /// not seen its current value yet.
    fn status(cluster: &PostgresCluster) -> Option<&RequestStatus> {
        let text = Self::text(cluster)?;
        cluster.status.as_ref()?.operator.requests.get(Self::NAME).filter(|status| status.is_about(text))
    }
}

/// Why an annotation is not a request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The value is longer than [`MAX_LENGTH`].
    #[error("it is longer than {MAX_LENGTH} bytes")]
    TooLong,
    /// The value is not JSON, or a field is missing, unknown or of the wrong type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The value is JSON of another kind, or a plain word.
    #[error("it is not a JSON object")]
    NoObject,
    /// A forced promotion lacks the consent to lose data.
    #[error("allowDataLoss is not true")]
    DataLossNotAllowed,
}

pub(crate) fn parse_object<T: DeserializeOwned>(text: &str) -> Result<T, RequestError> {
    if text.len() > MAX_LENGTH {
        return Err(RequestError::TooLong);
    }
    // Serde would also read a struct from an array.
    if !text.trim_start().starts_with('{') {
        return Err(RequestError::NoObject);
    }
    Ok(serde_json::from_str(text)?)
}

pub(crate) fn write_object(request: &impl Serialize) -> String {
    // Structs of strings and numbers always serialize.
    serde_json::to_string(request).unwrap_or_default()
}

/// Implements [`Request`] for a struct that is written as a JSON object.
macro_rules! json_request {
    ($type:ty, $name:literal, $annotation:expr) => {
        impl Request for $type {
            const NAME: &'static str = $name;
            const ANNOTATION: &'static str = $annotation;

            fn parse(text: &str) -> Result<Self, RequestError> {
                parse_object(text)
            }

            fn write(&self) -> String {
                write_object(self)
            }
        }
    };
}
pub(crate) use json_request;

/// Implements [`Request`] for a wrapper of any text.
macro_rules! text_request {
    ($type:ty, $name:literal, $annotation:expr) => {
        impl Request for $type {
            const NAME: &'static str = $name;
            const ANNOTATION: &'static str = $annotation;

            fn parse(text: &str) -> Result<Self, RequestError> {
                Ok(Self(text.to_owned()))
            }

            fn write(&self) -> String {
                self.0.clone()
            }
        }
    };
}

/// A planned change of leader. It expires with its epoch, so it takes effect at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Switchover {
    /// The cluster's `status.epoch` at the time of the request.
    pub epoch: u64,
    /// The only member that may take over. If `None`, the leader chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

json_request!(Switchover, "switchover", labels::SWITCHOVER);

/// Deletes a standby's volume claim, so that it clones the data anew. It takes effect once for that claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Reclone {
    /// The member, by pod name.
    pub member: String,
    /// The UID of the member's volume claim.
    pub claim_uid: String,
}

json_request!(Reclone, "reclone", labels::RECLONE);

/// Forces the election of a member, although acknowledged commits may be lost. It expires with its epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promote {
    /// The member, by pod name.
    pub member: String,
    /// The cluster's `status.epoch` at the time of the request.
    pub epoch: u64,
}

/// A forced promotion loses data, so the user must write out every field.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PromoteFields {
    member: String,
    epoch: u64,
    allow_data_loss: bool,
}

impl Request for Promote {
    const NAME: &'static str = "promote";
    const ANNOTATION: &'static str = labels::PROMOTE;

    fn parse(text: &str) -> Result<Self, RequestError> {
        let PromoteFields { member, epoch, allow_data_loss } = parse_object(text)?;
        allow_data_loss.then_some(Self { member, epoch }).ok_or(RequestError::DataLossNotAllowed)
    }

    fn write(&self) -> String {
        write_object(&PromoteFields { member: self.member.clone(), epoch: self.epoch, allow_data_loss: true })
    }
}

/// Replaces all pods, once for each new value. Any text will do; the manual uses the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restart(pub String);

text_request!(Restart, "restarted-at", labels::RESTARTED_AT);

/// Replaces the certificate authority, once for each new value. Any text will do; the manual uses the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RotateCa(pub String);

text_request!(RotateCa, "rotate-ca", labels::ROTATE_CA);

/// Replaces the volumes that are larger than the spec says or of another class, once for each new value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceVolumes(pub String);

text_request!(ReplaceVolumes, "replace-volumes", labels::REPLACE_VOLUMES);

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_form<R: Request + PartialEq + std::fmt::Debug>(request: &R, text: &str) {
        assert_eq!(request.write(), text);
        assert_eq!(&R::parse(text).unwrap(), request);
        assert_eq!(R::ANNOTATION, format!("{}/{}", crate::GROUP, R::NAME));
    }

    #[test]
    fn each_request_has_its_documented_form() {
        assert_form(&Switchover { epoch: 7, to: None }, r#"{"epoch":7}"#);
        assert_form(&Switchover { epoch: 7, to: Some("pg-1".into()) }, r#"{"epoch":7,"to":"pg-1"}"#);
        let reclone = Reclone { member: "pg-2".into(), claim_uid: "u".into() };
        assert_form(&reclone, r#"{"member":"pg-2","claimUid":"u"}"#);
        let promote = Promote { member: "pg-1".into(), epoch: 7 };
        assert_form(&promote, r#"{"member":"pg-1","epoch":7,"allowDataLoss":true}"#);
        assert_form(&Restart("now".into()), "now");
        assert_form(&ReplaceVolumes("now".into()), "now");
        assert_form(&RotateCa("now".into()), "now");
    }

    #[test]
    fn a_typing_mistake_is_never_read_as_another_request() {
        let long = format!(r#"{{"epoch":7,"to":"{}"}}"#, "x".repeat(MAX_LENGTH));
        for (text, why) in [
            ("pg-1", "not a JSON object"),
            ("[7]", "not a JSON object"),
            (r#"{"to":"pg-1"}"#, "missing field `epoch`"),
            (r#"{"epoch":7,"too":"pg-1"}"#, "unknown field `too`"),
            (r#"{"epoch":"7"}"#, "invalid type"),
            (r#"{"epoch":-7}"#, "invalid value"),
            (r#"{"epoch":7,"to":"pg-1","to":"pg-2"}"#, "duplicate field"),
            (&long, "longer than 512 bytes"),
        ] {
            let error = Switchover::parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
        for (text, why) in [
            (r#"{"member": "pg-1", "epoch": 7}"#, "missing field `allowDataLoss`"),
            (r#"{"member": "pg-1", "epoch": 7, "allowDataLoss": false}"#, "allowDataLoss is not true"),
            (r#"{"member": "pg-1", "allowDataLoss": true}"#, "missing field `epoch`"),
            (r#"{"member": "pg-1", "epoch": 7, "allowDataLoss": true, "after": 1}"#, "unknown field"),
        ] {
            let error = Promote::parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
