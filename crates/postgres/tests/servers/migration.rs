//! Tests the exact commands of `docs/migrate.md`, which move a database from plain PostgreSQL into a member.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;

use postgres::passwords::{self, Account};

use crate::common::{PgLab, PgMember, TIMEOUT, any_of, each_major};
use crate::stock::Stock;

/// The test runs this page's `sh` blocks in order. The blocks expect connection strings in `$OLD` and `$NEW`.
const PAGE: &str = include_str!("../../../../docs/migrate.md");
const SOURCE: &str = include_str!("migration/source.sql");

/// Runs shell scripts against the old and the new server. Clients and servers have the same major version.
struct MigrationShell {
    lab: Arc<PgLab>,
    directory: PathBuf,
    old: String,
    new: String,
}

impl MigrationShell {
    /// Runs a script and returns its output. The script must succeed without warnings.
    async fn run(&self, script: &str) -> String {
        let programs = self.lab.binaries.program("psql");
        let run = tokio::process::Command::new("/bin/sh")
            .args(["-euc", script])
            .current_dir(&self.directory)
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", programs.parent().unwrap().display()))
            .env("OLD", &self.old)
            .env("NEW", &self.new)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(TIMEOUT, run).await.expect("ends in time").unwrap();
        let complaints = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.success() && complaints.is_empty(),
            "{script}\n{}: {complaints}",
            output.status
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Like `run`, but drops psql's backslash commands. A dump's `\restrict` has a new random key each time.
    async fn dump(&self, script: &str) -> Vec<String> {
        let text = self.run(script).await;
        text.lines().filter(|line| !line.starts_with('\\')).map(str::to_owned).collect()
    }
}

fn commands(page: &str) -> impl Iterator<Item = &str> {
    page.split("\n```sh\n").skip(1).map(|rest| rest.split_once("\n```").unwrap().0)
}

each_major!(a_database_of_a_stock_server_moves_in_without_an_error, async |lab| {
    lab.make_locale("en_US").await;
    let old = Stock::start(&lab, &["--locale=en_US.utf8"]).await;
    let mut new = PgMember::primary(&lab, 1).await;
    let standby = PgMember::standby_of(&mut new, 2).await;
    new.set_names(any_of(&[&standby])).await;
    new.create_application("shop", "its new password").await;
    passwords::apply(&new.session().await, Account::Superuser, "secret").await.unwrap();

    let directory = lab.path().join("client");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("source.sql"), SOURCE).unwrap();
    let address = format!("host=127.0.0.1 port={} sslmode=require", new.layout.port());
    let client = MigrationShell {
        lab: lab.clone(),
        directory,
        old: format!("host={} user=postgres", old.socket().display()),
        new: format!("{address} user=postgres password=secret"),
    };
    client
        .run("PGOPTIONS='-c client_min_messages=error' psql -Xqv ON_ERROR_STOP=1 -f source.sql \"$OLD\"")
        .await;

    for command in commands(PAGE) {
        client.run(command).await;
    }

    let dump = |server| format!("pg_dump --create --no-tablespaces \"${server} dbname=shop\"");
    let (theirs, ours) = (client.dump(&dump("OLD")).await, client.dump(&dump("NEW")).await);
    let first = theirs.iter().zip(&ours).find(|(theirs, ours)| theirs != ours);
    assert!(theirs == ours, "{} lines became {}; the first that differ: {first:?}", theirs.len(), ours.len());

    let roles = client.dump("pg_dumpall --roles-only -d \"$NEW\"").await;
    for line in client.dump("cat roles.sql").await {
        assert!(roles.contains(&line), "{line}");
    }

    let words = "SELECT count(*) FROM catalogue.articles WHERE to_tsvector(body) @@ to_tsquery('run')";
    let search =
        format!("psql -XAtc \"{words}\" \"{address} user=shop password='its new password' dbname=shop\"");
    assert_eq!(client.run(&search).await, "100\n");
});
