package unanimo_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/unanimo"
)

const exampleContext = "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f"

// connect returns a client of scripted nodes, which give the answers that a healthy cluster does not.
func connect(t *testing.T, nodes ...http.HandlerFunc) *unanimo.Client {
	t.Helper()
	t.Setenv("UNANIMO_CERTIFICATES", "")
	config := unanimo.Config{Cluster: "shop"}
	for _, node := range nodes {
		server := httptest.NewServer(node)
		t.Cleanup(server.Close)
		config.Coordinators = append(config.Coordinators, server.Listener.Addr().String())
	}
	client, err := unanimo.New(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func problem(status int, effect string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"reason": "SCRIPTED", "effect": %q, "retry_after_ms": 1}`, effect)
	}
}

func hangUp(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func TestPlainTextBeyondLoopbackHasToBeAllowed(t *testing.T) {
	t.Setenv("UNANIMO_CERTIFICATES", "")
	// New makes no connection.
	config := unanimo.Config{Coordinators: []string{"[::1]:7101", "node.invalid:7101"}}
	for allow, refused := range map[string]bool{"": true, "yes": true, "true": false} {
		t.Setenv("UNANIMO_ALLOW_PLAIN_TEXT", allow)
		if _, err := unanimo.New(config); (err != nil) != refused {
			t.Errorf("with %q: %v", allow, err)
		}
	}
}

func TestFailoverRepeatsTheRequestAndPinsTheCluster(t *testing.T) {
	seen := make(chan string, 8)
	recorded := func(node http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			seen <- r.Header.Get("unanimo-cluster-identity") + r.Header.Get("Idempotency-Key") + string(body)
			node(w, r)
		}
	}
	client := connect(t, recorded(hangUp), recorded(problem(503, "unknown")), recorded(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("unanimo-cluster-identity", "c1")
		io.WriteString(w, `{"outcome": "committed", "results": {"wallet": 400}}`)
	}))
	for range 2 {
		committed, err := client.Submit(t.Context(), unanimo.Options{Key: `a "b"`}, unanimo.Branches{"wallet": 1})
		if err != nil || string(committed.Results["wallet"]) != "400" {
			t.Fatal(committed, err)
		}
	}
	request := `"a \"b\""{"branches":{"wallet":1},"timeout_ms":15000}`
	if got := []string{<-seen, <-seen, <-seen, <-seen}; !slices.Equal(got, []string{request, request, request, "c1" + request}) {
		t.Errorf("got %q", got)
	}
}

func TestASilentNodeIsLeftLongBeforeTheRequestsTimeout(t *testing.T) {
	silent := func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	}
	client := connect(t, silent, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `{"outcome": "committed"}`) })
	// The first node would get 16 seconds for its decision.
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	if _, err := client.Submit(ctx, unanimo.Options{}, unanimo.Branches{"wallet": 1}); err != nil {
		t.Fatal(err)
	}
}

func TestASlowNodeThatAnswersProbesKeepsItsRequest(t *testing.T) {
	probed := make(chan struct{}, 100)
	slow := func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead {
			probed <- struct{}{}
			return
		}
		for range 3 {
			<-probed
		}
		io.WriteString(w, `{"outcome": "committed"}`)
	}
	if _, err := connect(t, slow).Submit(t.Context(), unanimo.Options{}, unanimo.Branches{"wallet": 1}); err != nil {
		t.Fatal(err)
	}
}

func TestAProblemIsDefiniteOnlyIfNoCopyMayHaveArrived(t *testing.T) {
	for name, test := range map[string]struct {
		first   http.HandlerFunc
		unknown bool
	}{"overloaded": {problem(429, "none"), false}, "election": {problem(503, "unknown"), true}, "no answer": {hangUp, true}} {
		_, err := connect(t, test.first, problem(422, "none")).Submit(t.Context(), unanimo.Options{}, unanimo.Branches{"wallet": 1})
		_, unknown := errors.AsType[*unanimo.UnknownError](err)
		if problem, ok := errors.AsType[*unanimo.ProblemError](err); !ok || problem.Status != 422 || unknown != test.unknown {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestAPanicAbortsWithTheCallWhoseBodyBrokeOff(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "10")
		io.WriteString(w, "half")
	}))
	defer service.Close()
	endings := make(chan string, 1)
	client := connect(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/begin") {
			fmt.Fprintf(w, `{"outcome": "begun", "context": %q}`, exampleContext)
			return
		}
		body, _ := io.ReadAll(r.Body)
		endings <- r.URL.Path + string(body)
		io.WriteString(w, `{"outcome": "aborted"}`)
	})
	defer func() {
		if got := recover(); got != "defect" || len(endings) != 1 {
			t.Fatalf("recovered %v after %d endings", got, len(endings))
		}
		if got := <-endings; !strings.Contains(got, `/abort{"calls":[{}]`) {
			t.Errorf("got %s", got)
		}
	}()
	client.Transact(t.Context(), unanimo.Options{}, func(ctx context.Context, _ *unanimo.Tx) error {
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, service.URL, nil)
		response, err := unanimo.Transport{}.RoundTrip(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		io.ReadAll(response.Body)
		panic("defect")
	})
}

func TestTheReplyOfAPanicHasAReport(t *testing.T) {
	service := httptest.NewServer(connect(t, hangUp).Middleware(http.HandlerFunc(hangUp)))
	defer service.Close()
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, service.URL, nil)
	request.Header.Set("unanimo-context", exampleContext)
	request.Header.Set("unanimo-call", "3")
	response, err := service.Client().Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	_, err = io.ReadAll(response.Body)
	if report := response.Header.Get("unanimo-branch"); err != nil || response.StatusCode != 500 || !strings.Contains(report, ";refused;3;") {
		t.Errorf("got %d with %q and the error %v", response.StatusCode, report, err)
	}
}

func TestAHandlerThatHasMadeACallCannotRedirect(t *testing.T) {
	callee := httptest.NewServer(http.NotFoundHandler())
	defer callee.Close()
	client := connect(t, hangUp)
	for _, test := range []struct {
		calls        bool
		status, want int
	}{{true, 301, 500}, {true, 302, 500}, {true, 303, 500}, {true, 307, 500}, {true, 308, 500}, {true, 304, 304}, {false, 307, 307}} {
		request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		request.Header.Set("unanimo-context", exampleContext)
		request.Header.Set("unanimo-call", "3")
		reply := httptest.NewRecorder()
		client.Middleware(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			unanimo.ReadOnly(r.Context())
			if test.calls {
				call, _ := http.NewRequestWithContext(r.Context(), http.MethodGet, callee.URL, nil)
				response, err := unanimo.Transport{}.RoundTrip(call)
				if err != nil {
					t.Fatal(err)
				}
				response.Body.Close()
			}
			http.Redirect(w, r, "/next", test.status)
		})).ServeHTTP(reply, request)
		reports := reply.Header().Get("unanimo-branch")
		if reply.Code != test.want || strings.Contains(reports, ";;failed;refused;3;") != (test.want == 500) {
			t.Errorf("%v: got %d with %q", test, reply.Code, reports)
		}
	}
}

func TestNumbersKeepTheirDigits(t *testing.T) {
	const numbers = "[9007199254740993,0.12345678901234567890]"
	client := connect(t, func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), numbers) {
			t.Errorf("sent %s", body)
		}
		fmt.Fprintf(w, `{"outcome": "committed", "results": {"wallet": %s}}`, numbers)
	})
	operation := []any{int64(9007199254740993), json.Number("0.12345678901234567890")}
	committed, err := client.Submit(t.Context(), unanimo.Options{}, unanimo.Branches{"wallet": operation})
	if err != nil || string(committed.Results["wallet"]) != numbers {
		t.Fatal(committed, err)
	}
}
