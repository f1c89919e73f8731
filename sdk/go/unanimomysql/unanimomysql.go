// Package unanimomysql joins transactions on MySQL and MariaDB through database/sql and go-sql-driver.
package unanimomysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"

	"example.com/unanimo"
	"example.com/unanimo/internal/scope"
	"example.com/unanimo/internal/sqldriver"
	"github.com/go-sql-driver/mysql"
)

// Open is [OpenDB] for a DSN of go-sql-driver, such as "shop@tcp(127.0.0.1:3306)/shop".
func Open(participant, dsn string) (*sql.DB, error) {
	connector, err := mysql.MySQLDriver{}.OpenConnector(dsn)
	if err != nil {
		// The driver's error repeats the part that it cannot read, which may be the password.
		return nil, errors.New("unanimo: go-sql-driver cannot use the DSN: write USER:PASSWORD@tcp(HOST:PORT)/DATABASE, and check its options")
	}
	return OpenDB(participant, connector)
}

// OpenDB returns a pool for the database that an agent serves as participant. The connector is one of
// [mysql.NewConnector].
//
// Under a context that carries a transaction, BeginTx joins it, Commit prepares, and Rollback makes it abort. All other
// statements under such a context may only read. Under any other context the pool is an ordinary one.
func OpenDB(participant string, connector driver.Connector) (*sql.DB, error) {
	database := scope.Database{Participant: participant, Classify: classify}
	return sqldriver.Open(connector, database, func(conn driver.Conn) sqldriver.Session {
		if conn, ok := conn.(connection); ok {
			return session{conn}
		}
		return nil
	})
}

// Send writes a message into the outbox, within the SQL transaction tx.
func Send(ctx context.Context, tx unanimo.Execer, message unanimo.Message) error {
	// The driver sends a nil slice as NULL.
	payload := append([]byte{}, message.Payload...)
	_, err := tx.ExecContext(ctx, "call unanimo_send(?, ?, ?, ?)", message.Topic, message.Key, message.Type, payload)
	return err
}

func classify(err error) scope.Fault {
	server, ok := errors.AsType[*mysql.MySQLError](err)
	if !ok {
		return scope.Other
	}
	switch server.Number {
	case 1205, 1213, 1020:
		return scope.Busy
	case 1792:
		return scope.ReadOnly
	case 1399:
		return scope.Ending
	case 1305:
		return scope.NoRoutine
	default:
		return scope.Other
	}
}

type connection interface {
	sqldriver.Conn
	driver.Validator
}

type session struct{ connection }

// Idle is never true, because the server refuses COMMIT and ROLLBACK in an XA transaction.
func (session) Idle() bool { return false }

// CheckText refuses nothing, for the same reason.
func (session) CheckText(...string) error { return nil }

func (s session) run(ctx context.Context, statements ...string) error {
	for _, statement := range statements {
		if _, err := s.ExecContext(ctx, statement, nil); err != nil {
			return err
		}
	}
	return nil
}

func (session) WatchRows(inner driver.Rows, closed func(error) error) driver.Rows {
	return &rows{driverRows: inner.(driverRows), closed: closed}
}

type driverRows interface {
	driver.RowsNextResultSet
	driver.RowsColumnTypeDatabaseTypeName
	driver.RowsColumnTypeNullable
	driver.RowsColumnTypePrecisionScale
	driver.RowsColumnTypeScanType
}

// rows remembers an error, such as a lock timeout, which the driver's Close does not repeat.
type rows struct {
	driverRows
	closed func(error) error
	err    error
}

func (r *rows) Next(dest []driver.Value) error {
	return r.note(r.driverRows.Next(dest))
}

func (r *rows) NextResultSet() error {
	return r.note(r.driverRows.NextResultSet())
}

func (r *rows) note(err error) error {
	if err != nil && err != io.EOF {
		r.err = err
	}
	return err
}

func (r *rows) Close() error {
	r.note(r.driverRows.Close())
	return r.closed(r.err)
}
