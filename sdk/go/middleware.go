package unanimo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
)

// Middleware puts the caller's transaction into the context of a request, and reports on the reply what the handler has
// done within it. A request without a transaction passes unchanged.
//
// The handler commits its SQL transactions and finishes its calls before it writes the reply. If it panics, the caller
// gets the status 500, and the panic goes on.
func (c *Client) Middleware(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Header.Values(wire.ContextHeader)) == 0 {
			next.ServeHTTP(w, r)
			return
		}
		s, err := c.readScope(r.Header)
		if err != nil {
			writeProblem(w, http.StatusBadRequest, err)
			return
		}
		ctx, cancel := context.WithDeadline(scope.With(r.Context(), s), s.Deadline)
		defer cancel()
		r = r.Clone(ctx)
		for _, name := range []string{wire.ContextHeader, wire.CallHeader, wire.PathHeader} {
			r.Header.Del(name)
		}

		reply := &reply{ResponseWriter: w, scope: s}
		returned := false
		defer func() {
			if !returned && !reply.begun {
				writeProblem(reply, http.StatusInternalServerError, s.Fail("", "", errors.New("unanimo: the handler has panicked: see the service's log")))
				// After a panic the server closes the connection, and discards what it has not sent.
				reply.Flush()
			}
		}()
		next.ServeHTTP(reply, r)
		returned = true
		reply.begin(http.StatusOK)
	})
}

func (c *Client) readScope(header http.Header) (*scope.Scope, error) {
	get := func(name string) string { return strings.Join(header.Values(name), ",") }
	now := time.Now()
	transaction, err := wire.ParseContext(get(wire.ContextHeader), now)
	switch {
	case err != nil:
		return nil, err
	case transaction.Cluster != c.cluster:
		return nil, fmt.Errorf("unanimo: the context is of the cluster %q, but this service is of %q: give both the same UNANIMO_CLUSTER", transaction.Cluster, c.cluster)
	case transaction.Remaining(now) == 0:
		return nil, scope.Expired(transaction)
	case wire.Depth(get(wire.CallHeader)) == 0:
		return nil, errors.New("unanimo: the call's number is missing or damaged: pass the header unanimo-call on unchanged")
	}
	return scope.ForHandler(transaction, get(wire.CallHeader), get(wire.PathHeader)), nil
}

func writeProblem(w http.ResponseWriter, status int, err error) {
	body, _ := json.Marshal(map[string]any{"status": status, "title": http.StatusText(status), "detail": err.Error()})
	w.Header().Set("Content-Type", "application/problem+json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	if status == http.StatusInternalServerError {
		w.Header().Set("Connection", "close")
	}
	w.WriteHeader(status)
	w.Write(body)
}

// reply ends the scope just before the headers are sent.
type reply struct {
	http.ResponseWriter
	scope *scope.Scope
	begun bool
}

// begin returns the status to send instead of the handler's.
func (r *reply) begin(status int) int {
	if r.begun {
		return status
	}
	r.begun = true
	status, reports := r.scope.EndHandler(status)
	r.Header().Set(wire.BranchHeader, strings.Join(reports, ","))
	return status
}

func (r *reply) WriteHeader(status int) {
	if status >= http.StatusOK {
		status = r.begin(status)
	}
	r.ResponseWriter.WriteHeader(status)
}

func (r *reply) Write(data []byte) (int, error) {
	r.begin(http.StatusOK)
	return r.ResponseWriter.Write(data)
}

func (r *reply) Flush() { r.FlushError() }

func (r *reply) FlushError() error {
	r.begin(http.StatusOK)
	return http.NewResponseController(r.ResponseWriter).Flush()
}

func (r *reply) Unwrap() http.ResponseWriter { return r.ResponseWriter }
