//! Sets up a source and an empty member, and runs an import that a test can pause after any step.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use ha::Names;
use import::{
    ForeignServer, ImportError, ImportPlan, ImportProgress, ImportReport, ImportedDatabase, SslMode,
    password_file_content,
};
use postgres::files::durable;
use postgres::{Session, steps};

use crate::common::{COPY_TIMEOUT, PgLab, PgMember, TestQueries, wait_until};

pub(super) const PASSWORD: &str = r"it's a:secret\";

thread_local! {
    /// The step after which the import on this thread is to pause, until it has taken that step.
    static AWAITED_STEP: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Uses up the task's budget, so that the import yields at its next wait even if the answer is already there.
fn pause_if_awaited(_: steps::StepKind, step: &str) {
    if AWAITED_STEP.get() == Some(step) {
        AWAITED_STEP.set(None);
        for _ in 0..=u8::MAX {
            let _ = pin!(tokio::task::coop::consume_budget()).poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

pub(super) struct ImportLab {
    pub(super) source: PgMember,
    pub(super) target: PgMember,
    pub(super) plan: ImportPlan,
    pub(super) progress: Arc<Mutex<Vec<ImportProgress>>>,
    targets: u64,
}

impl ImportLab {
    /// The source has the empty database `shop`. The plan logs in as its owner `shop`, who is no superuser.
    pub(super) async fn new(lab: &Arc<PgLab>) -> Self {
        let mut source = PgMember::primary(lab, 1).await;
        source.set_names(Names::Alone).await;
        source.sql(&format!("CREATE ROLE shop LOGIN PASSWORD $${PASSWORD}$$")).await;
        source.sql("CREATE DATABASE shop OWNER shop").await;
        let password_file = lab.path().join("pgpass");
        durable::write(&password_file, &password_file_content(PASSWORD.as_bytes()).unwrap(), 0o600).unwrap();
        let plan = ImportPlan {
            source: ForeignServer {
                host: "127.0.0.1".into(),
                port: source.layout.port(),
                user: "shop".into(),
                ssl_mode: SslMode::VerifyCa,
                password_file: Some(password_file),
                authority: Some(lab.server_tls.authority.clone()),
                client_certificate: None,
            },
            databases: vec![ImportedDatabase { source: "shop".into(), target: "shop".into() }],
            database: "shop".into(),
            owner: "shop".into(),
            exclude_schemas: Vec::new(),
            exclude_extensions: Vec::new(),
            jobs: 2,
            trust_roles: Vec::new(),
        };
        Self { source, target: empty_member(lab, 10).await, plan, progress: Arc::default(), targets: 1 }
    }

    /// Each attempt needs an empty member.
    pub(super) async fn renew_target(&mut self) {
        self.target = empty_member(&self.source.lab, 10 + self.targets).await;
        self.targets += 1;
    }

    /// A session of the application in the source's `shop`, without a timeout for locks.
    pub(super) async fn application(&self) -> Session {
        let session = self.source.session_in("shop").await;
        session.sql("SET ROLE shop; SET search_path = public; SET lock_timeout = 0").await;
        session
    }

    pub(super) async fn import(&self) -> Result<ImportReport, ImportError> {
        self.begin().finish().await
    }

    pub(super) fn begin(&self) -> PausedImport {
        steps::set_watcher(pause_if_awaited);
        let (plan, layout) = (self.plan.clone(), self.target.layout.clone());
        let (binaries, seen) = (self.target.lab.binaries.clone(), Arc::clone(&self.progress));
        PausedImport(Box::pin(async move {
            plan.run(&binaries, &layout, &|progress| seen.lock().unwrap().push(progress)).await
        }))
    }

    /// Begins an import whose pipe waits at the table `t` until the returned session ends.
    pub(super) async fn stuck_in_rows(&self) -> (PausedImport, Session) {
        let mut import = self.begin();
        import.run_past("export a snapshot").await;
        import.run_past("look for provided functions").await;
        let obstacle = self.target.session_in("shop").await;
        obstacle.sql("BEGIN; LOCK public.t IN EXCLUSIVE MODE").await;
        import.run_past("pg_restore has begun").await;
        let waits = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
        wait_until("the pipe waits", async || obstacle.get(waits).await).await;
        (import, obstacle)
    }

    pub(super) async fn wait_until_source_is_left(&self) {
        let none = "SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'matriarch_import'";
        let session = self.source.session().await;
        wait_until("the import has no session on the source", async || session.get(none).await).await;
    }
}

async fn empty_member(lab: &Arc<PgLab>, number: u64) -> PgMember {
    let mut member = PgMember::new(lab, number);
    member.start_empty().await;
    member.set_names(Names::Alone).await;
    member
}

/// An import that advances only inside these methods. Its programs keep running in between.
pub(super) struct PausedImport(Pin<Box<dyn Future<Output = Result<ImportReport, ImportError>> + Send>>);

impl PausedImport {
    pub(super) async fn run_past(&mut self, step: &'static str) {
        AWAITED_STEP.set(Some(step));
        let reached = std::future::poll_fn(|context| {
            let polled = self.0.as_mut().poll(context);
            assert!(polled.is_pending(), "the import has ended before {step:?}: {polled:?}");
            if AWAITED_STEP.get().is_none() { Poll::Ready(()) } else { Poll::Pending }
        });
        tokio::time::timeout(COPY_TIMEOUT, reached).await.expect(step);
    }

    pub(super) async fn finish(self) -> Result<ImportReport, ImportError> {
        tokio::time::timeout(COPY_TIMEOUT, self.0).await.expect("the import ends")
    }
}

/// The error as a user reads it.
pub(super) fn message_of(error: &ImportError) -> String {
    let chain = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let message = chain.map(ToString::to_string).collect::<Vec<_>>().join(": ");
    println!("{message}");
    message
}
