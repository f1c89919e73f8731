package sqldriver

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"

	"example.com/unanimo/internal/scope"
)

var (
	errEnded = errors.New("a statement has ended the SQL transaction")
	errLocal = errors.New("the SQL transaction was begun with another context")
)

// guard makes sure that the next statement cannot commit a write by itself. The caller passes the statement's result to
// finish, which is nil if the statement has nothing to do with a distributed transaction.
func (c *conn) guard(ctx context.Context) (finish func(error) error, err error) {
	s := scope.From(ctx)
	switch tx := c.tx.(type) {
	case *joinedTx:
		if c.Idle() {
			return nil, c.database.RefuseWrite(tx.join.Scope, errEnded)
		}
		return tx.join.Observe, nil
	case *plainTx:
		if tx.scope != nil {
			s = tx.scope
		}
		switch {
		case s == nil:
			return nil, nil
		case !tx.readOnly:
			return nil, c.database.RefuseWrite(s, errLocal)
		case c.Idle():
			return nil, c.database.RefuseWrite(s, errEnded)
		}
	}
	if s == nil {
		return nil, nil
	}
	restore, err := c.ForbidWrites(ctx, c.tx != nil)
	if err != nil {
		return nil, err
	}
	return func(err error) error {
		if restore() != nil {
			c.Close()
		}
		return c.database.Observe(s, err)
	}, nil
}

func (c *conn) exec(ctx context.Context, run func() (driver.Result, error)) (driver.Result, error) {
	finish, err := c.guard(ctx)
	if err != nil {
		return nil, err
	}
	result, err := run()
	if finish != nil {
		err = finish(err)
	}
	return result, err
}

func (c *conn) query(ctx context.Context, run func() (driver.Rows, error)) (driver.Rows, error) {
	finish, err := c.guard(ctx)
	if err != nil {
		return nil, err
	}
	rows, err := run()
	switch {
	case finish == nil:
		return rows, err
	case err != nil:
		return nil, finish(err)
	default:
		return c.WatchRows(rows, finish), nil
	}
}

func (c *conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	return c.exec(ctx, func() (driver.Result, error) { return c.Session.ExecContext(ctx, query, args) })
}

func (c *conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return c.query(ctx, func() (driver.Rows, error) { return c.Session.QueryContext(ctx, query, args) })
}

func (c *conn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	prepared, err := c.Session.PrepareContext(ctx, query)
	if err != nil {
		return nil, err
	}
	inner, ok := prepared.(contextStmt)
	if !ok {
		prepared.Close()
		return nil, fmt.Errorf("unanimo: the statements of the driver, %T, take no context: upgrade it", prepared)
	}
	return stmt{inner, c}, nil
}

type contextStmt interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
}

type stmt struct {
	contextStmt
	conn *conn
}

func (s stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.exec(ctx, func() (driver.Result, error) { return s.contextStmt.ExecContext(ctx, args) })
}

func (s stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.query(ctx, func() (driver.Rows, error) { return s.contextStmt.QueryContext(ctx, args) })
}
