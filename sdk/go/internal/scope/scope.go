// Package scope records what one handler, or one attempt of an initiator, does within a transaction: its tickets, its
// calls and its first failure. A context.Context carries the Scope to the database adapters and the HTTP transport.
//
// A Scope ends when the handler's reply begins, or when the initiator's function returns. Its record is then complete,
// because nothing joins and no call is sent afterwards.
package scope

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/unanimo/internal/wire"
)

var errEnded = errors.New("unanimo: the reply has begun or the transaction has ended: commit all SQL transactions and finish all calls before that")

// Scope is safe for concurrent use.
type Scope struct {
	wire.Context
	// Path is the header unanimo-path, which passes on unchanged.
	Path string
	// number is that of the call that the handler serves. An initiator has none.
	number string

	mu          sync.Mutex
	ended       bool
	onlyReads   bool
	open        []*Join
	participant string
	tickets     []string
	calls       []Call
	failure     *wire.Failure
}

// Call is the reply to a call, as a node expects it. The zero value is a call without a reply.
type Call struct {
	Status int    `json:"status,omitempty"`
	Branch string `json:"branch,omitempty"`
}

// ForHandler returns the scope of the handler that serves the call with this number.
func ForHandler(transaction wire.Context, number, path string) *Scope {
	return &Scope{Context: transaction, number: number, Path: path}
}

// ForInitiator returns the scope of an initiator's attempt.
func ForInitiator(transaction wire.Context) *Scope {
	return &Scope{Context: transaction}
}

type key struct{}

// With returns a context that carries s. A nil scope hides that of ctx.
func With(ctx context.Context, s *Scope) context.Context {
	return context.WithValue(ctx, key{}, s)
}

// From returns the scope of ctx, or nil.
func From(ctx context.Context) *Scope {
	s, _ := ctx.Value(key{}).(*Scope)
	return s
}

// Fail dooms the transaction, and returns err.
func (s *Scope) Fail(participant, cause string, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fail(participant, cause, err)
}

func (s *Scope) fail(participant, cause string, err error) error {
	s.record(wire.Failure{Participant: participant, Cause: cause, Text: err.Error()})
	return err
}

// record keeps the first failure that has a cause, because later ones tend to be its consequences.
func (s *Scope) record(failure wire.Failure) {
	if s.failure == nil || s.failure.Cause == "" && failure.Cause != "" {
		s.failure = &failure
	}
}

// Refuse dooms the transaction with a value, which is JSON.
func (s *Scope) Refuse(value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.number != "" && len(value) > wire.MaxValue {
		s.fail(s.participant, "failed", fmt.Errorf("unanimo: the refusal has %d bytes of JSON: shorten it to %d", len(value), wire.MaxValue))
		return
	}
	s.record(wire.Failure{Participant: s.participant, Cause: "refused", Text: string(value), Value: value})
}

// DeclareReadOnly lets the handler reply without a ticket or a call.
func (s *Scope) DeclareReadOnly() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onlyReads = true
}

// admit checks that a call or a join may begin.
func (s *Scope) admit() error {
	if s.ended {
		return errEnded
	}
	if s.Remaining(time.Now()) == 0 {
		return s.fail("", "deadline", Expired(s.Context))
	}
	return nil
}

// Expired returns the error for work that comes after the deadline.
func Expired(transaction wire.Context) error {
	return fmt.Errorf("unanimo: the context has expired, because the deadline of transaction %s has passed: give it a timeout that covers all calls", transaction.Transaction)
}

// StartCall numbers a call. The call has no reply until one is passed to the returned function.
func (s *Scope) StartCall() (number string, setReply func(Call), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.admit(); err != nil {
		return "", nil, err
	}
	if wire.Depth(s.number) == wire.MaxDepth {
		return "", nil, s.fail("", "failed", fmt.Errorf("unanimo: calls nest more than %d deep: look for a cycle among the services", wire.MaxDepth))
	}
	index := len(s.calls)
	s.calls = append(s.calls, Call{})
	return s.numberOf(index), func(reply Call) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.calls[index] = reply
	}, nil
}

func (s *Scope) numberOf(index int) string {
	if s.number == "" {
		return strconv.Itoa(index + 1)
	}
	return s.number + "." + strconv.Itoa(index+1)
}

func (s *Scope) end() {
	s.ended = true
	if len(s.open) > 0 {
		s.fail(s.open[0].Participant, "failed", errors.New("unanimo: a joined SQL transaction is still open: commit it before the reply begins or the function returns"))
	}
}

// EndHandler ends the scope of a handler that replies with status. It returns the status to send, and the reports for
// the header unanimo-branch.
func (s *Scope) EndHandler(status int) (int, []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	reports := slices.Clone(s.tickets)
	for index, call := range s.calls {
		if call.Branch != "" {
			reports = append(reports, call.Branch)
		}
		reports = append(reports, s.Replied(s.numberOf(index), call.Status))
	}
	if len(reports) == 0 && !s.onlyReads {
		s.fail("", "", errors.New("unanimo: the handler has neither joined nor made a call: pass the request's context to the database, or call unanimo.ReadOnly if it only reads"))
	}
	// A client that follows a redirect discards its reports, and would commit without this call's work.
	if len(reports) > 0 && slices.Contains([]int{301, 302, 303, 307, 308}, status) {
		s.fail("", "failed", errors.New("unanimo: a handler that has joined or made a call cannot redirect: reply with another status"))
		status = 500
	}
	if s.failure != nil {
		return status, append(reports, s.Refused(s.number, *s.failure))
	}
	if len(reports) == 0 {
		return status, []string{s.Untouched(s.number)}
	}
	return status, reports
}

// EndInitiator ends the scope, and returns the calls for the commit or the abort, and the initiator's own refusal.
// If the application asks for the abort, a failure without a cause, such as its rollback, is not listed.
func (s *Scope) EndInitiator(aborting bool) (calls []Call, refusal []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end()
	calls = append([]Call{}, s.calls...)
	switch {
	case s.failure == nil, aborting && s.failure.Cause == "":
		return calls, nil
	case s.failure.Value != nil:
		return calls, s.failure.Value
	default:
		return append(calls, Call{Status: 500, Branch: s.Refused(s.numberOf(len(calls)), *s.failure)}), nil
	}
}
