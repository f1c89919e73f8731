package unanimo

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
)

var errRedirect = errors.New("unanimo: a call within a transaction follows no redirect: call the final address")

// Transport sends a request within the transaction of its context, and records the reply. A call that fails makes the
// transaction abort, even if the application ignores it. A request without a transaction passes unchanged.
type Transport struct {
	// Base sends the requests. The default is [http.DefaultTransport].
	Base http.RoundTripper
}

// RoundTrip implements [http.RoundTripper].
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	base := t.Base
	if base == nil {
		base = http.DefaultTransport
	}
	s := scope.From(r.Context())
	if s == nil {
		return base.RoundTrip(r)
	}
	if r.Response != nil {
		return unsent(r, s.Fail("", "failed", errRedirect))
	}
	number, setReply, err := s.StartCall()
	if err != nil {
		return unsent(r, err)
	}
	// A second Transport below this one must not count the call again.
	r = r.Clone(scope.With(r.Context(), nil))
	r.Header.Set(wire.ContextHeader, s.Header(time.Now()))
	r.Header.Set(wire.CallHeader, number)
	r.Header.Del(wire.PathHeader)
	if s.Path != "" {
		r.Header.Set(wire.PathHeader, s.Path)
	}
	response, err := base.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	// A node knows no other status, so any other counts as no reply.
	if response.StatusCode >= 200 && response.StatusCode < 600 {
		setReply(scope.Call{Status: response.StatusCode, Branch: strings.Join(response.Header.Values(wire.BranchHeader), ",")})
		response.Body = &replyBody{ReadCloser: response.Body, setReply: setReply}
	}
	return response, nil
}

func unsent(r *http.Request, err error) (*http.Response, error) {
	if r.Body != nil {
		r.Body.Close()
	}
	return nil, err
}

// replyBody withdraws a reply whose body breaks off, because the application then lacks the call's result.
type replyBody struct {
	io.ReadCloser
	setReply func(scope.Call)
	closed   atomic.Bool
}

func (b *replyBody) Read(data []byte) (int, error) {
	n, err := b.ReadCloser.Read(data)
	if err != nil && err != io.EOF && !b.closed.Load() {
		b.setReply(scope.Call{})
	}
	return n, err
}

func (b *replyBody) Close() error {
	b.closed.Store(true)
	return b.ReadCloser.Close()
}
