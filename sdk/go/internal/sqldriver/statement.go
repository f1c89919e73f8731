package sqldriver

import (
	"context"
	"database/sql"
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
func (c *conn) guard(ctx context.Context, text string) (finish func(error) error, err error) {
	s := scope.From(ctx)
	switch tx := c.tx.(type) {
	case *joinedTx:
		return tx.join.Observe, c.check(tx.join.Scope, text)
	case *plainTx:
		if tx.scope != nil {
			return func(err error) error { return c.database.Observe(tx.scope, err) }, c.check(tx.scope, text)
		}
		if s != nil {
			return nil, c.database.RefuseWrite(s, errLocal)
		}
	}
	if s == nil {
		return nil, nil
	}
	if err := c.check(s, text); err != nil {
		return nil, err
	}
	// The end runs under this context, and a reader may cancel its own before it closes the rows.
	tx, err := c.BeginReadOnly(context.WithoutCancel(ctx), driver.IsolationLevel(sql.LevelDefault))
	if err != nil {
		return nil, err
	}
	return func(err error) error {
		// On PostgreSQL a rollback would undo a SET.
		end := tx.Commit
		if err != nil {
			end = tx.Rollback
		}
		if end() != nil {
			c.Close()
		}
		return c.database.Observe(s, err)
	}, nil
}

func (c *conn) check(s *scope.Scope, text string) error {
	if c.tx != nil && c.Idle() {
		return c.database.RefuseWrite(s, errEnded)
	}
	if err := c.CheckText(text); err != nil {
		return c.database.RefuseWrite(s, err)
	}
	return nil
}

func (c *conn) exec(ctx context.Context, text string, run func() (driver.Result, error)) (driver.Result, error) {
	finish, err := c.guard(ctx, text)
	if err != nil {
		return nil, err
	}
	result, err := run()
	if finish != nil {
		err = finish(err)
	}
	return result, err
}

func (c *conn) query(ctx context.Context, text string, run func() (driver.Rows, error)) (driver.Rows, error) {
	finish, err := c.guard(ctx, text)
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
	return c.exec(ctx, query, func() (driver.Result, error) { return c.Session.ExecContext(ctx, query, args) })
}

func (c *conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return c.query(ctx, query, func() (driver.Rows, error) { return c.Session.QueryContext(ctx, query, args) })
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
	return stmt{inner, c, query}, nil
}

type contextStmt interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
}

type stmt struct {
	contextStmt
	conn *conn
	text string
}

func (s stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.exec(ctx, s.text, func() (driver.Result, error) { return s.contextStmt.ExecContext(ctx, args) })
}

func (s stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.query(ctx, s.text, func() (driver.Rows, error) { return s.contextStmt.QueryContext(ctx, args) })
}
