package unanimo

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/url"
	"time"

	"example.com/unanimo/internal/scope"
)

const (
	defaultTimeout = 30 * time.Second
	// decisionTimeout is the longest time that one node gets for a decision, and grace that for its answer to arrive.
	decisionTimeout = 15 * time.Second
	grace           = time.Second
	// readPatience is how long one node gets for a request that records nothing.
	readPatience = 3 * time.Second
)

var (
	// ErrUnused says that nothing has started under a key. A request may be on its way.
	ErrUnused = errors.New("unanimo: the key is unused")

	errNested = errors.New("unanimo: the context carries a transaction already, and a second one would commit apart from it: make the calls with that context instead")
)

// Client runs transactions at one cluster. It is safe for concurrent use, and a process needs only one.
type Client struct {
	cluster string
	nodes   nodes
}

// New checks the settings, and connects later. With the zero Config all settings come from the environment.
func New(config Config) (*Client, error) {
	config, err := config.resolve()
	if err != nil {
		return nil, err
	}
	client := &Client{cluster: config.Cluster}
	if client.nodes.transport, err = config.transport(); err != nil {
		return nil, err
	}
	scheme := "https://"
	if config.Certificates == "" {
		scheme = "http://"
	}
	for _, address := range config.Coordinators {
		client.nodes.urls = append(client.nodes.urls, scheme+address)
	}
	client.nodes.liveness = make([]liveness, len(client.nodes.urls))
	return client, nil
}

// Close closes the idle connections.
func (c *Client) Close() { c.nodes.transport.CloseIdleConnections() }

// Options are the settings of one transaction.
type Options struct {
	// Key makes the call idempotent: at most one attempt under it commits, and every repetition gets the same answer. It
	// has up to 128 printable ASCII characters. Under a key, attempts are repeated while their cause may pass.
	Key string
	// Timeout is how long to go on trying, and for [Client.Transact] also the deadline of each attempt. The default is 30
	// seconds.
	Timeout time.Duration
	// After lets [Client.Submit] try again after a repair. It is the id of the key's attempt that has aborted.
	After string
}

func (o Options) timeout() time.Duration { return cmp.Or(o.Timeout, defaultTimeout) }

// Branches has an operation for each participant. The entry "wallet" sends its value as JSON, and "wallet/debit" sends
// {"debit": value}.
type Branches map[string]any

// Submit runs a one-shot transaction. Without a key it takes a random one.
//
// The error is an [*AbortedError], an [*UnknownError], or any other if this call has committed nothing.
func (c *Client) Submit(ctx context.Context, options Options, branches Branches) (*Committed, error) {
	if scope.From(ctx) != nil {
		return nil, errNested
	}
	ctx, cancel := context.WithTimeout(ctx, options.timeout())
	defer cancel()
	key := cmp.Or(options.Key, rand.Text())
	// Half of the time is kept for another node.
	limit := min(options.timeout()/2, decisionTimeout)
	body := struct {
		Branches  Branches `json:"branches"`
		After     string   `json:"after,omitempty"`
		TimeoutMS int64    `json:"timeout_ms"`
	}{branches, options.After, max(limit.Milliseconds(), 1)}
	answer, failure := c.nodes.send(ctx, request{key: key, body: body, patience: limit + grace})
	switch {
	case failure == nil:
		return answer.outcome()
	case failure.uncertain:
		return nil, &UnknownError{Key: key, Err: failure.error}
	default:
		return nil, failure.error
	}
}

// Lookup returns the outcome of the key's latest attempt: an [*AbortedError] if it has aborted, an [*UnknownError] if it
// is undecided, and [ErrUnused] if there is none.
func (c *Client) Lookup(ctx context.Context, key string) (*Committed, error) {
	return c.lookup(ctx, "?key="+url.QueryEscape(key))
}

// LookupID is [Client.Lookup] for a transaction's id.
func (c *Client) LookupID(ctx context.Context, transaction string) (*Committed, error) {
	return c.lookup(ctx, "/"+url.PathEscape(transaction))
}

func (c *Client) lookup(ctx context.Context, path string) (*Committed, error) {
	ctx, cancel := context.WithTimeout(ctx, defaultTimeout)
	defer cancel()
	answer, failure := c.nodes.send(ctx, request{path: path, patience: readPatience})
	if failure != nil {
		return nil, failure.error
	}
	return answer.outcome()
}
