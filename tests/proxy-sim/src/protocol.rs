//! PostgreSQL's messages. This shares no code with `session`, so that a mistake there cannot hide itself.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub tag: u8,
    pub body: Vec<u8>,
}

impl Message {
    pub fn new(tag: u8) -> Self {
        Self { tag, body: Vec::new() }
    }

    #[must_use]
    pub fn bytes(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.body.extend_from_slice(bytes.as_ref());
        self
    }

    #[must_use]
    pub fn text(self, text: impl AsRef<[u8]>) -> Self {
        self.bytes(text).bytes([0])
    }

    #[must_use]
    pub fn short(self, number: usize) -> Self {
        self.bytes(u16::try_from(number).unwrap_or(u16::MAX).to_be_bytes())
    }

    #[must_use]
    pub fn long(self, number: usize) -> Self {
        self.bytes(u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes())
    }

    /// Appends a count and that many values, as in Bind and `DataRow`.
    #[must_use]
    pub fn values(self, values: &[impl AsRef<[u8]>]) -> Self {
        values
            .iter()
            .fold(self.short(values.len()), |so_far, value| so_far.long(value.as_ref().len()).bytes(value))
    }

    pub fn query(text: impl AsRef<[u8]>) -> Self {
        Self::new(b'Q').text(text)
    }

    pub fn parse(name: &str, text: impl AsRef<[u8]>) -> Self {
        Self::new(b'P').text(name).text(text).short(0)
    }

    /// Like libpq, it names the result's format although text is the default.
    pub fn bind(portal: &str, statement: &str, values: &[String]) -> Self {
        Self::new(b'B').text(portal).text(statement).short(0).values(values).short(1).short(0)
    }

    pub fn describe(kind: u8, name: &str) -> Self {
        Self::new(b'D').bytes([kind]).text(name)
    }

    pub fn execute(portal: &str, rows: usize) -> Self {
        Self::new(b'E').text(portal).long(rows)
    }

    pub fn close(kind: u8, name: &str) -> Self {
        Self::new(b'C').bytes([kind]).text(name)
    }

    pub fn sync() -> Self {
        Self::new(b'S')
    }

    pub fn flush() -> Self {
        Self::new(b'H')
    }

    /// An `ErrorResponse`, or a `NoticeResponse` for a warning.
    pub fn report(severity: &str, sqlstate: &str) -> Self {
        let fields = [("S", severity), ("V", severity), ("C", sqlstate), ("M", "model")];
        let empty = Self::new(if severity == "WARNING" { b'N' } else { b'E' });
        fields.iter().fold(empty, |so_far, (kind, value)| so_far.bytes(kind).text(value)).bytes([0])
    }

    pub fn size(&self) -> usize {
        5 + self.body.len()
    }

    pub fn write_to(&self, out: &mut Vec<u8>) {
        out.push(self.tag);
        out.extend(u32::try_from(self.body.len() + 4).unwrap_or(u32::MAX).to_be_bytes());
        out.extend_from_slice(&self.body);
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader(&self.body)
    }

    /// A field of an error or a notice.
    pub fn field(&self, kind: u8) -> Option<&str> {
        let field = self.body.split(|byte| *byte == 0).find(|field| field.first() == Some(&kind))?;
        str::from_utf8(&field[1..]).ok()
    }

    /// The SQLSTATE, if this is a server's `ErrorResponse`.
    pub fn sqlstate(&self) -> Option<&str> {
        self.field(b'C').filter(|_| self.tag == b'E')
    }

    /// Whether [`Self::report`] has made it, and not the proxy.
    pub fn is_from_model(&self) -> bool {
        self.field(b'M') == Some("model")
    }

    pub fn is_fatal(&self) -> bool {
        self.tag == b'E' && self.field(b'V') == Some("FATAL")
    }

    /// Whether a client's message is the last of a request.
    pub fn ends_request(&self) -> bool {
        matches!(self.tag, b'S' | b'Q' | b'F')
    }

    /// Whether a server could have sent this after the login.
    pub fn is_valid_answer(&self) -> bool {
        let strings = self.body.split(|byte| *byte == 0).count() - 1;
        match self.tag {
            b'1' | b'2' | b'3' | b'n' | b's' | b'I' | b'c' => self.body.is_empty(),
            b'Z' => matches!(self.body[..], [b'I' | b'T' | b'E']),
            b'C' => strings == 1 && self.body.ends_with(&[0]),
            b'S' => strings == 2 && self.body.ends_with(&[0]),
            b'E' | b'N' => {
                self.body.ends_with(&[0, 0])
                    && self.field(b'C').is_some_and(|code| code.len() == 5)
                    && b"SVM".iter().all(|kind| self.field(*kind).is_some())
            }
            b'T' | b't' | b'D' | b'G' | b'H' | b'd' | b'A' | b'V' => true,
            _ => false,
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = if self.sqlstate().is_some() { 200 } else { 90 };
        let words: Vec<_> = self.body[..self.body.len().min(shown)]
            .split(|byte| *byte < b' ' || *byte == 0xff)
            .filter(|word| !word.is_empty())
            .map(String::from_utf8_lossy)
            .collect();
        write!(f, "{}[{}", char::from(self.tag), words.join(" "))?;
        if self.body.len() > shown {
            write!(f, "… {} bytes", self.size())?;
        }
        f.write_str("]")
    }
}

pub fn list(messages: &[Message]) -> String {
    messages.iter().take(40).map(Message::to_string).collect::<Vec<_>>().join(" ")
}

/// Reads a message's fields. Behind the end it returns zeros and empty strings.
#[derive(Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    pub fn number(&mut self, width: usize) -> usize {
        self.take(width).iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
    }

    pub fn text(&mut self) -> String {
        let text = self.take(self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len()));
        self.take(1);
        String::from_utf8_lossy(text).into_owned()
    }

    /// The counterpart of [`Message::values`]. NULL becomes an empty string.
    pub fn values(&mut self) -> Vec<String> {
        let count = self.number(2);
        let value = |_| match self.number(4) {
            0xffff_ffff => String::new(),
            length => String::from_utf8_lossy(self.take(length)).into_owned(),
        };
        (0..count).map(value).collect()
    }
}

/// Cuts a stream into messages.
#[derive(Debug, Clone, Default)]
pub struct Framer {
    buffer: Vec<u8>,
    start: usize,
}

impl Framer {
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..self.start);
        self.start = 0;
        self.buffer.extend_from_slice(bytes);
    }

    pub fn pop(&mut self) -> Option<Message> {
        let [tag, a, b, c, d, rest @ ..] = self.partial() else { return None };
        let length = (u32::from_be_bytes([*a, *b, *c, *d]) as usize).saturating_sub(4);
        let message = Message { tag: *tag, body: rest.get(..length)?.to_vec() };
        self.start += message.size();
        Some(message)
    }

    /// The bytes that [`Self::pop`] has not returned.
    pub fn partial(&self) -> &[u8] {
        &self.buffer[self.start..]
    }
}
