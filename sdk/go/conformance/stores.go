package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"example.com/unanimo"
	"example.com/unanimo/unanimomysql"
	"example.com/unanimo/unanimopg"
	"example.com/unanimo/unanimopgx"
	"github.com/jackc/pgx/v5"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/gorm/logger"
)

const (
	poolSize  = 16
	insertRow = "insert into conform_rows values ($1, $2)"
	addOne    = "update conform_rows set n = n + 1 where id = $1"
	selectRow = "select n from conform_rows where id = $1"
)

func open(stack, participant, database string) (store, error) {
	address, err := url.Parse(database)
	if err != nil {
		return nil, err
	}
	switch onMySQL := address.Scheme == "mysql"; {
	case stack == "sql" && onMySQL:
		password, _ := address.User.Password()
		db, err := limit(unanimomysql.Open(participant, fmt.Sprintf("%s:%s@tcp(%s)%s", address.User.Username(), password, address.Host, address.Path)))
		return sqlStore{db, strings.NewReplacer("$1", "?", "$2", "?").Replace, unanimomysql.Send}, err
	case stack == "sql":
		db, err := limit(unanimopg.Open(participant, database))
		return sqlStore{db, strings.Clone, unanimopg.Send}, err
	case stack == "pgx" && !onMySQL:
		pool, err := unanimopgx.New(context.Background(), participant, database)
		return pgxStore{pool}, err
	case stack == "gorm" && !onMySQL:
		pool, err := limit(unanimopg.Open(participant, database))
		if err != nil {
			return nil, err
		}
		db, err := gorm.Open(postgres.New(postgres.Config{Conn: pool}), &gorm.Config{Logger: logger.Discard})
		return gormStore{db}, err
	default:
		return nil, fmt.Errorf("there is no stack %q for %s", stack, address.Scheme)
	}
}

func limit(db *sql.DB, err error) (*sql.DB, error) {
	if err == nil {
		db.SetMaxOpenConns(poolSize)
		db.SetMaxIdleConns(poolSize)
	}
	return db, err
}

func scanN(row pgx.Row) (n *int, err error) {
	if err = row.Scan(&n); errors.Is(err, sql.ErrNoRows) {
		return nil, nil
	}
	return n, err
}

type sqlStore struct {
	db      *sql.DB
	dialect func(string) string
	send    func(context.Context, unanimo.Execer, unanimo.Message) error
}

func (s sqlStore) block(ctx context.Context, work func(handle) error) error {
	return s.transact(ctx, nil, work)
}

func (s sqlStore) reading(ctx context.Context, work func(handle) error) error {
	return s.transact(ctx, &sql.TxOptions{ReadOnly: true}, work)
}

func (s sqlStore) exec(ctx context.Context, statement string) error {
	_, err := s.db.ExecContext(ctx, statement)
	return err
}

func (s sqlStore) transact(ctx context.Context, options *sql.TxOptions, work func(handle) error) error {
	tx, err := s.db.BeginTx(ctx, options)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	err = work(plainHandle{
		run: func(statement string, args ...any) error {
			_, err := tx.ExecContext(ctx, s.dialect(statement), args...)
			return err
		},
		sendMessage: func(message unanimo.Message) error { return s.send(ctx, tx, message) },
	})
	if err != nil {
		return err
	}
	return tx.Commit()
}

func (s sqlStore) insert(ctx context.Context, id string) error {
	_, err := s.db.ExecContext(ctx, s.dialect(insertRow), id, 1)
	return err
}

func (s sqlStore) read(ctx context.Context, id string) (*int, error) {
	return scanN(s.db.QueryRowContext(ctx, s.dialect(selectRow), id))
}

type pgxStore struct{ pool *unanimopgx.Pool }

func (s pgxStore) block(ctx context.Context, work func(handle) error) error {
	return s.transact(ctx, pgx.TxOptions{}, work)
}

func (s pgxStore) reading(ctx context.Context, work func(handle) error) error {
	return s.transact(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly}, work)
}

func (s pgxStore) exec(ctx context.Context, statement string) error {
	_, err := s.pool.Exec(ctx, statement)
	return err
}

func (s pgxStore) transact(ctx context.Context, options pgx.TxOptions, work func(handle) error) error {
	return pgx.BeginTxFunc(ctx, s.pool, options, func(tx pgx.Tx) error {
		return work(plainHandle{
			run: func(statement string, args ...any) error {
				_, err := tx.Exec(ctx, statement, args...)
				return err
			},
			sendMessage: func(message unanimo.Message) error { return unanimopgx.Send(ctx, tx, message) },
		})
	})
}

func (s pgxStore) insert(ctx context.Context, id string) error {
	_, err := s.pool.Exec(ctx, insertRow, id, 1)
	return err
}

func (s pgxStore) read(ctx context.Context, id string) (*int, error) {
	return scanN(s.pool.QueryRow(ctx, selectRow, id))
}

// plainHandle is the transaction of a stack without an ORM.
type plainHandle struct {
	run         func(statement string, args ...any) error
	sendMessage func(unanimo.Message) error
}

func (h plainHandle) insert(id string, n int) error      { return h.run(insertRow, id, n) }
func (h plainHandle) add(id string) error                { return h.run(addOne, id) }
func (h plainHandle) exec(statement string) error        { return h.run(statement) }
func (h plainHandle) send(message unanimo.Message) error { return h.sendMessage(message) }

type conformRow struct {
	ID string
	N  int
}

type gormStore struct{ db *gorm.DB }

func (s gormStore) block(ctx context.Context, work func(handle) error) error {
	return s.db.WithContext(ctx).Transaction(func(tx *gorm.DB) error { return work(gormHandle{tx}) })
}

func (s gormStore) reading(ctx context.Context, work func(handle) error) error {
	return s.db.WithContext(ctx).Transaction(func(tx *gorm.DB) error { return work(gormHandle{tx}) }, &sql.TxOptions{ReadOnly: true})
}

func (s gormStore) exec(ctx context.Context, statement string) error {
	return s.db.WithContext(ctx).Exec(statement).Error
}

func (s gormStore) insert(ctx context.Context, id string) error {
	return s.db.WithContext(ctx).Create(&conformRow{id, 1}).Error
}

func (s gormStore) read(ctx context.Context, id string) (*int, error) {
	row, err := gorm.G[conformRow](s.db).Where("id = ?", id).Take(ctx)
	if errors.Is(err, gorm.ErrRecordNotFound) {
		return nil, nil
	}
	return &row.N, err
}

type gormHandle struct{ tx *gorm.DB }

func (h gormHandle) insert(id string, n int) error { return h.tx.Create(&conformRow{id, n}).Error }
func (h gormHandle) exec(statement string) error   { return h.tx.Exec(statement).Error }

func (h gormHandle) add(id string) error {
	var row conformRow
	if err := h.tx.Clauses(clause.Locking{Strength: clause.LockingStrengthUpdate}).Take(&row, "id = ?", id).Error; err != nil {
		return err
	}
	row.N++
	return h.tx.Save(&row).Error
}

func (h gormHandle) send(message unanimo.Message) error {
	return unanimopg.Send(h.tx.Statement.Context, h.tx.Statement.ConnPool, message)
}
