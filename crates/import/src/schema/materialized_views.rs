//! Prepares for materialized views, whose rows are not copied but computed again after all others have arrived.

use postgres::server::quoting::{quote_identifier, quote_literal};
use postgres::server::session::{SqlError, column};
use serde::Deserialize;

use crate::ImportFailure;
use crate::foreign::{ForeignError, ForeignSession};
use crate::target::TargetDatabase;

/// `date_trunc`, `to_tsvector` and `current_setting` give other rows under other settings.
const ON_SOURCE: &str = "
    SELECT ARRAY(SELECT format('%s.%s', schemaname, matviewname) FROM pg_matviews WHERE ispopulated) AS filled,
           ARRAY(SELECT jsonb_build_array(name, setting) FROM pg_settings
                 WHERE name IN ('TimeZone', 'default_text_search_config')
                 UNION ALL
                 SELECT jsonb_build_array(option_name, option_value)
                 FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, pg_options_to_table(setconfig)
                 WHERE datname = current_database() AND setrole = 0 AND option_name LIKE '%.%') AS settings";

/// `pg_restore` has created each view after those that it reads. The server quotes the names.
const IN_ORDER: &str = "
    SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'm' AND format('%s.%s', nspname, relname) = ANY ($1) ORDER BY c.oid";

/// The classes of SQLSTATEs that rows cannot cure: unknown names, missing rights, and unusable foreign servers.
const LASTING_ERRORS: [&str; 5] = ["42", "3F", "08", "28", "2F003"];

#[derive(Deserialize)]
pub(crate) struct MaterializedViews {
    filled: Vec<String>,
    settings: Vec<(String, String)>,
}

impl MaterializedViews {
    pub(crate) async fn read(session: &mut ForeignSession) -> Result<Self, ForeignError> {
        session.row("list the materialized views", ON_SOURCE, &[]).await
    }

    /// Gives new sessions in `target` the source's settings while `work` runs.
    pub(crate) async fn with_settings(
        &self,
        target: TargetDatabase<'_>,
        work: impl Future<Output = Result<(), ImportFailure>>,
    ) -> Result<(), ImportFailure> {
        const WHAT: &str = "choose the settings for materialized views";
        if self.filled.is_empty() {
            return work.await;
        }
        let (session, database) = (target.session().await?, quote_identifier(target.name)?);
        for (name, value) in &self.settings {
            let parts = name.split('.').map(quote_identifier).collect::<Result<Vec<_>, _>>()?;
            let statement =
                format!("ALTER DATABASE {database} SET {} = {}", parts.join("."), quote_literal(value)?);
            match session.secret_batch(WHAT, &statement).await {
                Err(error) if error.code().is_some() => {
                    tracing::warn!(
                        name,
                        "materialized views are filled without a setting that is refused here"
                    );
                }
                other => other?,
            }
        }
        work.await?;
        Ok(session.batch(WHAT, &format!("ALTER DATABASE {database} RESET ALL")).await?)
    }

    /// Fills the views from empty tables. A view may be slow there or divide by zero, which proves nothing.
    pub(crate) async fn try_filling(&self, target: TargetDatabase<'_>) -> Result<(), ImportFailure> {
        const WHAT: &str = "try a materialized view";
        let session = target.session().await?;
        let views = session.rows(WHAT, IN_ORDER, &[&self.filled]).await?;
        session.secret_batch(WHAT, "SET statement_timeout = '2s'").await?;
        for row in &views {
            let view: String = column(WHAT, row, 0)?;
            let filled = session.batch(WHAT, &format!("REFRESH MATERIALIZED VIEW {view}")).await;
            if let Err(SqlError::Failed { source, .. }) = &filled
                && let Some(error) = source.as_db_error()
            {
                if LASTING_ERRORS.iter().any(|class| error.code().code().starts_with(class)) {
                    let (view, message) = (text::printable(&view), text::printable(error.message()));
                    return Err(ImportFailure::MaterializedView { view, message });
                }
            } else {
                filled?;
            }
        }
        Ok(())
    }
}
