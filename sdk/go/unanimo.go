// Package unanimo commits the changes of several services and databases together, or not at all.
//
// An application runs a transaction with [Client.Transact] or [Client.Submit]. A [context.Context] carries it: to other
// services through [Transport] and [Client.Middleware], and into a database through a pool of the packages unanimopg,
// unanimopgx or unanimomysql. There an SQL transaction ends with a prepare, and `unanimo agent` commits it or rolls it back.
//
// Work under a context that does not descend from the request's or the transaction's commits by itself.
package unanimo

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"

	"example.com/unanimo/internal/scope"
)

// Version is the version of this module.
const Version = "0.2.0"

// Message is a message for the outbox, which is published only if its transaction commits. Each database package has a
// function Send.
type Message struct {
	Topic   string
	Key     string
	Type    string
	Payload []byte
}

// Execer is an SQL transaction: a [*sql.Tx], or GORM's tx.Statement.ConnPool.
type Execer interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// Refuse aborts the transaction of ctx for good, and returns a [*RefusalError]. The initiator finds value in
// [AbortedError.Refusal]. In a handler, value may have 512 bytes of JSON.
func Refuse(ctx context.Context, value any) error {
	s := scope.From(ctx)
	encoded, err := json.Marshal(value)
	if err != nil {
		// The text of err may hold data that the caller must not see.
		failure := errors.New("unanimo: a refusal has to be JSON")
		if s != nil {
			s.Fail("", "failed", failure)
		}
		return fmt.Errorf("%w: %w", failure, err)
	}
	if s != nil {
		s.Refuse(encoded)
	}
	return &RefusalError{Value: encoded}
}

// ReadOnly says that the handler changes nothing. A handler that neither says so, nor joins, nor makes a call aborts the
// transaction, because it may have written past the SDK.
func ReadOnly(ctx context.Context) {
	if s := scope.From(ctx); s != nil {
		s.DeclareReadOnly()
	}
}
