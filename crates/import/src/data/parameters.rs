//! Gives the cluster those of the source server's parameters that change the answers of queries (decision 145).
//!
//! They replace what `initdb` has chosen, so they stay with the data, and `spec.postgres.parameters` overrides them.

use postgres::Session;
use postgres::files::durable;
use postgres::server::session::{SqlError, column};
use postgres::settings::{INITDB_CHOICES, line, replace_initdb_choices};

use crate::ImportFailure;
use crate::foreign::ServerSetting;
use crate::globals::Changes;
use crate::target::TargetDatabase;

const WHAT: &str = "compare the parameters";

/// This session overrides some parameters, so their values come from the files.
const DIFFERENT: &str = "
    SELECT name, theirs FROM unnest($1::text[], $2::text[]) source (name, theirs) JOIN pg_settings s USING (name)
     WHERE category ~ '^(Client Connection Defaults|Version and Platform)'
       AND theirs <> CASE WHEN s.source <> 'client' THEN setting ELSE coalesce(
               (SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = lower(s.name)
                 ORDER BY seqno DESC LIMIT 1), boot_val) END
     ORDER BY 1";

/// Notes the values that it has taken, and the other differences.
pub(super) async fn adopt(
    settings: &[ServerSetting],
    target: TargetDatabase<'_>,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    let (names, values): (Vec<_>, Vec<_>) =
        settings.iter().filter(|it| is_of_server(it)).map(|it| (&it.name, &it.value)).unzip();
    let session = target.session().await?;
    let (mut lines, mut taken, mut left) = (String::new(), Vec::new(), Vec::new());
    for row in &session.rows(WHAT, DIFFERENT, &[&names, &values]).await? {
        let (name, value): (String, String) = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
        let is_taken = is_kept(&name)
            && is_usable(&session, &name, &value).await?
            && line(&mut lines, &name.to_ascii_lowercase(), &value).is_ok();
        let list = if is_taken { &mut taken } else { &mut left };
        list.push(format!("{name}: {value}"));
    }
    if !lines.is_empty() {
        let data = target.layout.data();
        durable::run_off_thread(&data.clone(), move || replace_initdb_choices(&data, &lines)).await?;
    }
    changes.note_each(
        target.name,
        &taken,
        "as in the whole cluster, these parameters have the source's values, unless spec.postgres.parameters sets them",
    );
    changes.note_each(
        target.name,
        &left,
        "queries may answer differently until spec.postgres.parameters has the source's values",
    );
    Ok(())
}

fn is_kept(name: &str) -> bool {
    INITDB_CHOICES.iter().any(|kept| kept.eq_ignore_ascii_case(name))
}

/// A built-in default counts too where `initdb` may have chosen another value, as for the text search.
fn is_of_server(setting: &ServerSetting) -> bool {
    match setting.source.as_str() {
        "configuration file" | "command line" | "environment variable" => true,
        "default" => is_kept(&setting.name),
        _ => false,
    }
}

/// The server would not start with a value that it refuses, such as a locale that the image lacks. The time
/// zone `localtime` is accepted, but means another one here.
async fn is_usable(session: &Session, name: &str, value: &str) -> Result<bool, SqlError> {
    match session.rows("try a parameter", "SELECT set_config($1, $2, true)", &[&name, &value]).await {
        Ok(_) => Ok(value != "localtime"),
        Err(error)
            if error
                .code()
                .is_some_and(|state| ["22", "3F"].iter().any(|it| state.code().starts_with(it))) =>
        {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
