//! Lua scripts for steps that have to be atomic.

use redis::{Cmd, RedisError};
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

/// Takes the next messages, but none while another process has unacknowledged ones, because two processes
/// would handle the messages of a key out of order. Overdue messages, such as those of a crashed process,
/// come first. Their deadlines may not expire in stream order, so the script takes no message until all
/// deadlines of the other process have passed.
///
/// This process may own a message above the highest id that it has received, because the reply to a call on
/// an earlier connection was lost. The script then considers only that message, and the earlier ones that
/// another process has taken over, which come first.
///
/// The script reads messages one by one, because it has to limit the size of its reply, and learns a
/// message's size only by reading it. If a reply were too large for the connection, the reader would request
/// the same messages repeatedly. The script avoids `XAUTOCLAIM`, which in Redis 6.2 omits the id of a removed
/// message.
///
/// The script takes no message that follows a lost one, and leaves the evidence in place, so that every
/// process stops until an operator acts. A pending message is lost if the stream no longer has it; `XCLAIM`
/// would forget it, so the script looks first. Unread messages are lost if the stream has removed more
/// messages than the group has read, which Redis counts from version 7 on. Some versions neither log nor
/// replicate the group's counter, so the script sets it after each read, and corrects it whenever the group
/// has read everything.
const TAKE: &str = r"
local function decrement(digits)
    local head, digit, zeros = string.match(digits, '^(%d-)([1-9])(0*)$')
    return head .. (digit - 1) .. string.rep('9', #zeros)
end
local function exists(id)
    local time, sequence = string.match(id, '(%d+)-(%d+)')
    local before = sequence == '0' and decrement(time) .. '-18446744073709551615' or time .. '-' .. decrement(sequence)
    local found = redis.call('XREAD', 'COUNT', 1, 'STREAMS', KEYS[1], before)
    return found and found[1][2][1][1] == id
end
local function sortable(id)
    return (string.gsub(id, '%d+', function(digits) return string.rep('0', 20 - #digits) .. digits end))
end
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
        return {'entries', redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', 1, 'STREAMS', stream, received)[1][2]}
    end
    for _, overdue in ipairs(redis.call('XPENDING', stream, group, 'IDLE', deadline, '-', last, math.min(count, pending[1]))) do
        local id = overdue[1]
        if not exists(id) then
            removed[#removed + 1] = id
        elseif #removed > 0 then
            break
        else
            take(redis.call('XCLAIM', stream, group, me, 0, id))
        end
        if bytes <= 0 then
            break
        end
    end
    if #taken > 0 then
        return {'entries', taken}
    end
    if #removed > 0 then
        return {'pending lost', table.concat(removed, ' ')}
    end
    if has_other then
        return {'other'}
    end
end
local state
for _, list in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local of = fields(list)
    if of['name'] == group then
        state = of
    end
end
local last, counter, lag = state['last-delivered-id'], state['entries-read'], state['lag']
-- XINFO STREAM copies two whole messages, so it runs only if the stream may have none left that the group has read.
local whole
if counter and (not lag or lag >= redis.call('XLEN', stream)) then
    whole = fields(redis.call('XINFO', 'STREAM', stream))
    local first, gone = whole['first-entry'], whole['entries-added'] - whole['length']
    if gone > counter and whole['last-generated-id'] ~= last and (not first or sortable(first[1]) > sortable(last)) then
        return {'unread lost', string.format('%d', gone - counter), last, string.format('%d', gone)}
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
    if counter then
        redis.call('XGROUP', 'SETID', stream, group, taken[#taken][1], 'ENTRIESREAD', counter + #taken)
    end
    return {'entries', taken}
end
-- The counter is false if it is unknown, and nil if the server has none.
if counter == false or (counter and lag ~= 0) then
    whole = whole or fields(redis.call('XINFO', 'STREAM', stream))
end
if whole and counter ~= whole['entries-added'] then
    redis.call('XGROUP', 'SETID', stream, group, whole['last-generated-id'], 'ENTRIESREAD', whole['entries-added'])
end
return {'nothing', last}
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

/// The reply of the script [`TAKE`].
#[derive(Debug)]
pub(crate) enum TakeReply {
    Entries(Vec<Entry>),
    /// Pending messages were removed from the stream. Holds their ids, separated by spaces.
    PendingLost(String),
    /// At least `count` messages after the id `last` were removed before the group read them. The stream has
    /// removed `removed` in all.
    UnreadLost {
        count: String,
        last: String,
        removed: String,
    },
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
        if kind == "entries" {
            return Ok(TakeReply::Entries(parts.next().map(entries).unwrap_or_default()));
        }
        let mut next = || parts.next().and_then(text).unwrap_or_default();
        Ok(match kind.as_str() {
            "pending lost" => TakeReply::PendingLost(next()),
            "unread lost" => TakeReply::UnreadLost {
                count: next(),
                last: next(),
                removed: next(),
            },
            "nothing" => TakeReply::Nothing(next()),
            _ => TakeReply::OtherReader,
        })
    }

    pub(crate) async fn extend(&self, connection: &Connection, ids: &[String]) -> Result<(), RedisError> {
        connection.run(self.script(EXTEND).arg(ids)).await.map(drop)
    }

    pub(crate) async fn delete_dead_consumers(&self, connection: &Connection) -> Result<(), RedisError> {
        connection
            .run(&self.script(DELETE_DEAD_CONSUMERS))
            .await
            .map(drop)
    }
}
