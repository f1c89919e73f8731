// The service of a participant in runs with --sdk. It changes cells in one database, and initiates transactions, through
// the public API of the Go SDK.
//
//	service PARTICIPANT DATABASE NAME=HOST:PORT...
//
// The last arguments are the addresses of all services, this one included.
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"example.com/unanimo"
)

const (
	// timeout is the deadline of each attempt, and the time for the attempts under a key.
	timeout     = 5 * time.Second
	connections = 16
)

type service struct {
	name      string
	addresses map[string]string
	cells     *cells
	cluster   *unanimo.Client
	others    *http.Client
	// held passes a transaction's id to a caller of /hold.
	held chan string
}

// call asks a service to apply its own steps, which come first, and to pass the others on.
type call struct {
	Transaction string `json:"transaction"`
	Steps       []step `json:"steps"`
}

// reply has the steps of a call with the values read, and the name of each service's run.
type reply struct {
	Steps []step            `json:"steps"`
	Runs  map[string]string `json:"runs"`
}

// failure is an error with the status of its reply.
type failure struct {
	status int
	text   string
}

func (f *failure) Error() string { return f.text }

// request asks for a whole transaction, or for the outcome of a key.
type request struct {
	Key   string `json:"key"`
	Steps []step `json:"steps"`
}

// result is what the cluster keeps under a key. A key does not cover its request, so the result has that too.
type result struct {
	Request string            `json:"request"`
	Runs    map[string]string `json:"runs"`
}

// answer is `SdkAnswer` in ../src/workload/sdk.rs.
type answer struct {
	Outcome     string            `json:"outcome"`
	Transaction string            `json:"transaction,omitempty"`
	Values      map[string]string `json:"values,omitempty"`
	Error       string            `json:"error,omitempty"`
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: service PARTICIPANT DATABASE NAME=HOST:PORT...")
	}
	s := &service{name: os.Args[1], addresses: map[string]string{}, held: make(chan string)}
	for _, argument := range os.Args[3:] {
		name, address, _ := strings.Cut(argument, "=")
		s.addresses[name] = address
	}
	var badCluster, badDatabase error
	s.cluster, badCluster = unanimo.New(unanimo.Config{})
	s.cells, badDatabase = openCells(s.name, os.Args[2])
	if err := errors.Join(badCluster, badDatabase); err != nil {
		log.Fatal(err)
	}
	s.others = &http.Client{Transport: unanimo.Transport{Base: &http.Transport{MaxIdleConnsPerHost: connections}}}

	routes := http.NewServeMux()
	routes.Handle("POST /execute", handle(s.execute))
	routes.Handle("POST /transact", handle(s.transact))
	routes.Handle("POST /look-up", handle(s.lookUp))
	routes.HandleFunc("POST /hold", s.hold)
	routes.HandleFunc("GET /ready", func(http.ResponseWriter, *http.Request) {})
	server := &http.Server{Addr: s.addresses[s.name], Handler: s.cluster.Middleware(routes)}

	running, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	<-running.Done()
	stopping, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	log.Print("stopped error=", server.Shutdown(stopping))
}

// handle serves a function from JSON to JSON.
func handle[In, Out any](serve func(context.Context, In) (Out, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in In
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		out, err := serve(r.Context(), in)
		if known, ok := errors.AsType[*failure](err); ok {
			http.Error(w, err.Error(), known.status)
		} else if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else {
			json.NewEncoder(w).Encode(out)
		}
	}
}

func (s *service) execute(ctx context.Context, c call) (reply, error) {
	own, onward := splitVisit(c.Steps)
	run, err := s.cells.apply(ctx, c.Transaction, own)
	if err != nil {
		return reply{}, err
	}
	select {
	case s.held <- c.Transaction:
		select {}
	default:
	}
	rest := reply{Runs: map[string]string{}}
	if len(onward) > 0 {
		if rest, err = s.send(ctx, call{c.Transaction, onward}); err != nil {
			return reply{}, err
		}
	}
	rest.Runs[s.name] = run
	return reply{slices.Concat(own, rest.Steps), rest.Runs}, nil
}

// hold stops the next call for good between its prepare and its reply, and names its transaction.
func (s *service) hold(w http.ResponseWriter, r *http.Request) {
	select {
	case transaction := <-s.held:
		io.WriteString(w, transaction)
	case <-r.Context().Done():
	}
}

// send calls the service of the first step.
func (s *service) send(ctx context.Context, c call) (r reply, err error) {
	body, _ := json.Marshal(c)
	url := "http://" + s.addresses[c.Steps[0].Participant] + "/execute"
	outgoing, err := http.NewRequestWithContext(ctx, "POST", url, bytes.NewReader(body))
	if err != nil {
		return r, err
	}
	response, err := s.others.Do(outgoing)
	if err != nil {
		return r, err
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(response.Body); err != nil {
		return r, err
	}
	if response.StatusCode != http.StatusOK {
		return r, &failure{response.StatusCode, strings.TrimSpace(string(body))}
	}
	err = json.Unmarshal(body, &r)
	return r, err
}

// transact visits the participants in the order of their names, which avoids deadlocks.
func (s *service) transact(ctx context.Context, r request) (answer, error) {
	text, _ := json.Marshal(r.Steps)
	slices.SortStableFunc(r.Steps, func(a, b step) int { return cmp.Compare(a.Participant, b.Participant) })
	options := unanimo.Options{Key: r.Key, Timeout: timeout}
	committed, err := s.cluster.Transact(ctx, options, func(ctx context.Context, tx *unanimo.Tx) error {
		runs := map[string]string{}
		for visit, rest := splitVisit(r.Steps); len(visit) > 0; visit, rest = splitVisit(rest) {
			run := s.send
			if visit[0].Participant == s.name {
				run = s.execute
			}
			replied, err := run(ctx, call{tx.ID(), visit})
			if err != nil {
				return err
			}
			maps.Copy(runs, replied.Runs)
		}
		tx.SetResult(result{string(text), runs})
		return nil
	})
	return answerTo(string(text), r.Key, committed, err)
}

func (s *service) lookUp(ctx context.Context, r request) (answer, error) {
	committed, err := s.cluster.Lookup(ctx, r.Key)
	if errors.Is(err, unanimo.ErrUnused) {
		return answer{Outcome: "unknown"}, nil
	}
	return answerTo("", r.Key, committed, err)
}

// answerTo reports what the SDK has said. A lookup has no request.
func answerTo(request, key string, committed *unanimo.Committed, err error) (answer, error) {
	if err == nil {
		var kept result
		if err := json.Unmarshal(committed.Result, &kept); err != nil {
			return answer{}, err
		}
		if request != "" && kept.Request != request {
			return answer{Outcome: "failed", Error: "the key belongs to another request"}, nil
		}
		return answer{Outcome: "committed", Transaction: committed.Transaction, Values: kept.Runs}, nil
	}
	if unknown, ok := errors.AsType[*unanimo.UnknownError](err); ok {
		return answer{Outcome: "unknown", Transaction: unknown.Transaction, Error: err.Error()}, nil
	}
	aborted, ok := errors.AsType[*unanimo.AbortedError](err)
	switch {
	case !ok:
		return answer{Outcome: "failed", Error: err.Error()}, nil
	case key != "" && aborted.Final:
		var value string
		err := json.Unmarshal(aborted.Refusal, &value)
		return answer{"refused", aborted.Transaction, map[string]string{aborted.Participant: value}, value}, err
	case aborted.Cause == "requested":
		// The SDK also says this if its abort has reached no node, and then the cluster may have no decision.
		return answer{Outcome: "failed", Transaction: aborted.Transaction, Error: err.Error()}, nil
	default:
		return answer{Outcome: "aborted", Transaction: aborted.Transaction, Error: err.Error()}, nil
	}
}

// splitVisit splits off the leading steps of one participant.
func splitVisit(steps []step) (visit, rest []step) {
	end := slices.IndexFunc(steps, func(s step) bool { return s.Participant != steps[0].Participant })
	if end < 0 {
		return steps, nil
	}
	return steps[:end], steps[end:]
}
