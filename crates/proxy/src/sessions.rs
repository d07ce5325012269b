//! The running sessions by their cancel keys, and the mailboxes through which other tasks reach them.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::{Rc, Weak};
use std::task::Waker;

use ring::rand::{SecureRandom as _, SystemRandom};
use session::startup::CancelKey;
use session::{Database, RunId};
use tokio::sync::oneshot;

use crate::agents::Route;
use crate::disposable_tables::DisposableTables;

/// What is known of a database outlasts its sessions, unless there are this many databases.
const MAX_DATABASES: usize = 256;

type SharedDatabase = Rc<RefCell<Database>>;

#[derive(Default)]
pub(crate) struct Sessions {
    by_key: RefCell<HashMap<CancelKey, Rc<Mailbox>>>,
    databases: RefCell<HashMap<DatabaseKey, SharedDatabase>>,
    disposable_tables: DisposableTables,
}

#[derive(PartialEq, Eq, Hash)]
pub(crate) struct DatabaseKey {
    /// The scan of a standby, which may lag, must not count for the primary.
    pub(crate) route: Route,
    pub(crate) name: String,
    /// The scan of a dropped database must not count for a new one of its name.
    pub(crate) oid: Option<u32>,
}

pub(crate) enum Notice {
    /// The sender is dropped when the request has had its effect.
    Cancel(oneshot::Sender<()>),
    Confirmed {
        run: RunId,
        open: bool,
    },
    Drain,
    Wake,
}

pub(crate) struct Mailbox {
    pub(crate) key: CancelKey,
    pub(crate) database: SharedDatabase,
    notices: RefCell<VecDeque<Notice>>,
    waker: RefCell<Waker>,
    is_draining: Cell<bool>,
    pub(crate) may_hold_locks: Cell<bool>,
}

impl Sessions {
    pub(crate) fn new(disposable_tables: DisposableTables) -> Self {
        Self { disposable_tables, ..Self::default() }
    }

    /// The new session's cancel key has a random secret. It begins with the process id of `server_key`, which
    /// drivers compare with `pg_backend_pid()` and with the sender of a notification. Without one, the id is
    /// that of no process, so that terminating it hits no other client of a pool.
    pub(crate) fn add(
        &self,
        database: DatabaseKey,
        server_key: Option<&CancelKey>,
        secret: usize,
    ) -> Option<Rc<Mailbox>> {
        let mut by_key = self.by_key.borrow_mut();
        let random_key = || {
            let mut random = vec![0; 4 + secret];
            SystemRandom::new().fill(&mut random).ok()?;
            match server_key {
                Some(key) => random[..4].copy_from_slice(key.bytes().get(..4)?),
                None => random[0] = random[0] & 0x3f | 0x40,
            }
            CancelKey::new(&random)
        };
        let key = std::iter::from_fn(random_key).find(|key| !by_key.contains_key(key))?;
        let mut databases = self.databases.borrow_mut();
        if databases.len() >= MAX_DATABASES {
            databases.retain(|_, database| Rc::strong_count(database) > 1);
        }
        let database = databases.entry(database).or_insert_with_key(|key| {
            let tables = self.disposable_tables.in_database(&key.name);
            Rc::new(RefCell::new(Database::with_disposable_tables(tables)))
        });
        let mailbox = Rc::new(Mailbox {
            key: key.clone(),
            database: Rc::clone(database),
            notices: RefCell::default(),
            waker: RefCell::new(Waker::noop().clone()),
            is_draining: Cell::new(false),
            may_hold_locks: Cell::new(false),
        });
        by_key.insert(key, Rc::clone(&mailbox));
        Some(mailbox)
    }

    pub(crate) fn remove(&self, mailbox: &Mailbox) {
        self.by_key.borrow_mut().remove(&mailbox.key);
        mailbox.notices.take();
    }

    pub(crate) fn find(&self, key: &CancelKey) -> Option<Rc<Mailbox>> {
        self.by_key.borrow().get(key).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Weak<Mailbox>> {
        let by_key = self.by_key.borrow();
        by_key.values().map(Rc::downgrade).collect()
    }

    /// Makes the sessions of `database` scan it again.
    pub(crate) fn outdate(&self, database: &str) {
        for route in [Route::Write, Route::Read] {
            self.outdate_route(route, database);
        }
    }

    pub(crate) fn outdate_route(&self, route: Route, name: &str) {
        for (key, database) in self.databases.borrow().iter() {
            if key.route == route && key.name == name {
                database.borrow_mut().outdate();
            }
        }
    }

    /// Lets every session see the current runs.
    pub(crate) fn wake_all(&self) {
        self.by_key.borrow().values().for_each(|mailbox| mailbox.waker.borrow().wake_by_ref());
    }

    pub(crate) fn wake_others_of_database(&self, sender: &Rc<Mailbox>) {
        for mailbox in self.by_key.borrow().values() {
            if Rc::ptr_eq(&mailbox.database, &sender.database) && !Rc::ptr_eq(mailbox, sender) {
                mailbox.post(Notice::Wake);
            }
        }
    }
}

impl Mailbox {
    pub(crate) fn post(&self, notice: Notice) {
        self.notices.borrow_mut().push_back(notice);
        self.waker.borrow().wake_by_ref();
    }

    /// Returns whether this is news for the session.
    pub(crate) fn drain(&self) -> bool {
        let is_news = !self.is_draining.replace(true);
        if is_news {
            self.post(Notice::Drain);
        }
        is_news
    }

    pub(crate) fn set_waker(&self, waker: &Waker) {
        self.waker.borrow_mut().clone_from(waker);
    }

    pub(crate) fn take(&self) -> Option<Notice> {
        self.notices.borrow_mut().pop_front()
    }
}
