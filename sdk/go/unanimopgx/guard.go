package unanimopgx

import (
	"context"
	"time"

	"example.com/unanimo/internal/postgres"
	"example.com/unanimo/internal/scope"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	leaseKey       = "unanimo"
	releaseTimeout = 5 * time.Second
)

// lease marks a connection that works for a distributed transaction, until it returns to the pool.
type lease struct {
	scope *scope.Scope
	// join is nil if the connection may only read.
	join *scope.Join
	// guardBegan is true if the guard has begun the running SQL transaction, which then holds no write.
	guardBegan bool
}

func leaseOf(conn *pgx.Conn) *lease {
	l, _ := conn.PgConn().CustomData()[leaseKey].(*lease)
	return l
}

func setLease(conn *pgx.Conn, l *lease) {
	conn.PgConn().CustomData()[leaseKey] = l
}

// guard keeps a leased connection out of autocommit, and watches the errors of its statements. It is a tracer because
// that is the one hook through which the statements of pools, connections, transactions and batches all pass.
type guard struct{ database scope.Database }

func (g guard) before(ctx context.Context, conn *pgx.Conn, texts ...string) context.Context {
	l := leaseOf(conn)
	isGuarded := l != nil && !postgres.Idle(conn)
	if l == nil {
		s := scope.From(ctx)
		if s == nil {
			return ctx
		}
		l = &lease{scope: s}
		setLease(conn, l)
	}
	// A tracer cannot return an error, but the statement fails on a closed connection.
	if err := postgres.CheckText(texts...); err != nil {
		g.database.RefuseWrite(l.scope, err)
		conn.Close(ctx)
		return ctx
	}
	if isGuarded {
		return ctx
	}
	l.guardBegan = postgres.Idle(conn)
	// This also makes a running SQL transaction read-only.
	if conn.PgConn().Exec(ctx, "begin read only").Close() != nil {
		conn.Close(ctx)
	}
	return ctx
}

func (g guard) after(conn *pgx.Conn, err error) {
	switch l := leaseOf(conn); {
	case l == nil:
	case l.join != nil:
		l.join.Observe(err)
	default:
		g.database.Observe(l.scope, err)
	}
}

func (guard) TraceRelease(_ *pgxpool.Pool, data pgxpool.TraceReleaseData) {
	conn := data.Conn
	l := leaseOf(conn)
	if l == nil {
		return
	}
	setLease(conn, nil)
	if !postgres.Idle(conn) {
		ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
		defer cancel()
		// A rollback would undo a SET.
		end := "rollback"
		if l.guardBegan {
			end = "commit"
		}
		// If this fails, the pool discards the connection.
		conn.PgConn().Exec(ctx, end).Close()
	}
}

// TraceAcquireStart hides the scope from the pool's hooks, whose statements set up a connection for all its users.
func (guard) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	return scope.With(ctx, nil)
}

func (guard) TraceAcquireEnd(context.Context, *pgxpool.Pool, pgxpool.TraceAcquireEndData) {}

func (g guard) TraceQueryStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	return g.before(ctx, conn, data.SQL)
}

func (g guard) TraceQueryEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	g.after(conn, data.Err)
}

func (g guard) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	var texts []string
	for _, query := range data.Batch.QueuedQueries {
		texts = append(texts, query.SQL)
	}
	return g.before(ctx, conn, texts...)
}

func (g guard) TraceBatchQuery(_ context.Context, conn *pgx.Conn, data pgx.TraceBatchQueryData) {
	g.after(conn, data.Err)
}

func (g guard) TraceBatchEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceBatchEndData) {
	g.after(conn, data.Err)
}

func (g guard) TraceCopyFromStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceCopyFromStartData) context.Context {
	return g.before(ctx, conn)
}

func (g guard) TraceCopyFromEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceCopyFromEndData) {
	g.after(conn, data.Err)
}
