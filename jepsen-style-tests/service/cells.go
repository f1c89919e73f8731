package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"example.com/unanimo"
	"example.com/unanimo/unanimomysql"
	"example.com/unanimo/unanimopg"
	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
)

// step is `Step` in ../src/history/event.rs. Its action has one of the three fields.
type step struct {
	Participant string `json:"participant"`
	Cell        string `json:"cell"`
	Action      struct {
		Add *struct {
			Delta int64 `json:"delta"`
			Floor int64 `json:"floor"`
		} `json:"add,omitempty"`
		Append *uint64 `json:"append,omitempty"`
		Read   *cell   `json:"read,omitempty"`
	} `json:"action"`
}

type cell struct {
	Number int64    `json:"number"`
	List   []uint64 `json:"list"`
}

// cells are the tables of ../src/store/database, with the statements of their server.
type cells struct {
	*sql.DB
	// lock writes the row, because MySQL and MariaDB keep only such locks of a prepared transaction through a crash.
	lock, read, write, record string
}

func openCells(participant, database string) (c *cells, err error) {
	address, err := url.Parse(database)
	if err != nil {
		return nil, err
	}
	if address.Scheme == "mysql" {
		c = &cells{
			lock:   "insert into cells (name) values (?) on duplicate key update locked = locked + 1",
			read:   "select number, list from cells where name = ?",
			write:  "update cells set number = ?, list = ? where name = ?",
			record: "insert into effects (transaction, steps) values (?, ?)",
		}
		c.DB, err = unanimomysql.Open(participant, fmt.Sprintf("%s@tcp(%s)%s", address.User, address.Host, address.Path))
	} else {
		c = &cells{
			lock:   "insert into cells (name) values ($1) on conflict (name) do update set number = cells.number",
			read:   "select number, list from cells where name = $1",
			write:  "update cells set number = $1, list = $2 where name = $3",
			record: "insert into effects (transaction, steps) values ($1, $2)",
		}
		c.DB, err = unanimopg.Open(participant, database)
	}
	if err != nil {
		return nil, err
	}
	c.SetMaxOpenConns(connections)
	c.SetMaxIdleConns(connections)
	return c, nil
}

// apply runs steps in one SQL transaction, which joins that of ctx, and fills in what they read. It returns the name of
// this run, which it also records with the effect, so that a checker sees whether a client got the answer of another.
func (c *cells) apply(ctx context.Context, transaction string, steps []step) (run string, err error) {
	run = fmt.Sprintf("%s/%08x", transaction, rand.Uint32())
	tx, err := c.BeginTx(ctx, nil)
	if err != nil {
		return "", err
	}
	defer tx.Rollback()
	locked, err := c.lockAll(ctx, tx, steps)
	if isLockConflict(err) {
		// The checkers know this text, and that of the refusal below.
		return "", &failure{http.StatusServiceUnavailable, "a cell is locked by another transaction: " + err.Error()}
	} else if err != nil {
		return "", err
	}
	for _, s := range steps {
		switch it, add := locked[s.Cell], s.Action.Add; {
		case add != nil && it.Number+add.Delta < add.Floor:
			refusal := unanimo.Refuse(ctx, fmt.Sprintf("%s: cell %s would leave less than %d", run, s.Cell, add.Floor))
			return "", &failure{http.StatusConflict, refusal.Error()}
		case add != nil:
			it.Number += add.Delta
		case s.Action.Append != nil:
			it.List = append(it.List, *s.Action.Append)
		}
	}
	for index, s := range steps {
		it := locked[s.Cell]
		if s.Action.Read != nil {
			// As at the other stores, a read sees all writes of its call.
			steps[index].Action.Read = it
			continue
		}
		list, _ := json.Marshal(it.List)
		if _, err := tx.ExecContext(ctx, c.write, it.Number, strings.Trim(string(list), "[]"), s.Cell); err != nil {
			return "", err
		}
	}
	effect, _ := json.Marshal(map[string]any{"steps": steps, "run": run})
	if _, err := tx.ExecContext(ctx, c.record, transaction, effect); err != nil {
		return "", err
	}
	return run, tx.Commit()
}

// lockAll locks the cells of these steps in the order of their names, and reads them.
func (c *cells) lockAll(ctx context.Context, tx *sql.Tx, steps []step) (map[string]*cell, error) {
	locked := map[string]*cell{}
	for _, s := range steps {
		locked[s.Cell] = &cell{}
	}
	for _, name := range slices.Sorted(maps.Keys(locked)) {
		if _, err := tx.ExecContext(ctx, c.lock, name); err != nil {
			return nil, err
		}
		var list string
		if err := tx.QueryRowContext(ctx, c.read, name).Scan(&locked[name].Number, &list); err != nil {
			return nil, err
		}
		if err := json.Unmarshal([]byte("["+list+"]"), &locked[name].List); err != nil {
			return nil, err
		}
	}
	return locked, nil
}

// isLockConflict reports a lock timeout or a deadlock.
func isLockConflict(err error) bool {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok {
		return server.Code == "55P03" || server.Code == "40P01"
	}
	server, ok := errors.AsType[*mysql.MySQLError](err)
	return ok && (server.Number == 1205 || server.Number == 1213)
}
