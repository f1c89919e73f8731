//! The messages in memory, queued by ordering key. One message of each key is being handled, and the others
//! wait in order.

use std::collections::{HashMap, VecDeque};

pub(super) struct KeyQueues<T> {
    /// Waiting messages by ordering key. A key has an entry while one of its messages is being handled.
    waiting: HashMap<String, VecDeque<T>>,
    len: usize,
}

impl<T> Default for KeyQueues<T> {
    fn default() -> Self {
        Self {
            waiting: HashMap::new(),
            len: 0,
        }
    }
}

impl<T> KeyQueues<T> {
    /// The number of messages, including those in handlers.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a message. Returns it for immediate handling if no other message of its key is being handled.
    pub(super) fn add(&mut self, ordering_key: &str, message: T) -> Option<T> {
        self.len += 1;
        if let Some(waiting) = self.waiting.get_mut(ordering_key) {
            waiting.push_back(message);
            return None;
        }
        self.waiting.insert(ordering_key.to_owned(), VecDeque::new());
        Some(message)
    }

    /// Ends the current message of a key. Returns the next one, whose handler can start.
    pub(super) fn end(&mut self, ordering_key: &str) -> Option<T> {
        self.len -= 1;
        let next = self.waiting.get_mut(ordering_key)?.pop_front();
        if next.is_none() {
            self.waiting.remove(ordering_key);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_of_a_key_is_handled_at_a_time() {
        let mut queues = KeyQueues::default();
        assert_eq!(queues.add("a", 1), Some(1));
        assert_eq!(queues.add("a", 2), None);
        assert_eq!(queues.add("b", 3), Some(3));
        assert_eq!(queues.add("a", 4), None);
        assert_eq!(queues.len(), 4);
        assert_eq!((queues.end("a"), queues.end("a")), (Some(2), Some(4)));
        assert_eq!((queues.end("a"), queues.end("b")), (None, None));
        assert_eq!((queues.len(), queues.waiting.len()), (0, 0));
        assert_eq!(queues.add("a", 5), Some(5));
    }
}
