package unanimomysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"slices"
	"testing"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
)

const (
	forbid   = "set session transaction read only"
	restore  = "set session transaction read write"
	truncate = "truncate seats"
)

// recorder is a connector, its one connection and that one's SQL transaction. It records what reaches the server.
type recorder struct {
	connection
	failing string
	seen    []string
}

func (r *recorder) record(statement string) error {
	r.seen = append(r.seen, statement)
	if statement == r.failing {
		return errors.New("scripted")
	}
	return nil
}

func (r *recorder) Connect(context.Context) (driver.Conn, error) { return r, nil }
func (r *recorder) Driver() driver.Driver                        { return nil }
func (r *recorder) IsValid() bool                                { return !slices.Contains(r.seen, "close") }
func (r *recorder) Close() error                                 { return r.record("close") }
func (r *recorder) Commit() error                                { return r.record("commit") }
func (r *recorder) Rollback() error                              { return r.record("rollback") }

func (r *recorder) BeginTx(context.Context, driver.TxOptions) (driver.Tx, error) {
	return r, r.record("begin")
}

func (r *recorder) ExecContext(_ context.Context, statement string, _ []driver.NamedValue) (driver.Result, error) {
	return driver.ResultNoRows, r.record(statement)
}

func TestAStatementOutsideOfTheJoinedTransactionRunsInAReadOnlySession(t *testing.T) {
	for name, test := range map[string]struct {
		reading bool
		failing string
		want    []string
	}{
		"alone":                      {want: []string{forbid, truncate, restore, "rollback"}},
		"in a read-only transaction": {reading: true, want: []string{"begin", forbid, truncate, restore, "commit"}},
		"with a restore that fails":  {failing: restore, want: []string{forbid, truncate, restore, "close"}},
	} {
		t.Run(name, func(t *testing.T) {
			server := &recorder{failing: test.failing}
			db, err := OpenDB("stock", server)
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			ctx := scope.With(t.Context(), scope.ForInitiator(wire.Context{}))
			if test.reading {
				tx, _ := db.BeginTx(ctx, &sql.TxOptions{ReadOnly: true})
				tx.Exec(truncate)
				tx.Commit()
			} else {
				db.ExecContext(ctx, truncate)
			}
			// database/sql closes an invalid connection once more.
			if got := slices.Compact(server.seen); !slices.Equal(got, test.want) {
				t.Errorf("got %q", got)
			}
		})
	}
}
