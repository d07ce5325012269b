//! Asks the new version about the parameters of pools. Their members take no part in the conversion, so they would
//! meet a refused parameter only when there is no way back.

use super::directories::exclusively;
use super::{Converter, DataObstacle, NewPrograms, UpgradeError, excerpts};
use crate::files::durable;
use crate::settings::{ServerSettingsError, UserParameters};

/// What one pool sets in addition to the cluster's parameters.
#[derive(Debug, Clone)]
pub struct PoolParameters {
    pub name: String,
    pub parameters: UserParameters,
}

impl<P: NewPrograms> Converter<'_, P> {
    /// Starts no server, because a pool may be sized for more memory than the leader's pod has.
    pub(super) async fn try_pool(&self, pool: &PoolParameters) -> Result<Option<DataObstacle>, UpgradeError> {
        let content = pool.parameters.render(self.new.major()).map_err(ServerSettingsError::from)?;
        let file = self.layout.upgrade_work().join("pool.conf");
        let postgres = self
            .program("postgres")
            .flags("-C max_connections")
            .path("-D", &self.layout.upgrade_work())
            .option("-c", format_args!("config_file={}", file.display()));
        let log = postgres.output.clone();
        exclusively(self.layout, move |_| Ok(durable::replace_if_changed(&file, content.as_bytes(), 0o600)?))
            .await?;
        match self.run_program(postgres).await {
            Err(UpgradeError::Failed { .. }) => {
                let why = exclusively(self.layout, move |_| Ok(excerpts::of_server(&log))).await?;
                Ok(Some(DataObstacle::PoolParameters { pool: pool.name.clone(), why }))
            }
            other => other.map(|()| None),
        }
    }
}
