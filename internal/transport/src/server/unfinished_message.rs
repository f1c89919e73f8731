//! Finds the boundaries of the messages in a gRPC body, whose frames may cut a message anywhere.

/// Size of the prefix of each message: one byte for the compression flag, and four for the length.
const PREFIX_BYTES: usize = 5;

/// A partially received message.
#[derive(Debug, Default)]
pub(super) struct UnfinishedMessage {
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the prefix have arrived.
    prefixed: usize,
    missing: usize,
    received: usize,
}

impl UnfinishedMessage {
    /// A message without a prefix, such as JSON, which ends only with its body.
    pub(super) fn unframed() -> Self {
        Self {
            prefixed: PREFIX_BYTES,
            missing: usize::MAX,
            ..Self::default()
        }
    }

    /// Counts received data. Returns whether a message has ended in it.
    pub(super) fn receive(&mut self, mut data: &[u8]) -> bool {
        let mut has_ended = false;
        while !data.is_empty() {
            if self.prefixed < PREFIX_BYTES {
                let (prefix, rest) = data.split_at(data.len().min(PREFIX_BYTES - self.prefixed));
                let end = self.prefixed + prefix.len();
                self.prefix[self.prefixed..end].copy_from_slice(prefix);
                self.prefixed = end;
                data = rest;
                let [_, length @ ..] = self.prefix;
                self.missing = u32::from_be_bytes(length) as usize;
            } else {
                let taken = data.len().min(self.missing);
                self.missing -= taken;
                self.received += taken;
                data = &data[taken..];
            }
            if self.prefixed == PREFIX_BYTES && self.missing == 0 {
                *self = Self::default();
                has_ended = true;
            }
        }
        has_ended
    }

    /// How many bytes of the message have arrived, without the prefix.
    pub(super) fn received(&self) -> usize {
        self.received
    }

    /// Whether no part of a message has arrived since the last one ended.
    pub(super) fn is_absent(&self) -> bool {
        self.prefixed == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two gRPC messages, with payloads of three bytes and one byte.
    const MESSAGES: &[u8] = b"\0\0\0\0\x03abc\0\0\0\0\x01d";
    const FIRST: usize = 8;

    #[test]
    fn message_boundaries_are_found_for_every_split() {
        for first in 0..=MESSAGES.len() {
            for second in first..=MESSAGES.len() {
                let mut message = UnfinishedMessage::default();
                for part in [&MESSAGES[..first], &MESSAGES[first..second], &MESSAGES[second..]] {
                    message.receive(part);
                }
                assert!(message.is_absent() && message.received() == 0, "{first} {second}");
                let mut message = UnfinishedMessage::default();
                message.receive(&MESSAGES[..first]);
                let is_between = [0, FIRST, MESSAGES.len()].contains(&first);
                assert_eq!(message.is_absent(), is_between, "{first}");
            }
        }
        // An empty message has a prefix only.
        assert!(UnfinishedMessage::default().receive(&[0; PREFIX_BYTES]));
    }
}
