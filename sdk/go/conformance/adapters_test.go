package main

// These tests cover the parts of Go's drivers that the kit does not reach. ../README.md says how to run them.

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"

	"example.com/unanimo"
	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"
)

type fixture struct {
	*testing.T
	client *unanimo.Client
	store  store
}

// setUp opens the database in the variable, whose name in lower case is that of the participant.
func setUp(t *testing.T, stack, variable string) fixture {
	if os.Getenv(variable) == "" {
		t.Fatalf("set %s to the URL of a database that an agent serves as %s", variable, strings.ToLower(variable))
	}
	client, err := unanimo.New(unanimo.Config{})
	if err != nil {
		t.Fatal(err)
	}
	store, err := open(stack, strings.ToLower(variable), os.Getenv(variable))
	if err != nil {
		t.Fatal(err)
	}
	err = store.block(t.Context(), func(tx handle) error {
		return tx.exec("create table if not exists conform_rows (id varchar(64) primary key, n int not null)")
	})
	if err != nil {
		t.Fatal(err)
	}
	return fixture{t, client, store}
}

func (f fixture) transact(work func(ctx context.Context) error) error {
	_, err := f.client.Transact(f.Context(), unanimo.Options{}, func(ctx context.Context, _ *unanimo.Tx) error { return work(ctx) })
	return err
}

func (f fixture) expectRow(id string, exists bool) {
	f.Helper()
	if n, err := f.store.read(f.Context(), id); err != nil || (n != nil) != exists {
		f.Errorf("the row exists: %t, error: %v", n != nil, err)
	}
}

// expectRefusal runs a write beside a joined one, and expects an abort with the text, and neither row.
func (f fixture) expectRefusal(text string, write func(ctx context.Context, id string)) {
	f.Helper()
	joined, stray := rand.Text(), rand.Text()
	err := f.transact(func(ctx context.Context) error {
		err := job{How: "insert", ID: joined}.run(ctx, f.store)
		write(ctx, stray)
		return err
	})
	if _, aborted := errors.AsType[*unanimo.AbortedError](err); !aborted || !strings.Contains(err.Error(), text) {
		f.Errorf("got %v", err)
	}
	f.expectRow(joined, false)
	f.expectRow(stray, false)
}

const outside = "outside of the joined transaction"

func forEachDatabase(t *testing.T, test func(f fixture, s sqlStore)) {
	for _, variable := range []string{"POSTGRES", "MYSQL", "MARIADB"} {
		t.Run(variable, func(t *testing.T) {
			f := setUp(t, "sql", variable)
			test(f, f.store.(sqlStore))
		})
	}
}

func TestStrayWritesThroughDatabaseSQL(t *testing.T) {
	forEachDatabase(t, func(f fixture, s sqlStore) {
		insert := s.dialect(insertRow)
		prepared, err := s.db.Prepare(insert)
		if err != nil {
			f.Fatal(err)
		}
		f.expectRefusal(outside, func(ctx context.Context, id string) { prepared.ExecContext(ctx, id, 1) })
		f.expectRefusal(outside, func(ctx context.Context, id string) { s.db.QueryRowContext(ctx, insert, id, 1).Scan() })
		f.expectRefusal(outside, func(ctx context.Context, id string) {
			local, _ := s.db.Begin()
			local.ExecContext(ctx, insert, id, 1)
			local.Commit()
		})
		f.expectRefusal("still open", func(ctx context.Context, id string) {
			forgotten, _ := s.db.BeginTx(ctx, nil)
			forgotten.Exec(insert, id, 1)
		})
	})
}

func TestIsolationLevelsAndReadsBesideAJoin(t *testing.T) {
	forEachDatabase(t, func(f fixture, s sqlStore) {
		id := rand.Text()
		err := f.transact(func(ctx context.Context) error {
			if _, err := s.read(ctx, id); err != nil {
				return err
			}
			tx, err := s.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelSerializable})
			if err != nil {
				return err
			}
			_, err = tx.Exec(s.dialect(insertRow), id, 1)
			return errors.Join(err, tx.Commit())
		})
		if err != nil {
			f.Fatal(err)
		}
		f.expectRow(id, true)
	})
}

func TestWritesAfterAnIgnoredDeadlockDoNotCommit(t *testing.T) {
	forEachDatabase(t, func(f fixture, s sqlStore) {
		rows := []string{rand.Text(), rand.Text()}
		var locked, done sync.WaitGroup
		locked.Add(2)
		var errs [2]error
		for side, row := range rows {
			if err := s.insert(f.Context(), row); err != nil {
				f.Fatal(err)
			}
			done.Go(func() {
				errs[side] = f.transact(func(ctx context.Context) error {
					return s.block(ctx, func(tx handle) error {
						tx.add(row)
						locked.Done()
						locked.Wait()
						tx.add(rows[1-side])
						tx.insert(row+"-2", 1)
						return nil
					})
				})
			})
		}
		done.Wait()
		if errors.Join(errs[:]...) == nil {
			f.Error("both have committed")
		}
		for side, err := range errs {
			if aborted, ok := errors.AsType[*unanimo.AbortedError](err); err != nil && (!ok || aborted.Cause != "busy") {
				f.Errorf("got %v", err)
			}
			f.expectRow(rows[side]+"-2", err == nil)
		}
	})
}

func TestStrayWritesThroughPgx(t *testing.T) {
	f := setUp(t, "pgx", "POSTGRES")
	pool := f.store.(pgxStore).pool
	f.expectRefusal(outside, func(ctx context.Context, id string) {
		var batch pgx.Batch
		batch.Queue(insertRow, id, 1)
		pool.SendBatch(ctx, &batch).Close()
	})
	f.expectRefusal(outside, func(ctx context.Context, id string) {
		pool.CopyFrom(ctx, pgx.Identifier{"conform_rows"}, []string{"id", "n"}, pgx.CopyFromRows([][]any{{id, 1}}))
	})
	f.expectRefusal(outside, func(ctx context.Context, id string) {
		conn, _ := pool.Acquire(ctx)
		defer conn.Release()
		pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, insertRow, id, 1)
			return err
		})
	})
	f.expectRefusal("NOTIFY", func(ctx context.Context, _ string) {
		f.store.block(ctx, func(tx handle) error { return tx.exec("notify news") })
	})
}

func TestSavepointsAndPreparedStatementsOfGORM(t *testing.T) {
	f := setUp(t, "gorm", "POSTGRES")
	db := f.store.(gormStore).db.Session(&gorm.Session{PrepareStmt: true})
	kept, undone := rand.Text(), rand.Text()
	err := f.transact(func(ctx context.Context) error {
		return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			tx.Transaction(func(tx *gorm.DB) error { return errors.Join(tx.Create(&conformRow{undone, 1}).Error, errOrdered) })
			return tx.Create(&conformRow{kept, 1}).Error
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	f.expectRow(kept, true)
	f.expectRow(undone, false)
}
