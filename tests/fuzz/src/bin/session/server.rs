//! A server that gives each message the kinds of answer that PostgreSQL could give. The script chooses.

use std::collections::BTreeMap;

use libfuzzer_sys::arbitrary::{Result, Unstructured};
use session::message::{self, Fields, Header, Severity};
use session::{functions, internal};

#[derive(Default)]
pub struct Server {
    pub unread: Vec<u8>,
    pub has_ended: bool,
    statements: BTreeMap<Vec<u8>, Vec<u8>>,
    portals: BTreeMap<Vec<u8>, Vec<u8>>,
    in_block: bool,
    has_failed: bool,
    skips_to_sync: bool,
    /// The type of the message that began a `COPY FROM STDIN`.
    copy: Option<u8>,
}

fn write(out: &mut Vec<u8>, tag: u8, content: &[u8]) {
    message::write(out, tag, |body| body.extend(content));
}

fn write_row(out: &mut Vec<u8>, columns: &[&str]) {
    message::write(out, b'D', |body| {
        body.extend((columns.len() as u16).to_be_bytes());
        for column in columns {
            body.extend((column.len() as u32).to_be_bytes().into_iter().chain(column.bytes()));
        }
    });
}

impl Server {
    /// Answers some of the unread messages. The script can make one of them fail.
    pub fn answer(&mut self, script: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        let (count, fails_at, variant) = script.arbitrary::<(u8, u8, u8)>()?;
        let (unread, mut out) = (std::mem::take(&mut self.unread), Vec::new());
        let mut rest = &unread[..];
        for index in 0..=count {
            self.has_ended |= Header::read(rest).is_some_and(|header| header.size < message::HEADER);
            let Some((tag, body)) = message::take_message(&mut rest).filter(|_| !self.has_ended) else {
                break;
            };
            self.answer_message(tag, body, !fails_at == index, variant, &mut out);
        }
        self.unread = rest.to_vec();
        match variant {
            _ if self.has_ended => {}
            252 => message::parameter_status(&mut out, b"client_encoding", b"SJIS"),
            253 => write(&mut out, b'A', b"\0\0\0\0channel\0\0"),
            254 => write(&mut out, b'N', b"SWARNING\0C01000\0Ma warning\0\0"),
            255 => self.end(&mut out),
            _ => {}
        }
        Ok(out)
    }

    fn end(&mut self, out: &mut Vec<u8>) {
        message::error(out, Severity::Fatal, "57P01", "terminating connection", None);
        self.has_ended = true;
    }

    fn answer_message(&mut self, mut tag: u8, body: &[u8], fails: bool, variant: u8, out: &mut Vec<u8>) {
        let succeeded = match (tag, self.copy) {
            (b'd' | b'H' | b'S', Some(_)) if !fails || tag != b'd' => return,
            (b'c' | b'd' | b'f', Some(begun_by)) => {
                let is_done = tag == b'c' && !fails;
                (tag, self.copy) = (begun_by, None);
                is_done.then(|| write(out, b'C', b"COPY 1\0"))
            }
            (b'c' | b'd' | b'f' | b'H', None) => return,
            (b'S', None) => {
                self.skips_to_sync = false;
                (!fails).then_some(())
            }
            (b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F', None) if self.skips_to_sync => return,
            (b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F', None) => {
                if fails {
                    None
                } else {
                    self.perform(tag, Fields(body), variant, out)
                }
            }
            _ => return self.end(out),
        };
        let ends_request = b"QSF".contains(&tag);
        if succeeded.is_none() {
            let sqlstate = ["22012", "25006", "57014", "0A000"][usize::from(variant % 4)];
            message::error(out, Severity::Error, sqlstate, "it failed", None);
            (self.has_failed, self.skips_to_sync) = (self.in_block, !ends_request);
        }
        if ends_request && self.copy.is_none() {
            let status =
                [[b"I", b"I"], [b"T", b"E"]][usize::from(self.in_block)][usize::from(self.has_failed)];
            write(out, b'Z', status);
        }
    }

    /// Returns `None` for an error.
    fn perform(&mut self, tag: u8, mut fields: Fields<'_>, variant: u8, out: &mut Vec<u8>) -> Option<()> {
        match tag {
            b'Q' => {
                for text in fields.string()?.split(|byte| *byte == b';') {
                    if self.copy.is_none() {
                        self.execute(tag, text, variant, out)?;
                    }
                }
            }
            b'P' => {
                let (name, text) = (fields.name()?, fields.string()?);
                if text == internal::FAIL.as_bytes()
                    || (!name.is_empty() && self.statements.contains_key(name))
                {
                    return None;
                }
                self.statements.insert(name.to_vec(), text.to_vec());
                write(out, b'1', b"");
            }
            b'B' => {
                self.portals.insert(fields.name()?.to_vec(), self.statements.get(fields.name()?)?.clone());
                write(out, b'2', b"");
            }
            b'E' => self.execute(tag, &self.portals.get(fields.name()?)?.clone(), variant, out)?,
            b'D' => {
                if fields.u8()? == b'S' {
                    self.statements.get(fields.name()?)?;
                    write(out, b't', b"\0\0");
                }
                if variant & 4 == 0 { write(out, b'n', b"") } else { write(out, b'T', b"\0\0") }
            }
            b'C' => {
                let objects = if fields.u8()? == b'S' { &mut self.statements } else { &mut self.portals };
                objects.remove(fields.name()?);
                write(out, b'3', b"");
            }
            _ => write(out, b'V', b"\0\0\0\0"),
        }
        Some(())
    }

    fn execute(&mut self, tag: u8, text: &[u8], variant: u8, out: &mut Vec<u8>) -> Option<()> {
        let mut command = text[..text.len().min(24)].trim_ascii().to_ascii_uppercase();
        match &command[..] {
            b"" => {
                write(out, b'I', b"");
                return Some(());
            }
            b"COMMIT" | b"ROLLBACK" => (self.in_block, self.has_failed) = (false, false),
            b"ROLLBACK TO A" => self.has_failed = false,
            _ if self.has_failed => return None,
            b"BEGIN" => self.in_block = true,
            b"DISCARD ALL" | b"DEALLOCATE ALL" => self.statements.retain(|name, _| name.is_empty()),
            b"DEALLOCATE A" => {
                self.statements.remove(&b"a"[..])?;
                command = b"DEALLOCATE".into();
            }
            b"COPY T FROM STDIN" => {
                self.copy = Some(tag);
                return Some(write(out, b'G', b"\0\0\0"));
            }
            _ => {
                write_rows(text, variant, out);
                command = b"SELECT 1".into();
            }
        }
        message::write(out, b'C', |body| message::put_string(body, &command));
        Some(())
    }
}

fn write_rows(text: &[u8], variant: u8, out: &mut Vec<u8>) {
    let rows: &[&[&str]] = if text == internal::CENSUS.as_bytes() {
        write_row(out, &["role", "app", "none"]);
        &[
            &["session", "work_mem", "64"],
            &["custom", "app.a", "1"],
            &["parse", "a", ""],
            &["prepare", "b", "prepare b as select 1"],
            &["holds", "lock", ""],
        ]
    } else if text == functions::SCAN.as_bytes() {
        // The body is `set a.b=1`.
        &[
            &["fingerprint", "", "", "", "1"],
            &["counted", "66", "73716c", "0", "73657420612e623d31"],
            &["dblink"; 5],
        ]
    } else {
        &[&["1"], &["2"]]
    };
    for (_, row) in rows.iter().enumerate().filter(|(index, _)| variant >> index & 1 == 1) {
        write_row(out, row);
    }
}
