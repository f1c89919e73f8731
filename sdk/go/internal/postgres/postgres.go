// Package postgres has the statements that join on PostgreSQL, for pgx's own pool and for database/sql.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"example.com/unanimo/internal/scope"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Send takes a message's topic, key, type and payload.
const Send = "select unanimo_send($1, $2, $3, coalesce($4::bytea, ''))"

// serverClasses are the classes of SQLSTATE with which a prepare itself fails.
var serverClasses = regexp.MustCompile(`^(08|0A|25|34|40|5)`)

// ErrConnectionString replaces the error of pgx, which can hide a password only in a string that is well-formed.
var ErrConnectionString = errors.New("unanimo: pgx cannot use the connection string: write postgres://USER:PASSWORD@HOST:PORT/DATABASE, percent-encoded, and check its options, the files that they name, and the variables PG*")

// Classify reads an error's SQLSTATE.
func Classify(err error) scope.Fault {
	switch code := state(err); code {
	case "55P03", "40P01", "40001":
		return scope.Busy
	case "25006":
		return scope.ReadOnly
	case "2D000":
		return scope.Ending
	case "42883":
		return scope.NoRoutine
	case "0A000":
		return scope.Unsupported
	default:
		if code != "" && !serverClasses.MatchString(code) {
			return scope.Application
		}
		return scope.Other
	}
}

func state(err error) string {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok {
		return server.Code
	}
	return ""
}

// Idle reports whether the next statement would run in autocommit.
func Idle(conn *pgx.Conn) bool {
	return conn.PgConn().TxStatus() == 'I'
}

// Join joins the running SQL transaction, and returns the name to prepare it under.
func Join(ctx context.Context, conn *pgx.Conn, s *scope.Scope, participant string) (string, error) {
	arguments := [][]byte{[]byte(s.Header(time.Now())), []byte(participant)}
	result := conn.PgConn().ExecParams(ctx, "select unanimo_join($1, $2)", arguments, nil, nil, nil).Read()
	if result.Err != nil {
		return "", result.Err
	}
	return string(result.Rows[0][0]), nil
}

// Prepare prepares the joined SQL transaction, and leaves an empty one for the driver's commit.
func Prepare(ctx context.Context, conn *pgx.Conn, name string) (ticket string, err error) {
	// The name has only letters, digits and /._-, and this statement takes no parameters.
	err = conn.PgConn().Exec(ctx, "close unanimo_guard; prepare transaction '"+name+"'; begin read only").Close()
	switch state(err) {
	case "25P02":
		err = fmt.Errorf("an earlier statement has failed: return its error, or run it under a savepoint: %w", err)
	case "34000":
		err = fmt.Errorf("a statement has ended the SQL transaction: use only Commit and Rollback for that: %w", err)
	}
	return name[strings.LastIndexByte(name, '/')+1:], err
}
