// Package unanimopg joins transactions on PostgreSQL through database/sql and pgx's stdlib, and so through GORM.
package unanimopg

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"example.com/unanimo"
	"example.com/unanimo/internal/postgres"
	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/sqldriver"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// Open is [OpenDB] for a connection string of pgx.
func Open(participant, url string) (*sql.DB, error) {
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return nil, postgres.ErrConnectionString
	}
	return OpenDB(participant, stdlib.GetConnector(*config))
}

// OpenDB returns a pool for the database that an agent serves as participant. The connector is one of [stdlib].
//
// Under a context that carries a transaction, BeginTx joins it, Commit prepares, and Rollback makes it abort. All other
// statements under such a context may only read. Under any other context the pool is an ordinary one.
func OpenDB(participant string, connector driver.Connector) (*sql.DB, error) {
	database := scope.Database{Participant: participant, Classify: postgres.Classify}
	return sqldriver.Open(connector, database, func(conn driver.Conn) sqldriver.Session {
		if conn, ok := conn.(*stdlib.Conn); ok {
			return session{conn}
		}
		return nil
	})
}

// Send writes a message into the outbox, within the SQL transaction tx.
func Send(ctx context.Context, tx unanimo.Execer, message unanimo.Message) error {
	_, err := tx.ExecContext(ctx, postgres.Send, message.Topic, message.Key, message.Type, message.Payload)
	return err
}

type session struct{ *stdlib.Conn }

func (s session) IsValid() bool { return !s.Conn.Conn().IsClosed() }

func (s session) Idle() bool { return postgres.Idle(s.Conn.Conn()) }

func (s session) BeginReadOnly(ctx context.Context, isolation driver.IsolationLevel) (driver.Tx, error) {
	return s.BeginTx(ctx, driver.TxOptions{Isolation: isolation, ReadOnly: true})
}

func (session) CheckText(texts ...string) error { return postgres.CheckText(texts...) }

func (s session) BeginBranch(ctx context.Context, within *scope.Scope, participant string, options driver.TxOptions) (sqldriver.Branch, error) {
	tx, err := s.BeginTx(ctx, options)
	if err != nil {
		return nil, err
	}
	return &branch{Tx: tx, conn: s.Conn.Conn(), scope: within, participant: participant}, nil
}

func (session) WatchRows(inner driver.Rows, closed func(error) error) driver.Rows {
	return rows{inner.(*stdlib.Rows), closed}
}

type rows struct {
	*stdlib.Rows
	closed func(error) error
}

func (r rows) Close() error { return r.closed(r.Rows.Close()) }

type branch struct {
	driver.Tx
	conn        *pgx.Conn
	scope       *scope.Scope
	participant string
	name        string
}

func (b *branch) Join(ctx context.Context) (err error) {
	b.name, err = postgres.Join(ctx, b.conn, b.scope, b.participant)
	return err
}

func (b *branch) Prepare(ctx context.Context) (string, error) {
	return postgres.Prepare(ctx, b.conn, b.name)
}

// Release ignores an error, after which pgx has closed the connection, because the ticket does not depend on it.
func (b *branch) Release() { b.Commit() }
