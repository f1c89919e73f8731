package unanimo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
)

// abortTimeout bounds an abort, which is sent even if the application's context has ended.
const abortTimeout = 5 * time.Second

// Tx is an attempt of an interactive transaction. It is safe for concurrent use.
type Tx struct {
	client *Client
	scope  *scope.Scope
	key    string
	after  string

	mu       sync.Mutex
	result   any
	branches Branches
}

// ID returns the id of this attempt.
func (t *Tx) ID() string { return t.scope.Transaction }

// SetResult sets the value that [Committed.Result] has as JSON. Under a key the cluster keeps it for later callers.
func (t *Tx) SetResult(result any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.result = result
}

// AddBranch adds a one-shot operation to the commit, as an entry of [Branches]. It panics if the name is taken.
func (t *Tx) AddBranch(name string, operation any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, taken := t.branches[name]; taken {
		panic(fmt.Sprintf("unanimo: the branch %q was added twice: give each participant one operation", name))
	}
	t.branches[name] = operation
}

// Transact runs an interactive transaction. The calls and the SQL transactions that work makes with its context commit
// together if it returns nil, and abort if it returns an error or panics. Under a key, work may run several times, or not
// at all if the key has its answer already.
//
// The error is an [*AbortedError], which wraps that of work, an [*UnknownError], or any other if this call has committed
// nothing.
func (c *Client) Transact(ctx context.Context, options Options, work func(ctx context.Context, tx *Tx) error) (*Committed, error) {
	if scope.From(ctx) != nil {
		return nil, errNested
	}
	trying, cancel := context.WithTimeout(ctx, options.timeout())
	defer cancel()
	var aborted *AbortedError
	for round := 0; ; round++ {
		body := map[string]int64{"timeout_ms": max(options.timeout().Milliseconds(), 1)}
		begun, failure := c.nodes.send(trying, request{path: "/begin", key: options.Key, body: body, patience: readPatience})
		switch {
		case failure != nil && aborted != nil && trying.Err() != nil:
			return nil, aborted
		case failure != nil:
			return nil, failure.error
		case begun.Outcome != "begun":
			return begun.outcome()
		}
		committed, err := c.attempt(ctx, options.Key, begun, work)
		aborted, _ = err.(*AbortedError)
		if aborted == nil || options.Key == "" || !aborted.MayPass || aborted.Final || !sleep(trying, backoff(round)) {
			return committed, err
		}
	}
}

func (c *Client) attempt(ctx context.Context, key string, begun *answer, work func(context.Context, *Tx) error) (*Committed, error) {
	transaction, err := wire.ParseContext(begun.Context, time.Now())
	if err != nil {
		return nil, err
	}
	if transaction.Cluster != c.cluster {
		return nil, fmt.Errorf("unanimo: the coordinators are of the cluster %q, not of %q: correct UNANIMO_CLUSTER or UNANIMO_COORDINATORS", transaction.Cluster, c.cluster)
	}
	tx := &Tx{client: c, scope: scope.ForInitiator(transaction), key: key, after: begun.After, branches: Branches{}}
	working, cancel := context.WithDeadline(scope.With(ctx, tx.scope), transaction.Deadline)
	defer cancel()
	returned := false
	defer func() {
		if !returned {
			calls, _ := tx.scope.EndInitiator(true)
			tx.abort(ctx, ending{Calls: calls}, nil)
		}
	}()
	err = work(working, tx)
	returned = true
	if err == nil {
		err = context.Cause(working)
	}
	if err != nil && ctx.Err() == nil && working.Err() != nil {
		tx.scope.Fail("", "deadline", scope.Expired(transaction))
	}
	calls, refusal := tx.scope.EndInitiator(err != nil)
	if err != nil || refusal != nil {
		// The message makes it a refusal even if the value is null.
		return tx.abort(ctx, ending{Calls: calls, Refusal: refusal, Message: string(refusal)}, err)
	}
	return tx.commit(ctx, calls)
}

// ending is the body of a commit or an abort.
type ending struct {
	Calls     []scope.Call    `json:"calls"`
	After     string          `json:"after,omitempty"`
	TimeoutMS int64           `json:"timeout_ms"`
	Branches  Branches        `json:"branches,omitempty"`
	Result    json.RawMessage `json:"result,omitempty"`
	Refusal   json.RawMessage `json:"refusal,omitempty"`
	Message   string          `json:"message,omitempty"`
}

// end sends a commit or an abort. The time suffices for two nodes.
func (t *Tx) end(ctx context.Context, verb string, body ending, limit time.Duration) (*answer, *sendError) {
	ctx, cancel := context.WithTimeout(ctx, 2*limit)
	defer cancel()
	body.After, body.TimeoutMS = t.after, limit.Milliseconds()
	return t.client.nodes.send(ctx, request{path: "/" + t.ID() + "/" + verb, key: t.key, body: body, patience: limit + grace})
}

func (t *Tx) commit(ctx context.Context, calls []scope.Call) (*Committed, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var result json.RawMessage
	if t.result != nil {
		var err error
		if result, err = json.Marshal(t.result); err != nil {
			return t.abort(ctx, ending{Calls: calls}, fmt.Errorf("unanimo: a result has to be JSON: %w", err))
		}
	}
	body := ending{Calls: calls, Branches: t.branches}
	if t.key != "" {
		body.Result = result
	}
	answer, failure := t.end(ctx, "commit", body, decisionTimeout)
	if failure != nil && failure.uncertain {
		return nil, &UnknownError{Key: t.key, Transaction: t.ID(), Err: failure.error}
	}
	if failure != nil {
		return t.abort(ctx, ending{Calls: calls}, failure.error)
	}
	committed, err := answer.outcome()
	if committed != nil && t.key == "" {
		committed.Result = result
	}
	return committed, err
}

// abort releases the services' locks. It returns a commit if another attempt has taken the key.
func (t *Tx) abort(ctx context.Context, body ending, reason error) (*Committed, error) {
	answer, failure := t.end(context.WithoutCancel(ctx), "abort", body, abortTimeout)
	if failure != nil {
		// No commit has reached a node, so the agents void the tickets at the deadline.
		return nil, &AbortedError{Transaction: t.ID(), Cause: "requested", Message: failure.Error(), Refusal: body.Refusal, Err: reason}
	}
	committed, err := answer.outcome()
	if aborted, ok := errors.AsType[*AbortedError](err); ok {
		aborted.Err = reason
	}
	return committed, err
}
