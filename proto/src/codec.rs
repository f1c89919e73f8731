//! The codec of the generated clients and servers, which is fast for messages with many small fields.

use std::any::TypeId;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::Status;
use tonic::codec::{self, DecodeBuf, EncodeBuf};

use crate::v1::InitiatorCalls;

/// Maximum capacity of the reused write buffer, in bytes. Larger messages are rare.
const MAX_REUSED: usize = 64 * 1024;
/// Limit of the calls in one batch of an initiator. An empty call has two bytes on the wire and hundreds in
/// memory, so they are counted before they are decoded.
const MAX_BATCH_CALLS: usize = 4096;

/// Protobuf codec, wire-compatible with tonic's. tonic's codec checks the capacity of the connection's buffer
/// at every field, which is slow for messages of many small fields; this codec encodes into its own buffer
/// and copies once.
#[derive(Clone, Debug)]
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Encoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder {
            written: Vec::new(),
            message: PhantomData,
        }
    }

    fn decoder(&mut self) -> Decoder<U> {
        Decoder(PhantomData)
    }
}

#[derive(Debug)]
pub(crate) struct Encoder<T> {
    written: Vec<u8>,
    message: PhantomData<T>,
}

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        self.written.clear();
        let written = message.encode(&mut self.written);
        written.map_err(|error| Status::internal(error.to_string()))?;
        buffer.put_slice(&self.written);
        if self.written.capacity() > MAX_REUSED {
            self.written = Vec::new();
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct Decoder<U>(PhantomData<U>);

impl<U: Message + Default + 'static> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let encoded = buffer.copy_to_bytes(buffer.remaining());
        if TypeId::of::<U>() == TypeId::of::<InitiatorCalls>() && has_more_fields(&encoded, MAX_BATCH_CALLS) {
            let error = format!("the batch has more than {MAX_BATCH_CALLS} calls; send several");
            return Err(Status::invalid_argument(error));
        }
        // From a slice, so that fields of bytes are copied. Otherwise the smallest operation would keep its
        // whole message in memory while it waits, and no limit would count that.
        let message = U::decode(&encoded[..]);
        message.map(Some).map_err(|error| {
            // The status code that gRPC specifies for unreadable messages.
            let mut status = Status::internal(error.to_string());
            status.set_source(Arc::new(error));
            status
        })
    }
}

/// Whether a message has more fields than `limit`, without those of its parts. Decoding reports any defect.
fn has_more_fields(mut encoded: &[u8], limit: usize) -> bool {
    // A field has at least two bytes.
    if encoded.len() <= 2 * limit {
        return false;
    }
    let mut skip = || {
        let (tag, kind) = decode_key(&mut encoded)?;
        skip_field(kind, tag, &mut encoded, DecodeContext::default())
    };
    (0..=limit).all(|_| skip().is_ok())
}
