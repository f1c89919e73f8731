package unanimo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	identityHeader = "unanimo-cluster-identity"
	maxAnswerBytes = 16 << 20
	// probeInterval is how long a request waits before its node is probed, and then for any reply of that node.
	probeInterval = time.Second
)

var errSilent = errors.New("the node has fallen silent")

// nodes sends requests to a cluster. After 503, 429 or no answer it repeats the unchanged request at the next node.
type nodes struct {
	transport *http.Transport
	urls      []string
	liveness  []liveness
	preferred atomic.Int64
	// identity is that of the first answer. A cluster that was restored since then refuses it.
	identity atomic.Pointer[string]
}

// liveness is what the waiting requests know of one node.
type liveness struct {
	// replies counts those to requests and to probes.
	replies atomic.Uint64
	// probing allows one probe at a time, because a probe for each request would add to an overload.
	probing atomic.Bool
}

type request struct {
	// path follows /v1/transactions.
	path string
	key  string
	// body is nil for a GET.
	body any
	// patience is how long to wait for one node.
	patience time.Duration
}

// answer is the body of a 200.
type answer struct {
	Outcome     string `json:"outcome"`
	Transaction string `json:"transaction"`
	Context     string `json:"context"`
	After       string `json:"after"`
	body        []byte
	unapplied   string
}

// sendError is a request that has no answer with the status 200.
type sendError struct {
	error
	// uncertain says that the request may have had an effect.
	uncertain bool
	repeat    bool
	wait      time.Duration
}

// send repeats r until it has an answer, a node refuses it, or ctx ends.
func (n *nodes) send(ctx context.Context, r request) (*answer, *sendError) {
	body, err := json.Marshal(r.body)
	if err != nil {
		return nil, &sendError{error: fmt.Errorf("unanimo: operations and results have to be JSON: %w", err)}
	}
	var last error
	uncertain := false
	for try := 0; ; try++ {
		index := n.preferred.Load()
		answer, failure := n.sendTo(ctx, index, r, body)
		if failure == nil {
			return answer, nil
		}
		uncertain = uncertain || failure.uncertain
		if !failure.repeat {
			return nil, &sendError{error: failure.error, uncertain: uncertain}
		}
		if last == nil || ctx.Err() == nil {
			last = failure.error
		}
		n.preferred.CompareAndSwap(index, (index+1)%int64(len(n.urls)))
		if !sleep(ctx, max(failure.wait, backoff(try/len(n.urls)))) {
			err := fmt.Errorf("unanimo: no answer in time: check UNANIMO_COORDINATORS and `unanimo status`: %w: %w", context.Cause(ctx), last)
			return nil, &sendError{error: err, uncertain: uncertain}
		}
	}
}

func (n *nodes) sendTo(ctx context.Context, index int64, r request, body []byte) (*answer, *sendError) {
	url := n.urls[index]
	ctx, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	watching := ctx
	defer time.AfterFunc(probeInterval, func() { giveUp(n.watch(watching, index)) }).Stop()
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	outgoing, err := n.build(ctx, url, r, body)
	if err != nil {
		return nil, &sendError{error: err}
	}
	response, err := n.transport.RoundTrip(outgoing)
	if err != nil {
		return nil, &sendError{error: fmt.Errorf("%s: %w", url, err), uncertain: connected.Load(), repeat: true}
	}
	n.liveness[index].replies.Add(1)
	defer response.Body.Close()
	received, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes))
	if err != nil {
		return nil, &sendError{error: fmt.Errorf("%s: %w", url, err), uncertain: true, repeat: true}
	}
	if response.StatusCode != http.StatusOK {
		return nil, readProblem(response, received)
	}
	result := &answer{body: received, unapplied: response.Header.Get("unanimo-unapplied")}
	if json.Unmarshal(received, result) != nil || result.Outcome == "" {
		return nil, &sendError{error: fmt.Errorf("unanimo: %s does not answer like a node: check UNANIMO_COORDINATORS", url), uncertain: true}
	}
	if identity := response.Header.Get(identityHeader); identity != "" {
		n.identity.CompareAndSwap(nil, &identity)
	}
	return result, nil
}

// watch probes a node until it gives no answer, or ctx ends. A decision may take long, but a node that is paused or cut
// off must not hold a request for that time: the transaction's tickets would expire although the other nodes are well.
func (n *nodes) watch(ctx context.Context, index int64) error {
	node := &n.liveness[index]
	for {
		before := node.replies.Load()
		if node.probing.CompareAndSwap(false, true) {
			go func() {
				answered := n.probe(n.urls[index])
				node.probing.Store(false)
				if answered {
					node.replies.Add(1)
				}
			}()
		}
		if !sleep(ctx, probeInterval) || node.replies.Load() == before {
			return errSilent
		}
	}
}

// probe sends a request that the node answers by itself, without a body. Any status will do.
func (n *nodes) probe(url string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), readPatience)
	defer cancel()
	head, err := http.NewRequestWithContext(ctx, http.MethodHead, url+"/v1/openapi.yaml", nil)
	if err != nil {
		return false
	}
	response, err := n.transport.RoundTrip(head)
	if err != nil {
		// A node that refuses new connections, as at its shutdown, may still answer the request that it has.
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	response.Body.Close()
	return true
}

func (n *nodes) build(ctx context.Context, url string, r request, body []byte) (*http.Request, error) {
	method, content := http.MethodGet, io.Reader(nil)
	if r.body != nil {
		method, content = http.MethodPost, bytes.NewReader(body)
	}
	outgoing, err := http.NewRequestWithContext(ctx, method, url+"/v1/transactions"+r.path, content)
	if err != nil {
		return nil, err
	}
	// With GetBody, net/http would repeat the request by itself, and hide that an earlier copy may have arrived.
	outgoing.GetBody = nil
	outgoing.Header.Set("Content-Type", "application/json")
	if r.key != "" {
		if strings.ContainsFunc(r.key, func(c rune) bool { return c < ' ' || c > '~' }) {
			return nil, errors.New("unanimo: the key is malformed: use printable ASCII characters")
		}
		outgoing.Header.Set("Idempotency-Key", strconv.Quote(r.key))
	}
	if identity := n.identity.Load(); identity != nil {
		outgoing.Header.Set(identityHeader, *identity)
	}
	return outgoing, nil
}

func readProblem(response *http.Response, body []byte) *sendError {
	var problem struct {
		ProblemError
		Effect       string `json:"effect"`
		RetryAfterMS int64  `json:"retry_after_ms"`
	}
	json.Unmarshal(body, &problem)
	status := response.StatusCode
	problem.Status = status
	wait := time.Duration(problem.RetryAfterMS) * time.Millisecond
	if seconds, err := strconv.Atoi(response.Header.Get("Retry-After")); err == nil && wait == 0 {
		wait = time.Duration(seconds) * time.Second
	}
	// With 502 and 504 a proxy says that the node gave no answer.
	repeat := status == http.StatusTooManyRequests || status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout
	return &sendError{error: &problem.ProblemError, uncertain: problem.Effect != "none", repeat: repeat, wait: wait}
}

// outcome returns the decision in an answer.
func (a *answer) outcome() (*Committed, error) {
	switch a.Outcome {
	case "committed":
		committed := &Committed{Unapplied: strings.FieldsFunc(a.unapplied, func(c rune) bool { return c == ',' || c == ' ' })}
		if err := json.Unmarshal(a.body, committed); err != nil {
			return nil, &UnknownError{Transaction: a.Transaction, Err: err}
		}
		return committed, nil
	case "aborted":
		aborted := &AbortedError{}
		if err := json.Unmarshal(a.body, aborted); err != nil {
			return nil, &UnknownError{Transaction: a.Transaction, Err: err}
		}
		return nil, aborted
	case "unused":
		return nil, ErrUnused
	default:
		return nil, &UnknownError{Transaction: a.Transaction, Err: errors.New("the transaction is " + a.Outcome)}
	}
}

// backoff grows from about 10 ms to about half a second, with jitter.
func backoff(round int) time.Duration {
	limit := 10 * time.Millisecond << min(round, 6)
	return limit/2 + rand.N(limit/2)
}

// sleep reports whether the time has passed before ctx ended.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}
