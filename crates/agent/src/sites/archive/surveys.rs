//! Surveys each store by itself, for a promotion or for a member that needs a backup.
//!
//! A promotion asks only once where the archive ends, which fixes its goal even if the partner still writes.
//! The backups are listed again and again, because they come and go, and a listing may fail.

use std::sync::Arc;
use std::time::Duration;

use api::Repository;
use futures::future::join_all;
use ha::site::StartNotice;
use tokio::time::sleep;

use super::answers::{Extent, Question, RETRY_PERIOD, Survey, Surveys};
use super::contents::{Contents, read_contents, read_last_segment};
use super::{Store, unless_silent};
use crate::clock;
use crate::sites::{SiteConfig, SiteContext};

const TICK: Duration = Duration::from_millis(200);
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(in crate::sites) async fn keep_surveying(context: Arc<SiteContext>, config: Arc<SiteConfig>) {
    loop {
        let Some(question) = current_question(&context, &config) else {
            // A restore that has just been ordered still reads the last answers.
            sleep(TICK).await;
            context.site.facts.send_if_modified(|facts| facts.surveys.take().is_some());
            continue;
        };
        let asked = Survey { heard_at: clock::now(), ..Survey::default() };
        let stores = config.stores.iter().map(|it| (it.name.clone(), asked.clone())).collect();
        context.site.update(|facts| {
            facts.surveys = Some(Surveys { question: question.clone(), stores });
            if question.requested_at.is_some() {
                facts.failed_backups.forget();
            }
        });
        let asking = async {
            join_all(config.stores.iter().map(|spec| survey(&context, spec, &question))).await;
            std::future::pending::<()>().await;
        };
        let is_outdated = async {
            while current_question(&context, &config).as_ref() == Some(&question) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            () = asking => {}
            () = is_outdated => {}
        }
    }
}

fn current_question(context: &SiteContext, config: &SiteConfig) -> Option<Question> {
    let orders = context.site.duties.borrow().orders;
    if orders.catch_up.is_none() && !orders.looks_for_backup {
        return None;
    }
    let record = context.protocol.last_known_record()?;
    let source = match orders.catch_up {
        Some(_) => context.promise.get().promotion_source(&record)?.clone(),
        None => record.start_notice()?.clone(),
    };
    let is_restorable = i32::from(source.tenure.major) == config.version;
    is_restorable.then(|| Question { source, requested_at: orders.catch_up.map(|it| it.since) })
}

async fn survey(context: &SiteContext, spec: &Repository, question: &Question) {
    let store = Store::new(spec.clone(), "search");
    let mut surveyor = Surveyor { context, store, source: &question.source };
    if question.requested_at.is_some() {
        surveyor.survey_once().await;
        sleep(SEARCH_INTERVAL).await;
    }
    loop {
        let contents = surveyor.read_contents().await;
        surveyor.note(|survey| survey.update(contents, question));
        sleep(SEARCH_INTERVAL).await;
    }
}

struct Surveyor<'a> {
    context: &'a SiteContext,
    store: Store,
    source: &'a StartNotice,
}

impl Surveyor<'_> {
    /// The extent is published first, because a current copy needs no more than that.
    async fn survey_once(&mut self) {
        let retries_end = clock::now().after(RETRY_PERIOD);
        let extent = loop {
            // A store that keeps failing halfway must not renew the promotion's patience for ever.
            match self.read_extent(clock::now() < retries_end).await {
                Ok(extent) => break extent,
                Err(error) => self.note_failure(&format!("{error:#}")),
            }
            sleep(RETRY_PAUSE).await;
        };
        self.note(|survey| survey.extent = extent);

        let retries_end = clock::now().after(RETRY_PERIOD);
        let mut contents = self.read_contents().await;
        while contents.error.is_some() && clock::now() < retries_end {
            sleep(RETRY_PAUSE).await;
            contents = self.read_contents().await;
        }
        self.note(|survey| survey.contents = Some(contents));
    }

    async fn read_extent(&mut self, shows_progress: bool) -> anyhow::Result<Extent> {
        let root = self.store.open(&self.context.backups).await?;
        let on_answer = || {
            if shows_progress {
                self.note(|_| {});
            }
        };
        Ok(read_last_segment(&root, self.source, on_answer).await?.map_or(Extent::Empty, Extent::Until))
    }

    async fn read_contents(&mut self) -> Contents {
        let source = self.source;
        let read = match self.store.open(&self.context.backups).await {
            Ok(root) => unless_silent(&root, None, async { Ok(read_contents(&root, source).await) }).await,
            Err(error) => Err(error),
        };
        let contents = read
            .unwrap_or_else(|error| Contents { error: Some(format!("{error:#}")), ..Contents::default() });
        match &contents.error {
            Some(error) => self.note_failure(error),
            None => self.store.is_failing = false,
        }
        contents
    }

    fn note_failure(&mut self, error: &str) {
        if !std::mem::replace(&mut self.store.is_failing, true) {
            tracing::warn!(repository = self.store.name(), error, "the active site's archive cannot be read");
        }
    }

    /// Publishes an answer of the store.
    fn note(&self, change: impl FnOnce(&mut Survey)) {
        self.context.site.update(|facts| {
            if let Some(survey) = facts.surveys.as_mut().and_then(|it| it.stores.get_mut(self.store.name())) {
                if survey.contents.is_none() {
                    survey.heard_at = clock::now();
                }
                change(survey);
            }
        });
    }
}
