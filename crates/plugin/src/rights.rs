//! Makes calls to the API server with a time limit, and names the right that a refused call lacks.

use std::time::Duration;

use kube::client::UpgradeConnectionError;

use crate::outcome::UnansweredWrite;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const FORBIDDEN: u16 = 403;

/// The verb and the resource of an RBAC rule, such as `list pods`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Right(pub(crate) &'static str);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("you may not {}; ask for that right, which the role edit has in a namespace{}", .0.0, .1)]
    Forbidden(Right, String),
    #[error("cannot {}: {}", .0.0, .1.message)]
    Refused(Right, Box<kube::core::Status>),
    #[error("cannot {}: the API server has not answered within {CALL_TIMEOUT:?}", .0.0)]
    Silent(Right),
    #[error("cannot {}: {}", .0.0, .1)]
    Failed(Right, String),
}

impl CallError {
    /// Whether the object exists already, or has changed since it was read.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused(_, status) if status.code == 409)
    }

    /// Whether the API server has refused the call, so that it took no effect and repeating it is no use.
    pub(crate) fn is_definite(&self) -> bool {
        match self {
            Self::Forbidden(..) => true,
            Self::Refused(_, status) => status.code < 500 && status.code != 429,
            Self::Silent(_) | Self::Failed(..) => false,
        }
    }
}

impl Right {
    pub(crate) async fn call<T>(self, call: impl Future<Output = kube::Result<T>>) -> Result<T, CallError> {
        let answer = tokio::time::timeout(CALL_TIMEOUT, Box::pin(call)).await;
        answer.map_err(|_| CallError::Silent(self))?.map_err(|error| match error {
            // A quota or an admission policy answers with the same code, so the server's words are shown too.
            kube::Error::Api(status) if status.code == FORBIDDEN => {
                CallError::Forbidden(self, format!(". Kubernetes says: {}", status.message))
            }
            kube::Error::UpgradeConnection(UpgradeConnectionError::ProtocolSwitch(code))
                if code == FORBIDDEN =>
            {
                CallError::Forbidden(self, String::new())
            }
            kube::Error::Api(status) => CallError::Refused(self, status),
            error => CallError::Failed(self, anyhow::Error::new(error).root_cause().to_string()),
        })
    }

    pub(crate) async fn write<T>(self, call: impl Future<Output = kube::Result<T>>) -> anyhow::Result<T> {
        self.call(call).await.map_err(|error| match error {
            error if error.is_definite() => error.into(),
            error => anyhow::Error::new(error).context(UnansweredWrite),
        })
    }
}
