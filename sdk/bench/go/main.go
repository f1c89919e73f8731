// The service and the initiator with pgx and net/http. ../measure.py describes the commands.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"

	"example.com/unanimo"
	"example.com/unanimo/unanimopgx"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

type executor interface {
	Exec(ctx context.Context, sql string, arguments ...any) (pgconn.CommandTag, error)
}

func serve(client *unanimo.Client, name, url string, cents int) {
	config := must(pgxpool.ParseConfig(url))
	config.MaxConns = 16
	plain := must(pgxpool.NewWithConfig(context.Background(), config.Copy()))
	joining := must(unanimopgx.NewWithConfig(context.Background(), name, config))

	write := func(ctx context.Context, db executor, payment int64) {
		must(db.Exec(ctx, "update bench_accounts set cents = cents + $1 where id = $2", cents, payment%1000))
		must(db.Exec(ctx, "insert into bench_payments values ($1)", payment))
	}
	handler := func(step func(ctx context.Context, payment int64)) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			step(r.Context(), must(strconv.ParseInt(r.PathValue("payment"), 10, 64)))
			w.WriteHeader(http.StatusNoContent)
		}
	}
	http.Handle("/pay/{payment}", client.Middleware(handler(func(ctx context.Context, payment int64) {
		tx := must(joining.Begin(ctx))
		write(ctx, tx, payment)
		check(tx.Commit(ctx))
	})))
	http.Handle("/prepare/{payment}", handler(func(ctx context.Context, payment int64) {
		connection := must(plain.Acquire(ctx))
		defer connection.Release()
		must(connection.Exec(ctx, "begin"))
		write(ctx, connection, payment)
		must(connection.Exec(ctx, fmt.Sprintf("prepare transaction '%s-%d'", name, payment), pgx.QueryExecModeSimpleProtocol))
	}))
	http.Handle("/commit/{payment}", handler(func(ctx context.Context, payment int64) {
		must(plain.Exec(ctx, fmt.Sprintf("commit prepared '%s-%d'", name, payment), pgx.QueryExecModeSimpleProtocol))
	}))
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	check(http.Serve(listener, nil))
}

func initiate(client *unanimo.Client, services []string) {
	plain := &http.Transport{MaxIdleConnsPerHost: 16}
	lines := bufio.NewScanner(os.Stdin)
	errGivenUp := errors.New("given up")

	call := func(ctx context.Context, transport http.RoundTripper, step string, payment int64) {
		for _, service := range services {
			request := must(http.NewRequestWithContext(ctx, "POST", fmt.Sprintf("%s/%s/%d", service, step, payment), nil))
			response := must((&http.Client{Transport: transport}).Do(request))
			check(response.Body.Close())
			if response.StatusCode != http.StatusNoContent {
				log.Fatalf("%s has answered %s", service, response.Status)
			}
		}
	}
	pay := func(ctx context.Context, mode string, payment int64) {
		if mode == "hand" {
			call(ctx, plain, "prepare", payment)
			call(ctx, plain, "commit", payment)
			return
		}
		_, err := client.Transact(ctx, unanimo.Options{}, func(ctx context.Context, _ *unanimo.Tx) error {
			call(ctx, unanimo.Transport{Base: plain}, "pay", payment)
			if mode == "abort" {
				fmt.Println("held")
				lines.Scan()
				return errGivenUp
			}
			return nil
		})
		if !errors.Is(err, errGivenUp) {
			check(err)
		}
	}

	for lines.Scan() {
		var mode string
		var first, end, width int64
		must(fmt.Sscan(lines.Text(), &mode, &first, &end, &width))
		var taken atomic.Int64
		next := func() int64 { return first + taken.Add(1) - 1 }
		var workers sync.WaitGroup
		for range width {
			workers.Go(func() {
				for payment := next(); payment < end; payment = next() {
					pay(context.Background(), mode, payment)
				}
			})
		}
		workers.Wait()
		fmt.Println("done")
	}
}

func main() {
	client := must(unanimo.New(unanimo.Config{}))
	if os.Args[1] == "serve" {
		serve(client, os.Args[2], os.Args[3], must(strconv.Atoi(os.Args[4])))
	} else {
		initiate(client, os.Args[2:4])
	}
}
