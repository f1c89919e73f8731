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

	statements := []string{"xa start " + b.xid}
	switch level := sql.IsolationLevel(options.Isolation); level {
	case sql.LevelDefault:
	case sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable:
		statements = []string{"set transaction isolation level " + level.String(), statements[0]}
	default:
		return nil, fmt.Errorf("unanimo: MySQL and MariaDB lack the isolation level %v: use one of the standard's four", level)
	}
	if err := b.conn.run(ctx, statements...); err != nil {
		// The isolation level would apply to the connection's next transaction.
		b.conn.Close()
		return nil, err
	}
	return b, nil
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
	b.runOrClose(ctx, "call unanimo_leave()", "commit")
}

// Rollback cannot fail, because closing the connection rolls back, too.
func (b *branch) Rollback() error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	// This fails if the branch has ended already, as after a deadlock.
	b.conn.run(ctx, "xa end "+b.xid)
	b.runOrClose(ctx, "xa rollback "+b.xid, "call unanimo_leave()", "rollback")
	return nil
}

func (b *branch) runOrClose(ctx context.Context, statements ...string) {
	if b.conn.run(ctx, statements...) != nil {
		b.conn.Close()
	}
}
