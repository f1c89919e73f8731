package sqldriver

import (
	"context"
	"database/sql/driver"
	"errors"

	"example.com/unanimo/internal/scope"
)

// conn needs no lock, because database/sql serialises the calls to a connection, its transaction and its rows.
type conn struct {
	Session
	database scope.Database
	// tx is the application's SQL transaction: nil, *plainTx or *joinedTx.
	tx driver.Tx
}

func (c *conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	var inner driver.Tx
	var err error
	s := scope.From(ctx)
	switch {
	case s == nil:
		inner, err = c.Session.BeginTx(ctx, options)
	case options.ReadOnly:
		inner, err = c.BeginReadOnly(ctx, options.Isolation)
	default:
		return c.join(ctx, s, options)
	}
	if err != nil {
		return nil, err
	}
	c.tx = &plainTx{inner, c, s}
	return c.tx, nil
}

func (c *conn) join(ctx context.Context, s *scope.Scope, options driver.TxOptions) (driver.Tx, error) {
	branch, err := c.BeginBranch(ctx, s, c.database.Participant, options)
	if errors.Is(err, driver.ErrBadConn) {
		// database/sql tries another connection.
		return nil, err
	}
	if err != nil {
		return nil, c.database.FailToBegin(s, err)
	}
	join, err := c.database.Join(s, func() error { return branch.Join(ctx) })
	if err != nil {
		branch.Rollback()
		return nil, err
	}
	c.tx = &joinedTx{ctx: ctx, conn: c, branch: branch, join: join}
	return c.tx, nil
}

// plainTx is an SQL transaction that has not joined. If it has a scope, it is read-only.
type plainTx struct {
	inner driver.Tx
	conn  *conn
	scope *scope.Scope
}

func (t *plainTx) Commit() error {
	t.conn.tx = nil
	return t.inner.Commit()
}

func (t *plainTx) Rollback() error {
	t.conn.tx = nil
	return t.inner.Rollback()
}

type joinedTx struct {
	ctx    context.Context
	conn   *conn
	branch Branch
	join   *scope.Join
}

func (t *joinedTx) Commit() error {
	t.conn.tx = nil
	prepared := false
	err := t.join.Prepare(func() (string, error) {
		ticket, err := t.branch.Prepare(t.ctx)
		prepared = err == nil
		return ticket, err
	})
	if prepared {
		t.branch.Release()
	} else {
		t.branch.Rollback()
	}
	return err
}

func (t *joinedTx) Rollback() error {
	t.conn.tx = nil
	t.join.RolledBack()
	return t.branch.Rollback()
}
