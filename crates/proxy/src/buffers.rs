//! The buffers that all sessions share, so that an idle session has none and a busy one allocates none.

use std::cell::RefCell;

const READ_SIZE: usize = 32 * 1024;
const MAX_SPARES: usize = 8;
const MAX_SPARE_SIZE: usize = 256 * 1024;

pub(crate) struct Buffers {
    pub(crate) read: RefCell<Box<[u8]>>,
    spares: RefCell<Vec<Vec<u8>>>,
}

impl Default for Buffers {
    fn default() -> Self {
        Self { read: RefCell::new(vec![0; READ_SIZE].into()), spares: RefCell::default() }
    }
}

impl Buffers {
    /// Gives `buffer` memory if it has none.
    pub(crate) fn lend(&self, buffer: &mut Vec<u8>) {
        if buffer.capacity() == 0 {
            *buffer = self.spares.borrow_mut().pop().unwrap_or_default();
        }
    }

    /// Takes the memory of `buffer` if it is empty.
    pub(crate) fn reclaim(&self, buffer: &mut Vec<u8>) {
        if buffer.is_empty() {
            let (spare, mut spares) = (std::mem::take(buffer), self.spares.borrow_mut());
            if (1..=MAX_SPARE_SIZE).contains(&spare.capacity()) && spares.len() < MAX_SPARES {
                spares.push(spare);
            }
        }
    }
}
