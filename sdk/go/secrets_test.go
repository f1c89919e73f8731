package unanimo_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"example.com/unanimo"
	"example.com/unanimo/internal/postgres"
	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
	"example.com/unanimo/unanimomysql"
	"example.com/unanimo/unanimopg"
	"example.com/unanimo/unanimopgx"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

const secret = "hunter2"

func errorOf[T any](_ T, err error) error { return err }

func TestNoErrorRepeatsAValueThatMayBeASecret(t *testing.T) {
	const url = "https://ann:" + secret + "@127.0.0.1:7101"
	const pem = "-----BEGIN PRIVATE KEY-----\n" + secret
	mistakes := map[string]error{
		"coordinators": errorOf(unanimo.New(unanimo.Config{Coordinators: []string{url}})),
		"cluster":      errorOf(unanimo.New(unanimo.Config{Cluster: url})),
		"certificates": errorOf(unanimo.New(unanimo.Config{Certificates: pem})),
		"key":          errorOf(connect(t, hangUp).Submit(t.Context(), unanimo.Options{Key: pem}, nil)),
		"participant":  errorOf(unanimopg.Open(url, "")),
		"MySQL's DSN":  errorOf(unanimomysql.Open("stock", "ann:"+secret+"/shop")),
	}
	for _, form := range []string{
		"ann:%s@tcp(127.0.0.1:3306)/shop",
		"postgres://ann:%s@127.0.0.1:port/shop",
		"postgres://ann:%s/x@127.0.0.1/shop",
		"postgres://ann:%s",
		"Server:127.0.0.1;Pwd:%s",
		"password=a %s",
	} {
		text := fmt.Sprintf(form, secret)
		mistakes["unanimopg "+form] = errorOf(unanimopg.Open("stock", text))
		mistakes["unanimopgx "+form] = errorOf(unanimopgx.New(t.Context(), "stock", text))
	}
	t.Setenv("UNANIMO_ALLOW_PLAIN_TEXT", url)
	mistakes["flag"] = errorOf(unanimo.New(unanimo.Config{}))
	for name, err := range mistakes {
		if err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

type unwritable struct{}

func (unwritable) MarshalJSON() ([]byte, error) { return nil, errors.New(secret) }

func TestAReportHasNoTextOfAForeignError(t *testing.T) {
	config, err := pgxpool.ParseConfig("host=127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	config.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) { return nil, errors.New(secret) }
	pool, badPool := unanimopgx.NewWithConfig(t.Context(), "stock", config)
	db, badDB := unanimopg.OpenDB("stock", stdlib.GetConnector(*config.ConnConfig))
	if err := errors.Join(badPool, badDB); err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	defer db.Close()
	transaction, _ := wire.ParseContext(exampleContext, time.Now().Add(time.Hour))

	for name, handler := range map[string]func(context.Context) error{
		"pgx":          func(ctx context.Context) error { return errorOf(pool.BeginTx(ctx, pgx.TxOptions{})) },
		"database/sql": func(ctx context.Context) error { return errorOf(db.BeginTx(ctx, nil)) },
		"refusal":      func(ctx context.Context) error { return unanimo.Refuse(ctx, unwritable{}) },
		"deferred trigger": func(ctx context.Context) error {
			database := scope.Database{Participant: "stock", Classify: postgres.Classify}
			join, err := database.Join(scope.From(ctx), func() error { return nil })
			if err != nil {
				return err
			}
			return join.Prepare(func() (string, error) { return "", &pgconn.PgError{Code: "P0001", Message: secret} })
		},
	} {
		request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		request.Header.Set("unanimo-context", transaction.Header(time.Now()))
		request.Header.Set("unanimo-call", "3")
		reply := httptest.NewRecorder()
		connect(t, hangUp).Middleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if err := handler(r.Context()); err == nil || !strings.Contains(err.Error(), secret) {
				t.Errorf("%s: the handler got %v", name, err)
			}
		})).ServeHTTP(reply, request)
		if report := reply.Header().Get("unanimo-branch"); !strings.Contains(report, ";failed;") || strings.Contains(report, secret) {
			t.Errorf("%s: got %s", name, report)
		}
	}
}
