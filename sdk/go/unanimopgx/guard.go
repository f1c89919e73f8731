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

func (guard) before(ctx context.Context, conn *pgx.Conn) context.Context {
	if leaseOf(conn) == nil {
		s := scope.From(ctx)
		if s == nil {
			return ctx
		}
		setLease(conn, &lease{scope: s})
	} else if !postgres.Idle(conn) {
		return ctx
	}
	// This also makes a running SQL transaction read-only. After the select, none can return to read write.
	if conn.PgConn().Exec(ctx, "begin read only; select").Close() != nil {
		// A tracer cannot return an error, but the statement fails on a closed connection.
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
	if leaseOf(conn) == nil {
		return
	}
	setLease(conn, nil)
	if !postgres.Idle(conn) {
		ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
		defer cancel()
		// If this fails, the pool discards the connection.
		conn.PgConn().Exec(ctx, "rollback").Close()
	}
}

// TraceAcquireStart hides the scope from the pool's hooks, whose statements set up a connection for all its users.
func (guard) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	return scope.With(ctx, nil)
}

func (guard) TraceAcquireEnd(context.Context, *pgxpool.Pool, pgxpool.TraceAcquireEndData) {}

func (g guard) TraceQueryStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return g.before(ctx, conn)
}

func (g guard) TraceQueryEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	g.after(conn, data.Err)
}

func (g guard) TraceBatchStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return g.before(ctx, conn)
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
