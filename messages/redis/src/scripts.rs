//! Lua scripts for steps that have to be atomic.

use redis::{Cmd, RedisError, Value};
use unanimo_messages::broker::Room;

use crate::entry::{Entry, EntryId, array, entries, text};
use crate::session::Connection;

/// Precedes each script. `fields` turns a reply of `XINFO`, which alternates names and values, into a table.
const PRELUDE: &str = r"
local function fields(list)
    local of = {}
    for at = 1, #list, 2 do
        of[list[at]] = list[at + 1]
    end
    return of
end
";

/// Takes the next messages, but none while another process has unacknowledged ones, because two processes would handle the messages of a
/// key out of order. Overdue messages, such as those of a crashed process, come first. Their deadlines may not expire in stream order, so
/// the script takes no message until all deadlines of the other process have passed.
///
/// This process may own a message above the highest id that it has received, because the reply to a call on an earlier connection was
/// lost. The script then considers only that message, and the earlier ones that another process has taken over, which come first.
///
/// The script reads messages one by one, because it has to limit the size of its reply, and learns a message's size only by reading it. If
/// a reply were too large for the connection, the reader would request the same messages repeatedly. The script avoids `XAUTOCLAIM`, which
/// in Redis 6.2 omits the id of a removed message.
const TAKE: &str = r"
local stream, group, me, deadline = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local count, bytes, received = tonumber(ARGV[4]), tonumber(ARGV[5]), ARGV[6]
local taken, removed = {}, {}
local function take(entries)
    for _, entry in ipairs(entries) do
        taken[#taken + 1] = entry
        count = count - 1
        for _, part in ipairs(entry[2]) do
            bytes = bytes - #part
        end
    end
end
local pending = redis.call('XPENDING', stream, group)
if pending[1] > 0 then
    local missed = pending[3] ~= received and redis.call('XPENDING', stream, group, '(' .. received, '+', 1, me)[1]
    local last = missed and '(' .. missed[1] or '+'
    local has_other = false
    for _, owner in ipairs(pending[4]) do
        has_other = has_other or owner[1] ~= me
    end
    local has_earlier_other = false
    if has_other then
        for _, entry in ipairs(redis.call('XPENDING', stream, group, '-', last, pending[1])) do
            if entry[2] ~= me then
                if entry[3] < tonumber(deadline) then
                    return {'other'}
                end
                has_earlier_other = true
            end
        end
    end
    if missed and not has_earlier_other then
        return {'entries', redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', 1, 'STREAMS', stream, received)[1][2], {}}
    end
    for _, overdue in ipairs(redis.call('XPENDING', stream, group, 'IDLE', deadline, '-', last, math.min(count, pending[1]))) do
        local id = overdue[1]
        local claimed = redis.call('XCLAIM', stream, group, me, 0, id)
        if claimed[1] then
            take(claimed)
        else
            redis.call('XACK', stream, group, id)
            removed[#removed + 1] = id
        end
        if bytes <= 0 then
            break
        end
    end
    if #taken + #removed > 0 then
        return {'entries', taken, removed}
    end
    if has_other then
        return {'other'}
    end
end
while count > 0 and bytes > 0 do
    local read = redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', 1, 'STREAMS', stream, '>')
    if not read then
        break
    end
    take(read[1][2])
end
if #taken > 0 then
    return {'entries', taken, {}}
end
-- XINFO STREAM would copy two whole messages.
for _, list in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local of = fields(list)
    if of['name'] == group then
        return {'nothing', of['last-delivered-id']}
    end
end
return {'nothing', '0-0'}
";

/// Extends the deadlines of this process's messages.
const EXTEND: &str = r"
for at = 3, #ARGV do
    if #redis.call('XPENDING', KEYS[1], ARGV[1], ARGV[at], ARGV[at], 1, ARGV[2]) > 0 then
        redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, ARGV[at], 'JUSTID')
    end
end
";

/// Deletes the consumers of dead processes. Each process has its own consumer.
const DELETE_DEAD_CONSUMERS: &str = r"
for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', KEYS[1], ARGV[1])) do
    local of = fields(consumer)
    if of['pending'] == 0 and of['idle'] > 3600000 then
        redis.call('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], of['name'])
    end
end
";

/// Returns a lower bound on the number of messages that were removed before the group read them, and counts them as read, so that each loss
/// is reported once. Returns 0 if the group has no read counter: before Redis 7, and before its first read.
const COUNT_LOST: &str = r"
for _, list in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
    local group = fields(list)
    if group['name'] == ARGV[1] and group['entries-read'] then
        local stream = fields(redis.call('XINFO', 'STREAM', KEYS[1]))
        local removed = stream['entries-added'] - stream['length']
        if removed > group['entries-read'] then
            redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], group['last-delivered-id'], 'ENTRIESREAD', removed)
            return removed - group['entries-read']
        end
    end
end
return 0
";

/// The reply of the script [`TAKE`].
#[derive(Debug)]
pub(crate) enum TakeReply {
    /// Messages, and the ids of those that were deleted from the stream before they were consumed.
    Entries(Vec<Entry>, Vec<String>),
    /// Another process has unacknowledged messages.
    OtherReader,
    /// No message after this id.
    Nothing(String),
}

/// A consumer group, and this process's consumer in it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Consumer<'a> {
    pub(crate) stream: &'a str,
    pub(crate) group: &'a str,
    pub(crate) name: &'a str,
}

impl Consumer<'_> {
    fn script(&self, script: &str) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command
            .arg([PRELUDE, script].concat())
            .arg(1)
            .arg(self.stream)
            .arg(self.group)
            .arg(self.name);
        command
    }

    pub(crate) async fn take(
        &self,
        connection: &Connection,
        deadline_ms: u64,
        room: Room,
        received: EntryId,
    ) -> Result<TakeReply, RedisError> {
        let mut take = self.script(TAKE);
        take.arg(deadline_ms).arg(room.messages).arg(room.bytes);
        take.arg(received.to_string());
        let taken = connection.run(&take).await?;
        let mut parts = array(taken).into_iter();
        let kind = parts.next().and_then(text).unwrap_or_default();
        let (first, second) = (parts.next(), parts.next());
        Ok(match (kind.as_str(), first, second) {
            ("entries", Some(list), Some(removed)) => {
                let removed = array(removed).into_iter().filter_map(text);
                TakeReply::Entries(entries(list), removed.collect())
            }
            ("nothing", Some(last), _) => TakeReply::Nothing(text(last).unwrap_or_default()),
            _ => TakeReply::OtherReader,
        })
    }

    pub(crate) async fn extend(&self, connection: &Connection, ids: &[String]) -> Result<(), RedisError> {
        connection.run(self.script(EXTEND).arg(ids)).await.map(drop)
    }

    pub(crate) async fn count_lost(&self, connection: &Connection) -> Result<i64, RedisError> {
        Ok(match connection.run(&self.script(COUNT_LOST)).await? {
            Value::Int(lost) => lost,
            _ => 0,
        })
    }

    pub(crate) async fn delete_dead_consumers(&self, connection: &Connection) -> Result<(), RedisError> {
        connection
            .run(&self.script(DELETE_DEAD_CONSUMERS))
            .await
            .map(drop)
    }
}
