// Package unanimopgx joins transactions on PostgreSQL through pgx's own pool.
package unanimopgx

import (
	"context"

	"example.com/unanimo"
	"example.com/unanimo/internal/postgres"
	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/wire"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Pool is a pool for the database that an agent serves as a participant.
//
// Under a context that carries a transaction, [Pool.Begin] and [Pool.BeginTx] join it, Commit prepares, and Rollback makes
// it abort. All other statements under such a context may only read, also on an acquired connection. Under any other
// context the pool is an ordinary one.
type Pool struct {
	*pgxpool.Pool
	database scope.Database
}

// New is [NewWithConfig] for a connection string of pgx.
func New(ctx context.Context, participant, url string) (*Pool, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, postgres.ErrConnectionString
	}
	return NewWithConfig(ctx, participant, config)
}

// NewWithConfig returns a pool that joins as participant.
func NewWithConfig(ctx context.Context, participant string, config *pgxpool.Config) (*Pool, error) {
	if err := wire.CheckName("participant", participant); err != nil {
		return nil, err
	}
	database := scope.Database{Participant: participant, Classify: postgres.Classify}
	config = config.Copy()
	if own := config.ConnConfig.Tracer; own != nil {
		config.ConnConfig.Tracer = multitracer.New(guard{database}, own)
	} else {
		config.ConnConfig.Tracer = guard{database}
	}
	pool, err := pgxpool.NewWithConfig(scope.With(ctx, nil), config)
	if err != nil {
		return nil, err
	}
	return &Pool{pool, database}, nil
}

// Begin is [Pool.BeginTx] with the default options.
func (p *Pool) Begin(ctx context.Context) (pgx.Tx, error) {
	return p.BeginTx(ctx, pgx.TxOptions{})
}

// BeginTx begins an SQL transaction. Unless that is read-only, it joins the transaction that ctx carries.
func (p *Pool) BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error) {
	s := scope.From(ctx)
	if s == nil {
		return p.Pool.BeginTx(ctx, options)
	}
	// With the scope in sight, the guard would make the SQL transaction read-only.
	tx, err := p.Pool.BeginTx(scope.With(ctx, nil), options)
	if err != nil {
		return nil, p.database.FailToBegin(s, err)
	}
	if options.AccessMode == pgx.ReadOnly {
		setLease(tx.Conn(), &lease{scope: s})
		return tx, nil
	}
	joined := &joinedTx{Tx: tx}
	joined.join, err = p.database.Join(s, func() (err error) {
		joined.name, err = postgres.Join(ctx, tx.Conn(), s, p.database.Participant)
		return err
	})
	if err != nil {
		tx.Rollback(scope.With(ctx, nil))
		return nil, err
	}
	setLease(tx.Conn(), &lease{scope: s, join: joined.join})
	return joined, nil
}

// Send writes a message into the outbox, within the SQL transaction tx.
func Send(ctx context.Context, tx pgx.Tx, message unanimo.Message) error {
	_, err := tx.Exec(ctx, postgres.Send, message.Topic, message.Key, message.Type, message.Payload)
	return err
}

type joinedTx struct {
	pgx.Tx
	join   *scope.Join
	name   string
	closed bool
}

func (t *joinedTx) Commit(ctx context.Context) error {
	if t.closed {
		return pgx.ErrTxClosed
	}
	t.closed = true
	// After the prepare the SQL transaction is empty. If the rollback fails, pgx closes the connection.
	defer t.Tx.Rollback(ctx)
	return t.join.Prepare(func() (string, error) { return postgres.Prepare(ctx, t.Conn(), t.name) })
}

func (t *joinedTx) Rollback(ctx context.Context) error {
	if t.closed {
		return pgx.ErrTxClosed
	}
	t.closed = true
	t.join.RolledBack()
	return t.Tx.Rollback(ctx)
}
