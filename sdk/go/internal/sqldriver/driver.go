// Package sqldriver wraps a driver of database/sql, so that everything above it, such as an ORM, stays as it is.
//
// Under a context with a scope, BeginTx joins and Commit prepares. Every other statement under such a context runs
// read-only. Under any other context the wrapper only forwards.
package sqldriver

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"io"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
)

// Conn is what the wrapper needs of a driver's connection.
type Conn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
	driver.ExecerContext
	driver.QueryerContext
	driver.NamedValueChecker
	driver.Pinger
	driver.SessionResetter
}

// Session is a connection, with the steps in which the kinds of database differ.
type Session interface {
	Conn
	driver.Validator
	// BeginBranch begins an SQL transaction that Branch.Join will join.
	BeginBranch(ctx context.Context, s *scope.Scope, participant string, options driver.TxOptions) (Branch, error)
	// BeginReadOnly begins an SQL transaction that no statement can write in or leave, if CheckText has let it pass.
	BeginReadOnly(ctx context.Context, isolation driver.IsolationLevel) (driver.Tx, error)
	// CheckText refuses SQL against which the server cannot protect a joined or a read-only SQL transaction.
	CheckText(texts ...string) error
	// Idle reports whether the server has said that no SQL transaction is running.
	Idle() bool
	// WatchRows returns rows that call closed when they are closed, with the error that ended them.
	WatchRows(rows driver.Rows, closed func(error) error) driver.Rows
}

// Branch is an SQL transaction that ends with a prepare.
type Branch interface {
	Join(ctx context.Context) error
	Prepare(ctx context.Context) (ticket string, err error)
	// Release makes the connection reusable after Prepare, or invalid.
	Release()
	Rollback() error
}

// Open returns a pool of wrapped connections. session returns nil for a connection of another driver.
func Open(inner driver.Connector, database scope.Database, session func(driver.Conn) Session) (*sql.DB, error) {
	if err := wire.CheckName("participant", database.Participant); err != nil {
		return nil, err
	}
	return sql.OpenDB(connector{inner, database, session}), nil
}

type connector struct {
	driver.Connector
	database scope.Database
	session  func(driver.Conn) Session
}

func (c connector) Connect(ctx context.Context) (driver.Conn, error) {
	inner, err := c.Connector.Connect(ctx)
	if err != nil {
		if s := scope.From(ctx); s != nil {
			c.database.FailToBegin(s, err)
		}
		return nil, err
	}
	session := c.session(inner)
	if session == nil {
		inner.Close()
		return nil, fmt.Errorf("unanimo: %T is a connection of another driver: pass a connector of pgx's stdlib to unanimopg, and one of go-sql-driver to unanimomysql", inner)
	}
	return &conn{Session: session, database: c.database}, nil
}

func (c connector) Close() error {
	if closer, ok := c.Connector.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
