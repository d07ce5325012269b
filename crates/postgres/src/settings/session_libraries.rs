//! Tries the libraries that users load into each session. PostgreSQL accepts any name in its configuration, and
//! then refuses every login but the agent's, which loads none. Tested by `parameters-missing-library` in the
//! layer `agent`.

use std::time::Duration;

use super::UserParameters;
use crate::files::layout::Layout;
use crate::server::session::{ConnectError, Session, SessionOptions};

const TIMEOUT: Duration = Duration::from_secs(5);
const PARAMETERS: [&str; 2] = ["session_preload_libraries", "local_preload_libraries"];

/// Returns why no client can log in to the running server with these parameters, if that is so.
pub async fn find_login_failure(
    layout: &Layout,
    user: &UserParameters,
) -> Result<Option<String>, ConnectError> {
    for name in PARAMETERS {
        let Some(libraries) = user.get(name) else { continue };
        let options = SessionOptions { overrides: &[(name, libraries)], ..SessionOptions::default() };
        if let Err(error) = Session::open_with(layout, TIMEOUT, options).await {
            let Some(refusal) = error.lasting_refusal() else { return Err(error) };
            return Ok(Some(format!("{name} makes every login fail: {}", refusal.message())));
        }
    }
    Ok(None)
}
