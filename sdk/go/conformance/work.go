package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"example.com/unanimo"
)

var errOrdered = errors.New("the kit has ordered a failure")

// store is the table conform_rows, through one stack.
type store interface {
	block(ctx context.Context, work func(handle) error) error
	// insert runs outside of a block.
	insert(ctx context.Context, id string) error
	read(ctx context.Context, id string) (*int, error)
	exec(ctx context.Context, statement string) error
	// reading is a block that is read-only.
	reading(ctx context.Context, work func(handle) error) error
}

// handle is the SQL transaction of a block.
type handle interface {
	insert(id string, n int) error
	add(id string) error
	exec(statement string) error
	send(message unanimo.Message) error
}

type job struct {
	How string
	ID  string
	SQL string
}

// run ignores the errors of all that the kit wants only tried.
func (j job) run(ctx context.Context, rows store) error {
	insertAnd := func(more func(handle) error) error {
		return rows.block(ctx, func(tx handle) error {
			if err := tx.insert(j.ID, 1); err != nil || more == nil {
				return err
			}
			return more(tx)
		})
	}
	switch j.How {
	case "insert", "hook", "cache", "redirect":
		return insertAnd(nil)
	case "add":
		return rows.block(ctx, func(tx handle) error { return tx.add(j.ID) })
	case "fail":
		return insertAnd(func(handle) error { return errOrdered })
	case "fail-after":
		return errors.Join(insertAnd(nil), errOrdered)
	case "refuse":
		return insertAnd(func(handle) error { return unanimo.Refuse(ctx, object{"missing": 3}) })
	case "swallow":
		return insertAnd(func(tx handle) error {
			tx.insert(j.ID, 2)
			return nil
		})
	case "commit", "rollback":
		// The methods Commit and Rollback end the block itself, and its handle with it. The trap is the SQL statement.
		insertAnd(func(tx handle) error {
			tx.exec(j.How)
			tx.insert(j.ID+"-2", 1)
			tx.exec("commit")
			return nil
		})
		return nil
	case "autocommit":
		err := insertAnd(nil)
		rows.insert(ctx, j.ID+"-2")
		return err
	case "executor":
		err := insertAnd(nil)
		var tasks sync.WaitGroup
		tasks.Go(func() { rows.insert(ctx, j.ID+"-2") })
		tasks.Wait()
		return err
	case "sql":
		err := insertAnd(nil)
		rows.exec(ctx, j.SQL)
		return err
	case "sql-before":
		return errors.Join(rows.exec(ctx, j.SQL), insertAnd(nil))
	case "outside":
		return insertAnd(func(handle) error {
			rows.insert(context.Background(), j.ID+"-outside")
			return nil
		})
	case "sql-reading":
		return errors.Join(insertAnd(nil), rows.reading(ctx, func(tx handle) error {
			tx.exec(j.SQL)
			return tx.exec("select 1")
		}))
	case "sql-inside":
		return insertAnd(func(tx handle) error {
			tx.exec(j.SQL)
			return nil
		})
	case "late":
		var kept handle
		err := insertAnd(func(tx handle) error {
			kept = tx
			return nil
		})
		if err == nil {
			kept.add(j.ID)
		}
		return err
	case "send":
		return insertAnd(func(tx handle) error {
			return tx.send(unanimo.Message{Topic: "conform", Key: j.ID, Type: "made", Payload: []byte(j.ID)})
		})
	case "nothing":
		return nil
	case "read":
		unanimo.ReadOnly(ctx)
		_, err := rows.read(ctx, j.ID)
		return err
	default:
		return fmt.Errorf("unknown work %q", j.How)
	}
}
