// Package wire reads and writes the headers of interactive transactions. It judges no reply: a node does.
package wire

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// The names of the headers.
const (
	ContextHeader = "unanimo-context"
	CallHeader    = "unanimo-call"
	PathHeader    = "unanimo-path"
	BranchHeader  = "unanimo-branch"
)

// The limits of call numbers and reports.
const (
	MaxDepth = 16
	MaxValue = 512
	maxText  = 384
)

const namePattern = `[a-z0-9][a-z0-9._-]{0,63}`

var (
	nameFormat    = regexp.MustCompile(`^` + namePattern + `$`)
	contextFormat = regexp.MustCompile(`^(1;(` + namePattern + `);([0-9a-f-]{36});([0-9]+);([0-9]{1,14}));[0-9a-f]{16}$`)
)

// CheckName checks the name of a cluster or a participant. A name that passes needs no escaping in SQL or in a header.
func CheckName(what, name string) error {
	if nameFormat.MatchString(name) {
		return nil
	}
	return fmt.Errorf("unanimo: the %s's name is malformed: use 1 to 64 of a-z, 0-9, '-', '_' and '.', starting with a letter or digit", what)
}

// Context is the header unanimo-context. None of its fields needs escaping.
type Context struct {
	Cluster     string
	Transaction string
	// Deadline is the time of receipt plus the remaining time, so the clocks of other machines do not matter.
	Deadline time.Time
	// loggedDeadline is the deadline by the initiator's clock, which is only passed on.
	loggedDeadline string
}

// ParseContext reads a header that has arrived at the time now.
func ParseContext(header string, now time.Time) (Context, error) {
	field := contextFormat.FindStringSubmatch(header)
	if field == nil || tagged(ContextHeader, field[1]) != header {
		return Context{}, errors.New("unanimo: the context is damaged: pass the header unanimo-context on unchanged")
	}
	remaining, _ := strconv.ParseInt(field[5], 10, 64)
	// Fourteen digits of milliseconds overflow a Duration.
	deadline := now.Add(time.Duration(min(remaining, 1<<40)) * time.Millisecond)
	return Context{Cluster: field[2], Transaction: field[3], loggedDeadline: field[4], Deadline: deadline}, nil
}

// Remaining returns the milliseconds that are left, or 0.
func (c Context) Remaining(now time.Time) int64 {
	return max(c.Deadline.Sub(now).Milliseconds(), 0)
}

// Header returns the header for a call that is sent at the time now.
func (c Context) Header(now time.Time) string {
	return tagged(ContextHeader, fmt.Sprintf("1;%s;%s;%s;%d", c.Cluster, c.Transaction, c.loggedDeadline, c.Remaining(now)))
}

// Depth returns how many parts a call's number has, or 0 if it is malformed.
func Depth(call string) int {
	parts := strings.SplitN(call, ".", MaxDepth+1)
	for _, part := range parts {
		if _, err := strconv.ParseUint(part, 10, 32); err != nil {
			return 0
		}
	}
	if len(parts) > MaxDepth {
		return 0
	}
	return len(parts)
}

// Failure says why a transaction can only be aborted. With an empty Cause the node takes it from the reply's status.
type Failure struct {
	Participant string
	Cause       string
	Text        string
	// Value is the JSON of a refusal.
	Value []byte
}

// Joined returns the report of a ticket.
func (c Context) Joined(call, participant, ticket string) string {
	return c.report("4", participant, ticket, "joined", call)
}

// Replied returns the report of a nested call. The status is 0 if it has no reply.
func (c Context) Replied(call string, status int) string {
	return c.report("5", "", strconv.Itoa(status), "replied", call)
}

// Refused returns the report of a failure.
func (c Context) Refused(call string, f Failure) string {
	return c.report("3", f.Participant, f.Cause, "refused", call, encode(cut(f.Text)), encode(string(f.Value)))
}

// Untouched returns the report of a handler that only reads.
func (c Context) Untouched(call string) string {
	return c.report("3", "", "", "untouched", call, "", "")
}

func (c Context) report(form string, fields ...string) string {
	return tagged(BranchHeader, form+";"+c.Cluster+";"+c.Transaction+";"+strings.Join(fields, ";"))
}

func tagged(header, fields string) string {
	sum := sha256.Sum256([]byte(header + "\n" + fields))
	return fields + ";" + hex.EncodeToString(sum[:8])
}

func cut(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxText)], "")
}

func encode(text string) string {
	var encoded strings.Builder
	for _, b := range []byte(text) {
		if b <= ' ' || b > '~' || strings.IndexByte(`%,;"`, b) >= 0 {
			fmt.Fprintf(&encoded, "%%%02X", b)
		} else {
			encoded.WriteByte(b)
		}
	}
	return encoded.String()
}
