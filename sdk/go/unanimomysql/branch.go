package unanimomysql

import (
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"time"

	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/sqldriver"
)

const (
	// formatID marks the XA transactions that are tickets.
	formatID = 30062
	// cleanupTimeout bounds the statements that run even if the application's context has ended.
	cleanupTimeout = 5 * time.Second
)

// branch is an XA transaction. XA statements take no parameters, but package wire has checked all that they contain.
type branch struct {
	conn        session
	scope       *scope.Scope
	participant string
	ticket      string
	xid         string
}

func (s session) BeginBranch(ctx context.Context, within *scope.Scope, participant string, options driver.TxOptions) (sqldriver.Branch, error) {
	var random [6]byte
	rand.Read(random[:])
	b := &branch{conn: s, scope: within, participant: participant}
	b.ticket = fmt.Sprintf("%s.%x.%d", within.Transaction, random, within.Remaining(time.Now()))
	b.xid = fmt.Sprintf("'%s', '%s/%s', %d", b.ticket, within.Cluster, participant, formatID)

	if err := s.begin(ctx, options.Isolation, "xa start "+b.xid); err != nil {
		return nil, err
	}
	return b, nil
}

// begin runs the statements that begin an SQL transaction, after one for its isolation level.
func (s session) begin(ctx context.Context, isolation driver.IsolationLevel, statements ...string) error {
	switch level := sql.IsolationLevel(isolation); level {
	case sql.LevelDefault:
	case sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable:
		statements = append([]string{"set transaction isolation level " + level.String()}, statements...)
	default:
		return fmt.Errorf("unanimo: MySQL and MariaDB lack the isolation level %v: use one of the standard's four", level)
	}
	err := s.run(ctx, statements...)
	if err != nil {
		// The settings would apply to the connection's next transaction.
		s.Close()
	}
	return err
}

func (b *branch) Join(ctx context.Context) error {
	return b.conn.run(ctx, fmt.Sprintf("call unanimo_join('%s', '%s', '%s')", b.scope.Header(time.Now()), b.participant, b.ticket))
}

func (b *branch) Prepare(ctx context.Context) (string, error) {
	return b.ticket, b.conn.run(ctx, "xa end "+b.xid, "xa prepare "+b.xid)
}

// Release always closes a connection of MariaDB, where no agent can finish the branch while it is attached.
func (b *branch) Release() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	b.conn.runOrClose(ctx, "call unanimo_leave()", "commit")
}

func (b *branch) Rollback() error {
	b.conn.rollBack(b.xid, "call unanimo_leave()", "rollback")
	return nil
}

// reading is a read-only XA transaction. DDL and procedures can leave an ordinary one, but not this.
type reading struct {
	conn session
	xid  string
}

func (s session) BeginReadOnly(ctx context.Context, isolation driver.IsolationLevel) (driver.Tx, error) {
	xid := "'" + rand.Text() + "'"
	if err := s.begin(ctx, isolation, "set transaction read only", "xa start "+xid); err != nil {
		return nil, err
	}
	return reading{s, xid}, nil
}

func (r reading) Commit() error { return r.Rollback() }

func (r reading) Rollback() error {
	r.conn.rollBack(r.xid)
	return nil
}

// rollBack cannot fail, because closing the connection rolls back, too.
func (s session) rollBack(xid string, then ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	// This fails if the XA transaction has ended already, as after a deadlock.
	s.run(ctx, "xa end "+xid)
	s.runOrClose(ctx, append([]string{"xa rollback " + xid}, then...)...)
}

func (s session) runOrClose(ctx context.Context, statements ...string) {
	if s.run(ctx, statements...) != nil {
		s.Close()
	}
}
