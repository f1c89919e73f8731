//! Safe wrappers of the C functions that rdkafka does not wrap, or wraps with a loss.
//!
//! rdkafka has no call for a topic's id, which names the stored offsets. Its admin client drops the error of
//! a denied `DescribeConfigs`, and never asks for a token. Its iterator of headers panics at a name that is
//! not UTF-8, which any producer can send. It has neither leader epochs nor the partitioner.

#![allow(unsafe_code)]

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::{ptr, slice};

use rdkafka::TopicPartitionList;
use rdkafka::bindings as c;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::message::BorrowedMessage;

/// Interval at which a request checks whether its caller still waits, in milliseconds.
const POLL_INTERVAL: c_int = 50;

const OPENSSL_INIT_NO_ATEXIT: u64 = 0x0008_0000;

unsafe extern "C" {
    fn OPENSSL_init_crypto(options: u64, settings: *const c_void) -> c_int;
}

/// Keeps OpenSSL from freeing its state when the process exits, while librdkafka's threads may still use it.
pub(crate) fn initialize_openssl() {
    // SAFETY: OpenSSL allows repeated and concurrent calls, and null settings.
    unsafe { OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, ptr::null()) };
}

/// A topic's identity and layout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Description {
    /// Differs in a recreated topic, and in a mirror on another cluster.
    pub(crate) id: u128,
    pub(crate) partitions: i32,
    /// The smallest and the largest number of replicas of a partition.
    pub(crate) fewest_replicas: usize,
    pub(crate) most_replicas: usize,
}

/// An object of librdkafka, with its destructor.
struct Owned<T>(*mut T, unsafe extern "C" fn(*mut T));

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: librdkafka has handed this object over, and nothing else destroys it.
            unsafe { self.1(self.0) }
        }
    }
}

/// Blocks until a broker has answered, or `is_awaited` is false.
pub(crate) fn describe_topic(
    client: &Client<impl ClientContext>,
    topic: &str,
    is_awaited: &dyn Fn() -> bool,
) -> Result<Description, RDKafkaErrorCode> {
    let name = CString::new(topic).map_err(|_| RDKafkaErrorCode::InvalidTopic)?;
    // SAFETY: librdkafka copies the arguments. The result's parts belong to the event, which outlives their
    // use, and an event without an error has the result of its request.
    unsafe {
        let topics = c::rd_kafka_TopicCollection_of_topic_names(&mut name.as_ptr(), 1);
        let topics = Owned(topics, c::rd_kafka_TopicCollection_destroy);
        let event = request(client, is_awaited, |queue| {
            c::rd_kafka_DescribeTopics(client.native_ptr(), topics.0, ptr::null(), queue);
        })?;
        let result = c::rd_kafka_event_DescribeTopics_result(event.0);
        let found = array(|count| c::rd_kafka_DescribeTopics_result_topics(result, count));
        let found = *found.first().ok_or(RDKafkaErrorCode::UnknownTopicOrPartition)?;
        let error = c::rd_kafka_TopicDescription_error(found);
        if !error.is_null() {
            check(c::rd_kafka_error_code(error))?;
        }
        let id = c::rd_kafka_TopicDescription_topic_id(found);
        let [high, low] = [
            c::rd_kafka_Uuid_most_significant_bits(id),
            c::rd_kafka_Uuid_least_significant_bits(id),
        ];
        let partitions = array(|count| c::rd_kafka_TopicDescription_partitions(found, count));
        let replicas = partitions
            .iter()
            .map(|partition| array(|count| c::rd_kafka_TopicPartitionInfo_replicas(*partition, count)).len());
        Ok(Description {
            id: (u128::from(high as u64) << 64) | u128::from(low as u64),
            partitions: partitions.len() as i32,
            fewest_replicas: replicas.clone().min().unwrap_or_default(),
            most_replicas: replicas.max().unwrap_or_default(),
        })
    }
}

/// The settings of a topic, by name. Blocks like [`describe_topic`].
pub(crate) fn topic_settings(
    client: &Client<impl ClientContext>,
    topic: &str,
    is_awaited: &dyn Fn() -> bool,
) -> Result<HashMap<String, String>, RDKafkaErrorCode> {
    let name = CString::new(topic).ok().filter(|name| !name.is_empty());
    let name = name.ok_or(RDKafkaErrorCode::InvalidTopic)?;
    // SAFETY: as in `describe_topic`. The resource is null only for an empty name.
    unsafe {
        let resource = c::rd_kafka_ConfigResource_new(
            c::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC,
            name.as_ptr(),
        );
        let resource = Owned(resource, c::rd_kafka_ConfigResource_destroy);
        let event = request(client, is_awaited, |queue| {
            c::rd_kafka_DescribeConfigs(
                client.native_ptr(),
                [resource.0].as_mut_ptr(),
                1,
                ptr::null(),
                queue,
            );
        })?;
        let result = c::rd_kafka_event_DescribeConfigs_result(event.0);
        let found = array(|count| c::rd_kafka_DescribeConfigs_result_resources(result, count));
        let found = *found.first().ok_or(RDKafkaErrorCode::UnknownTopicOrPartition)?;
        check(c::rd_kafka_ConfigResource_error(found))?;
        let entries = array(|count| c::rd_kafka_ConfigResource_configs(found, count)).into_iter();
        Ok(entries
            .map(|entry| {
                (
                    text(c::rd_kafka_ConfigEntry_name(entry)),
                    text(c::rd_kafka_ConfigEntry_value(entry)),
                )
            })
            .collect())
    }
}

/// The names and values of a record's headers. A null value is empty.
pub(crate) fn headers<'a>(record: &'a BorrowedMessage<'_>) -> Vec<(&'a [u8], &'a [u8])> {
    let (mut list, mut headers) = (ptr::null_mut(), Vec::new());
    let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
    // SAFETY: the list, its names and its values belong to the record. A name ends with NUL, and a value has
    // `size` bytes.
    unsafe {
        if check(c::rd_kafka_message_headers(record.ptr(), &mut list)).is_ok() {
            while check(c::rd_kafka_header_get_all(
                list,
                headers.len(),
                &mut name,
                &mut value,
                &mut size,
            ))
            .is_ok()
            {
                let value = if value.is_null() {
                    &[][..]
                } else {
                    slice::from_raw_parts(value.cast(), size)
                };
                headers.push((CStr::from_ptr(name).to_bytes(), value));
            }
        }
    }
    headers
}

/// The epoch of the leader that has written a record.
pub(crate) fn record_epoch(record: &BorrowedMessage<'_>) -> i32 {
    // SAFETY: the record is a consumer's, and is alive.
    unsafe { c::rd_kafka_message_leader_epoch(record.ptr()) }
}

/// The leader epochs of a list's entries, in their order.
pub(crate) fn epochs(list: &TopicPartitionList) -> Vec<i32> {
    // SAFETY: the list has `count` entries.
    let epoch =
        |index| unsafe { c::rd_kafka_topic_partition_get_leader_epoch((*list.ptr()).elems.add(index)) };
    (0..list.count()).map(epoch).collect()
}

/// Sets the leader epochs of a list's entries, in their order.
pub(crate) fn set_epochs(list: &mut TopicPartitionList, epochs: impl Iterator<Item = i32>) {
    for (index, epoch) in (0..list.count()).zip(epochs) {
        // SAFETY: the list has `count` entries, and nothing else refers to them.
        unsafe { c::rd_kafka_topic_partition_set_leader_epoch((*list.ptr()).elems.add(index), epoch) }
    }
}

/// The partition of a key, by the hash of Java's producers.
pub(crate) fn partition_of(key: &str, partitions: i32) -> i32 {
    let (none, bytes) = (ptr::null_mut(), key.as_ptr().cast());
    // SAFETY: this partitioner reads only the key, and divides by a number that is not zero.
    unsafe {
        c::rd_kafka_msg_partitioner_murmur2(ptr::null(), bytes, key.len(), partitions.max(1), none, none)
    }
}

/// Lets `send` send an admin request whose answer goes to the given queue, and waits for that answer.
fn request(
    client: &Client<impl ClientContext>,
    is_awaited: &dyn Fn() -> bool,
    send: impl FnOnce(*mut c::rd_kafka_queue_t),
) -> Result<Owned<c::rd_kafka_event_t>, RDKafkaErrorCode> {
    // SAFETY: the client outlives the queue. A pending request has its own reference to the queue, and its
    // late answer is discarded.
    unsafe {
        let queue = Owned(
            c::rd_kafka_queue_new(client.native_ptr()),
            c::rd_kafka_queue_destroy,
        );
        send(queue.0);
        while is_awaited() {
            let event = Owned(
                c::rd_kafka_queue_poll(queue.0, POLL_INTERVAL),
                c::rd_kafka_event_destroy,
            );
            if !event.0.is_null() {
                return check(c::rd_kafka_event_error(event.0)).map(|()| event);
            }
        }
    }
    Err(RDKafkaErrorCode::OperationTimedOut)
}

fn check(code: c::rd_kafka_resp_err_t) -> Result<(), RDKafkaErrorCode> {
    match RDKafkaErrorCode::from(code) {
        RDKafkaErrorCode::NoError => Ok(()),
        code => Err(code),
    }
}

/// Copies an array of pointers.
///
/// # Safety
///
/// `get` returns null, or a valid array whose length it has stored in its argument.
unsafe fn array<T>(get: impl FnOnce(&mut usize) -> *mut *const T) -> Vec<*const T> {
    let mut count = 0;
    let first = get(&mut count);
    match first.is_null() {
        true => Vec::new(),
        // SAFETY: the caller's promise.
        false => unsafe { slice::from_raw_parts(first, count) }.to_vec(),
    }
}

/// # Safety
///
/// `string` is null, or a valid C string.
unsafe fn text(string: *const c_char) -> String {
    match string.is_null() {
        true => String::new(),
        // SAFETY: the caller's promise.
        false => unsafe { CStr::from_ptr(string) }.to_string_lossy().into_owned(),
    }
}
