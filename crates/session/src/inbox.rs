//! The bytes from a client that are not sent yet, behind those of the request in flight, which may run again.

use crate::limits;
use crate::message::take_message;
use crate::tags::frontend;

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    bytes: Vec<u8>,
    /// Where the unsent bytes begin.
    cursor: usize,
    /// Where the bytes begin that would be sent again. `None` if there is no request, or it is too large.
    mark: Option<usize>,
}

impl Inbox {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        let obsolete = self.mark.unwrap_or(self.cursor);
        if obsolete >= self.bytes.len() - obsolete {
            self.bytes.drain(..obsolete);
            self.cursor -= obsolete;
            self.mark = self.mark.map(|_| 0);
        }
        self.bytes.extend_from_slice(bytes);
    }

    pub(crate) fn unsent(&self) -> &[u8] {
        &self.bytes[self.cursor..]
    }

    pub(crate) fn consume(&mut self, count: usize) {
        self.cursor += count;
        self.mark.take_if(|mark| self.cursor - *mark > limits::BUFFER);
    }

    /// Keeps what is consumed from now on.
    pub(crate) fn mark(&mut self) {
        self.mark = Some(self.cursor);
    }

    /// Moves the mark behind the first message that has an answer.
    pub(crate) fn skip_answered(&mut self) {
        let Some(mark) = &mut self.mark else { return };
        let mut kept = &self.bytes[*mark..self.cursor];
        while take_message(&mut kept).is_some_and(|(tag, _)| {
            matches!(tag, frontend::FLUSH | frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL)
        }) {}
        *mark = self.cursor - kept.len();
    }

    pub(crate) fn can_rewind(&self) -> bool {
        self.mark.is_some()
    }

    pub(crate) fn rewind(&mut self) {
        self.cursor = self.mark.take().unwrap_or(self.cursor);
    }

    /// Makes the request's first Query or Execute the next unsent message. Returns false if the request is too large.
    pub(crate) fn rewind_to_statement(&mut self) -> bool {
        let Some(mark) = self.mark else { return false };
        let mut kept = &self.bytes[mark..self.cursor];
        while !matches!(kept.first(), Some(&(frontend::QUERY | frontend::EXECUTE)))
            && take_message(&mut kept).is_some()
        {}
        self.cursor -= kept.len();
        true
    }

    pub(crate) fn unmark(&mut self) {
        self.mark = None;
        if self.unsent().is_empty() {
            self.bytes.clear();
            self.bytes.shrink_to(limits::IDLE_BUFFER);
            self.cursor = 0;
        }
    }
}
