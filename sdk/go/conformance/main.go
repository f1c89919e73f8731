// The test service of the conformance kit, as docs/reference/conformance.md describes it. Its argument is the stack.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"example.com/unanimo"
)

type service struct {
	client *unanimo.Client
	store  store
}

// order is the body of every route.
type order struct {
	job
	Calls []struct {
		URL   string
		Body  json.RawMessage
		Plain bool
	}
	Work      *job
	Key       string
	TimeoutMS int64 `json:"timeout_ms"`
	Branches  map[string]json.RawMessage
	Result    json.RawMessage
	Refuse    json.RawMessage
	Throw     bool
}

type object = map[string]any

func main() {
	if len(os.Args) != 2 {
		log.Fatal("give the stack: sql, pgx or gorm")
	}
	client, err := unanimo.New(unanimo.Config{})
	if err != nil {
		log.Fatal(err)
	}
	store, err := open(os.Args[1], os.Getenv("CONFORM_PARTICIPANT"), os.Getenv("CONFORM_DATABASE"))
	if err != nil {
		log.Fatal(err)
	}
	s := service{client, store}
	mux := http.NewServeMux()
	mux.Handle("GET /health", route(func(*http.Request, order) (any, error) { return object{}, nil }))
	// None of the stacks has commit hooks.
	mux.Handle("GET /hooks", route(func(*http.Request, order) (any, error) { return []string{}, nil }))
	mux.Handle("GET /rows/{id}", route(func(r *http.Request, _ order) (any, error) {
		n, err := store.read(r.Context(), r.PathValue("id"))
		return object{"n": n}, err
	}))
	mux.Handle("POST /work", route(func(r *http.Request, o order) (any, error) { return object{}, o.job.run(r.Context(), store) }))
	mux.Handle("POST /relay", route(func(r *http.Request, o order) (any, error) { return object{}, s.relay(r.Context(), r.Header, o) }))
	mux.Handle("POST /initiate", route(s.initiate))
	mux.Handle("POST /submit", route(s.submit))
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("CONFORM_PORT"), client.Middleware(mux)))
}

type route func(*http.Request, order) (any, error)

func (handle route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var o order
	if err := json.NewDecoder(r.Body).Decode(&o); err != nil && err != io.EOF {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	answer, err := handle(r, o)
	if _, refused := errors.AsType[*unanimo.RefusalError](err); refused {
		http.Error(w, err.Error(), http.StatusConflict)
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	} else if o.How == "redirect" {
		http.Redirect(w, r, "/health", http.StatusSeeOther)
	} else {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(answer)
	}
}

func (s service) relay(ctx context.Context, incoming http.Header, o order) error {
	for _, call := range o.Calls {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, call.URL, bytes.NewReader(call.Body))
		if err != nil {
			return err
		}
		request.Header.Set("Content-Type", "application/json")
		client := &http.Client{Transport: unanimo.Transport{}}
		if call.Plain {
			client = http.DefaultClient
			for name, values := range incoming {
				if strings.HasPrefix(name, "Unanimo-") {
					request.Header[name] = values
				}
			}
		}
		if response, err := client.Do(request); err == nil {
			io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
	}
	if o.Work == nil {
		return nil
	}
	return o.Work.run(ctx, s.store)
}

func (o order) options() unanimo.Options {
	return unanimo.Options{Key: o.Key, Timeout: time.Duration(o.TimeoutMS) * time.Millisecond}
}

func (s service) initiate(r *http.Request, o order) (any, error) {
	return describe(s.client.Transact(r.Context(), o.options(), func(ctx context.Context, tx *unanimo.Tx) error {
		if err := s.relay(ctx, r.Header, o); err != nil {
			return err
		}
		for name, operation := range o.Branches {
			tx.AddBranch(name, operation)
		}
		switch {
		case o.Refuse != nil:
			return unanimo.Refuse(ctx, o.Refuse)
		case o.Throw:
			return errOrdered
		case o.Result != nil:
			tx.SetResult(o.Result)
		}
		return nil
	})), nil
}

func (s service) submit(r *http.Request, o order) (any, error) {
	branches := unanimo.Branches{}
	for name, operation := range o.Branches {
		branches[name] = operation
	}
	return describe(s.client.Submit(r.Context(), o.options(), branches)), nil
}

func describe(committed *unanimo.Committed, err error) object {
	switch err := err.(type) {
	case nil:
		return object{"outcome": "committed", "result": committed.Result}
	case *unanimo.AbortedError:
		return object{"outcome": "aborted", "cause": err.Cause, "message": err.Error(), "refusal": err.Refusal}
	case *unanimo.UnknownError:
		return object{"outcome": "unknown", "message": err.Error()}
	default:
		return object{"outcome": "error", "message": err.Error()}
	}
}
