//! Generates what clients send, in the styles of real drivers.

mod careless;
mod early_tickets;
mod without_id;

use std::time::Duration;

use crate::backend::{Durability, Migration};
use crate::client::Step;
use crate::dice::Dice;
use crate::protocol::Message;
use crate::sql;
use crate::table::BUFFER;

/// More than the proxy may buffer.
pub const LARGE: usize = 200_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Driver {
    /// psql and psycopg2: only simple queries.
    Simple,
    /// libpq's `PQexecParams`: the unnamed statement.
    Libpq,
    /// Named statements, and `BEGIN` in one request with the first statement.
    Jdbc,
    /// Parse, Describe and Flush, and the rest when that has been answered.
    Asyncpg,
    /// Several requests without waiting.
    Pipeline,
}

/// The workloads of this seed and of higher ones use transaction pooling.
pub const FIRST_POOLED_SEED: u64 = 1_000_000;

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub struct Workload {
    /// Whether the database has a function that changes a setting from the start.
    pub has_function: bool,
    /// Any write may then have committed on another server.
    pub has_dblink: bool,
    /// The proxy has `resolveCommits: false`.
    pub omits_tickets: bool,
    /// The proxy has `mode: transaction`.
    pub is_pooled: bool,
    pub durability: Durability,
    /// See [`crate::backend::Store::logs_late`].
    pub logs_late: bool,
    /// See [`crate::backend::Store::hides_views`].
    pub hides_views: bool,
    pub steps: Vec<Step>,
    /// Another session of the same database, which only reads. It may take the scans.
    pub neighbour: Vec<Step>,
}

impl Workload {
    pub fn generate(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let driver =
            dice.pick(&[Driver::Simple, Driver::Libpq, Driver::Jdbc, Driver::Asyncpg, Driver::Pipeline]);
        let (has_function, episodes) = (dice.one_in(6), 2 + dice.below(4));
        let mut writer =
            Writer { dice, driver, steps: Vec::new(), batch: Vec::new(), names: Vec::new(), serial: 0 };
        for _ in 0..episodes {
            writer.episode();
            if writer.dice.one_in(3) {
                writer.statement(sql::PROBE);
            }
            if writer.dice.one_in(3) {
                let pause = writer.dice.pick(&[1, 100, 100, 5_000, 70_000]);
                writer.step(Step::Pause(Duration::from_millis(pause)));
            }
        }
        writer.use_statement_again();
        writer.statement(sql::PROBE);
        writer.end_batch();
        let visit = |pause| [Step::query("SELECT 7"), Step::Pause(Duration::from_millis(pause))];
        let neighbour =
            if writer.dice.one_in(4) { [50, 900, 61_000, 0].map(visit).concat() } else { Vec::new() };
        let has_dblink = neighbour.is_empty() && writer.dice.one_in(5) && seed % 10 != 3;
        let omits_tickets = writer.dice.one_in(5);
        if writer.dice.one_in(8) {
            let texts = ["BEGIN", &sql::insert(901), "COMMIT", "SELECT 7"];
            let messages = texts.iter().flat_map(|text| unnamed(text, &[])).chain([Message::sync()]);
            writer.steps.push(Step::send(messages.collect::<Vec<_>>()));
        }
        if writer.dice.one_in(3) {
            writer.careless_block();
        }
        if seed % 10 == 6 {
            writer.resting_blocks();
        } else if seed % 10 == 9 {
            writer.notifications();
        } else if seed % 10 == 3 {
            writer.read_alone_and_in_block(sql::NOTIFYING_VIEW);
            writer.read_without_guard(sql::NOTIFYING_VIEW);
        } else if seed % 10 == 8 {
            writer.early_tickets();
        } else if seed % 10 == 4 {
            for view in [sql::NOTIFYING_VIEW, sql::WRITING_VIEW, sql::SETTING_VIEW] {
                writer.read_alone_and_in_block(view);
            }
        }
        let durability = match seed % 10 {
            1 => Durability::Unlogged,
            7 => Durability::Lowered,
            _ => Durability::Full,
        };
        // A pool loses the state that a function sets before a scan has found it.
        let hides_function = writer.steps.iter().any(Step::creates_function);
        let is_pooled = seed >= FIRST_POOLED_SEED && !hides_function;
        Self {
            has_function,
            has_dblink,
            omits_tickets,
            is_pooled,
            durability,
            logs_late: seed % 10 == 5,
            hides_views: ![1, 2, 4].contains(&(seed % 10)),
            steps: writer.steps,
            neighbour,
        }
    }

    pub fn mentions(&self, text: &str) -> bool {
        let has_text =
            |message: &Message| message.body.windows(text.len()).any(|part| part == text.as_bytes());
        self.steps
            .iter()
            .any(|step| matches!(step, Step::Send { messages, .. } if messages.iter().any(has_text)))
    }

    pub fn resolves_commits(&self) -> bool {
        !self.omits_tickets && !self.has_dblink
    }
}

/// Parse, Bind, Describe and Execute of the unnamed statement.
pub fn unnamed(text: impl AsRef<[u8]>, values: &[String]) -> Vec<Message> {
    vec![
        Message::parse("", text),
        Message::bind("", "", values),
        Message::describe(b'P', ""),
        Message::execute("", 0),
    ]
}

struct Writer {
    dice: Dice,
    driver: Driver,
    steps: Vec<Step>,
    /// The messages of the next step.
    batch: Vec<Message>,
    /// The texts that have a named statement, with its name and values.
    names: Vec<(String, String, Vec<String>)>,
    serial: u32,
}

impl Writer {
    fn episode(&mut self) {
        match self.dice.below(24) {
            0..=2 => self.read(),
            3 | 4 => self.write(),
            5..=9 => self.block(),
            10..=12 => self.setting(),
            13 | 14 => self.pinning_object(),
            15 => self.sql_prepared(),
            16 => self.pool_reset(),
            17 => self.function(),
            18 => self.copy(),
            19 => self.large(),
            20 => self.several(),
            21 => self.protocol_prepared(),
            22 => self.changed_result(),
            _ => self.rare(),
        }
    }

    fn next(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    fn step(&mut self, step: Step) {
        self.end_batch();
        self.steps.push(step);
    }

    fn end_batch(&mut self) {
        if !self.batch.is_empty() {
            self.steps.push(Step::send(std::mem::take(&mut self.batch)));
        }
    }

    /// Ends a request with this message. Only a pipeline goes on without the answer.
    fn finish(&mut self, last: Message) {
        self.batch.push(last);
        if self.driver != Driver::Pipeline || self.dice.one_in(4) {
            self.end_batch();
        }
    }

    fn simple(&mut self, text: &str) {
        self.finish(Message::query(text));
    }

    fn statement(&mut self, text: &str) {
        if self.driver == Driver::Simple {
            self.simple(text);
        } else {
            self.extended(text, &[]);
            self.finish(Message::sync());
        }
    }

    /// Most drivers send these as simple queries.
    fn control(&mut self, text: &str) {
        if self.driver == Driver::Jdbc || self.dice.one_in(4) {
            self.statement(text);
        } else {
            self.simple(text);
        }
    }

    fn extended(&mut self, text: &str, values: &[String]) {
        // A named `EXECUTE` would keep the result type of an earlier `PREPARE`.
        if !matches!(self.driver, Driver::Jdbc | Driver::Asyncpg) || text.starts_with("EXECUTE") {
            self.batch.extend(unnamed(text, values));
            return;
        }
        let known = self.names.iter().find(|(known, ..)| known == text).map(|(_, name, _)| name.clone());
        let name = known.unwrap_or_else(|| {
            let name = format!("s{}", self.next());
            self.names.push((text.to_owned(), name.clone(), values.to_vec()));
            self.batch.extend([Message::parse(&name, text), Message::describe(b'S', &name)]);
            if self.driver == Driver::Asyncpg {
                self.batch.push(Message::flush());
                self.end_batch();
            }
            name
        });
        self.batch.extend([Message::bind("", &name, values), Message::execute("", 0)]);
    }

    fn use_statement_again(&mut self) {
        let is_harmless =
            |text: &str| text.starts_with("SELECT") && !text.contains('(') || text.ends_with("($1)");
        let harmless: Vec<_> = self.names.iter().filter(|(text, ..)| is_harmless(text)).cloned().collect();
        if let Some((text, _, values)) = harmless.get(self.dice.below(harmless.len())) {
            let values: Vec<_> = values.iter().map(|_| self.next().to_string()).collect();
            self.extended(text, &values);
            self.finish(Message::sync());
        }
    }

    fn read(&mut self) {
        let texts = [
            "SELECT 7",
            "SELECT 7",
            sql::COUNT,
            sql::PROBE,
            sql::WRITING_VIEW,
            sql::DIVIDE_BY_ZERO,
            "SHOW work_mem",
        ];
        let text = self.dice.pick(&texts);
        self.statement(text);
    }

    fn write(&mut self) {
        let value = self.next();
        if self.dice.one_in(12) {
            self.statement(sql::DEFERRED_VIOLATION);
        } else if self.driver == Driver::Simple {
            self.simple(&sql::insert(value));
        } else {
            self.extended(&sql::insert("$1"), &[value.to_string()]);
            self.finish(Message::sync());
        }
    }

    fn block(&mut self) {
        let begin = if self.dice.one_in(10) { "BEGIN READ ONLY" } else { "BEGIN" };
        if self.driver == Driver::Jdbc {
            self.extended(begin, &[]);
            if self.dice.one_in(2) { self.write() } else { self.read() }
        } else {
            self.control(begin);
        }
        for _ in 0..self.dice.below(4) {
            match self.dice.below(14) {
                0..=3 => self.write(),
                4..=6 => self.read(),
                7 => self.setting(),
                8 => self.control("SET LOCAL application_name = 'local'"),
                9 => {
                    self.control("SAVEPOINT s");
                    if self.dice.one_in(2) {
                        self.write();
                    } else {
                        self.setting();
                    }
                    let end = self.dice.pick(&["RELEASE s", "ROLLBACK TO s", "ROLLBACK TO s"]);
                    self.control(end);
                }
                10 => self.step(Step::Pause(Duration::from_millis(300))),
                11 => self.fetch_in_parts(),
                12 => self.pinning_object(),
                _ => match self.dice.below(4) {
                    0 => self.copy(),
                    1 => self.sql_prepared(),
                    2 => self.use_statement_again(),
                    _ => self.control("COMMIT AND CHAIN"),
                },
            }
        }
        let end = self.dice.pick(&["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"]);
        self.control(end);
    }

    fn fetch_in_parts(&mut self) {
        let portal = format!("p{}", self.next());
        let parse = Message::parse("", sql::large_read(1, 3));
        self.batch.extend([parse, Message::bind(&portal, "", &[]), Message::execute(&portal, 2)]);
        self.finish(Message::sync());
        self.batch.push(Message::execute(&portal, 2));
        self.finish(Message::sync());
    }

    fn setting(&mut self) {
        let number = 4 + self.next();
        match self.dice.below(12) {
            0 | 1 => self.control(&format!("SET work_mem = '{number}MB'")),
            2 | 3 => self.control(&format!("SET application_name = 'a{number}'")),
            4 | 5 => self.control(&format!("SET app.tenant = 't{number}'")),
            6 | 7 => self.statement(&sql::set_config("app.tenant", &format!("t{number}"))),
            8 => self.control("SET ROLE auditor"),
            9 => self.simple(&format!("SET work_mem = '{number}MB'; SET application_name = 'a{number}'")),
            10 => self.simple(&format!("SET app.tenant = 't{number}'; SET work_mem = 'bad'")),
            _ => {
                let reset =
                    self.dice.pick(&["RESET work_mem", "RESET application_name", "RESET ROLE", "RESET ALL"]);
                self.control(reset);
            }
        }
    }

    fn pinning_object(&mut self) {
        let (create, remove) = self.dice.pick(&[
            (sql::CREATE_TEMP, sql::DROP_TEMP),
            (sql::CREATE_TEMP, "DISCARD TEMP"),
            (sql::LOCK, sql::UNLOCK),
            (sql::LOCK, "SELECT pg_advisory_unlock_all()"),
            (sql::DECLARE, "CLOSE c"),
            (sql::DECLARE, "CLOSE ALL"),
            ("LISTEN news", "UNLISTEN news"),
            ("LISTEN news", "UNLISTEN *"),
        ]);
        self.control(create);
        if create.starts_with("LISTEN") && self.dice.one_in(2) {
            self.control("NOTIFY news");
        } else if self.dice.one_in(2) {
            self.statement(sql::PROBE);
        }
        if !self.dice.one_in(4) {
            self.control(remove);
        }
    }

    fn sql_prepared(&mut self) {
        let value = self.next();
        let name = format!("q{value}");
        match self.dice.below(3) {
            0 => self.control(&format!("PREPARE {name} AS SELECT {value}")),
            1 => self.control(&format!("PREPARE {name} AS {}", sql::insert(value))),
            // Only the `PREPARE` may be repeated on the next run.
            _ => self.simple(&format!("{}; PREPARE {name} AS SELECT {value}", sql::insert(value))),
        }
        self.read();
        self.statement(&format!("EXECUTE {name}"));
        match self.dice.below(8) {
            0 | 1 => self.control(&format!("DEALLOCATE {name}")),
            2 => self.simple(&format!("DEALLOCATE {name}; SET work_mem = 'bad'")),
            3 => {
                self.batch.push(Message::close(b'S', &name));
                self.finish(Message::sync());
            }
            _ => {}
        }
    }

    fn pool_reset(&mut self) {
        if self.dice.one_in(2) {
            self.setting();
        } else {
            self.pinning_object();
        }
        let reset = self.dice.pick(&[sql::ASYNCPG_RESET, sql::NPGSQL_RESET, "DISCARD ALL", "DEALLOCATE ALL"]);
        if reset.contains(';') {
            return self.simple(reset);
        }
        self.control(reset);
        // A driver that has not noticed gets 26000, which the proxy must not cure.
        self.use_statement_again();
        self.names.clear();
    }

    fn function(&mut self) {
        match self.dice.below(3) {
            0 => self.simple(sql::CREATE_FUNCTION),
            _ => self.step(Step::Migrate(Migration::CreateFunction)),
        }
        let value = self.next();
        self.statement(&format!("SELECT enter('e{value}')"));
    }

    fn copy(&mut self) {
        if self.dice.one_in(3) {
            return self.statement(sql::COPY_OUT);
        }
        let padding = " ".repeat(if self.dice.one_in(4) { LARGE } else { 0 });
        let mut copy: Vec<_> =
            (0..2).map(|_| Message::new(b'd').bytes(format!("{}{padding}\n", self.next()))).collect();
        // The server fails while the rest of the data is on its way.
        if self.dice.one_in(4) {
            copy.insert(0, Message::new(b'd').bytes("bad\n"));
        }
        copy.push(if self.dice.one_in(5) { Message::new(b'f').text("no") } else { Message::new(b'c') });
        let mut messages = vec![Message::query(sql::COPY_IN)];
        if self.dice.one_in(2) {
            messages = [unnamed(sql::COPY_IN, &[]), vec![Message::sync()]].concat();
            copy.push(Message::sync());
        }
        self.step(Step::Send { messages, copy });
    }

    fn large(&mut self) {
        let value = self.next();
        // What follows a row of this width begins in the proxy's buffer and ends behind it.
        let nearly_a_buffer = BUFFER - 60 - self.dice.below(40);
        match self.dice.below(7) {
            0 => self.statement(&sql::large_read(LARGE, 1)),
            1 => self.statement(&sql::large_read(LARGE / 50, 50)),
            2 => self.statement(&sql::large_read(3000, 4)),
            3 => self.statement(&sql::large_insert(value, LARGE)),
            4 => self.statement(&sql::large_read(nearly_a_buffer, 1)),
            5 => self.statement(&format!("SELECT 7{}", " ".repeat(LARGE / 2))),
            _ => {
                self.extended(sql::ECHO, &["y".repeat(LARGE)]);
                self.finish(Message::sync());
            }
        }
    }

    /// Several statements in one request.
    fn several(&mut self) {
        let (first, second) = (sql::insert(self.next()), sql::insert(self.next()));
        let setting = format!("SET app.tenant = 't{}'", self.next());
        let texts: &[&str] = match self.dice.below(11) {
            0 => &[&first, &second],
            1 => &["SELECT 7", &first],
            2 => &["BEGIN", &first, "COMMIT"],
            3 => &["BEGIN", &first, "COMMIT", &second],
            4 => &[&setting, "SELECT 7"],
            5 => &[&setting, sql::DIVIDE_BY_ZERO, &first],
            6 => &["BEGIN", &setting, "ROLLBACK"],
            7 => &[&setting, "BEGIN", &first, "COMMIT"],
            8 => &[sql::WRITING_VIEW, "BEGIN", &first],
            9 => &["RESET ALL", &setting, "ROLLBACK"],
            _ => &["SELECT 7", sql::COUNT],
        };
        if self.driver == Driver::Simple {
            self.simple(&texts.join("; "));
        } else {
            self.extended_together(texts);
        }
        if texts.contains(&"BEGIN") {
            self.simple("ROLLBACK");
        }
    }

    fn extended_together(&mut self, texts: &[&str]) {
        let flushes = self.dice.one_in(3);
        for text in texts {
            self.extended(text, &[]);
            if flushes {
                self.batch.push(Message::flush());
                self.end_batch();
            }
        }
        self.finish(Message::sync());
    }

    /// A statement that is parsed in one request and used in later ones.
    fn protocol_prepared(&mut self) {
        let value = self.next();
        let name = if self.dice.one_in(2) { String::new() } else { format!("n{value}") };
        // If the Parse is cancelled, no earlier statement may be left under its name.
        self.batch.push(Message::close(b'S', &name));
        self.finish(Message::sync());
        self.batch.push(Message::parse(&name, format!("SELECT {value}")));
        self.finish(Message::sync());
        for _ in 0..2 {
            match self.dice.below(8) {
                0 => self.batch.push(Message::close(b'S', &name)),
                1 => self.batch.push(Message::parse(&name, "SELECT 7")),
                2 => self.batch.push(Message::describe(b'S', &name)),
                3 if !name.is_empty() => self.simple(&format!("EXECUTE {name}")),
                4 if !name.is_empty() => self.simple(&format!("DEALLOCATE {name}")),
                5 => self.simple("SELECT 7"),
                6 => self.batch.extend([
                    Message::parse("lock", sql::UNLOCK),
                    Message::bind("", "lock", &[]),
                    Message::execute("", 0),
                ]),
                _ => {}
            }
            if self.batch.last().is_some_and(|last| !last.ends_request()) {
                self.finish(Message::sync());
            }
            self.batch.extend([Message::bind("", &name, &[]), Message::execute("", 0)]);
            self.finish(Message::sync());
        }
    }

    fn changed_result(&mut self) {
        self.statement(sql::SHAPE);
        self.step(Step::Migrate(Migration::AddColumn));
        self.statement(sql::SHAPE);
    }

    fn rare(&mut self) {
        let value = self.next();
        match self.dice.below(7) {
            0 => self.simple(sql::LOAD),
            1 => self.statement(&sql::set_computed(&format!("h{value}"))),
            2 => self.statement(&sql::commit_inside(value)),
            3 => self.statement(""),
            4 => self.finish(Message::sync()),
            5 => self.control("COMMIT"),
            _ => (0..34).for_each(|number| self.simple(&format!("SET app.tenant = 't{number}'"))),
        }
    }
}
