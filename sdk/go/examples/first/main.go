package main

import (
	"context"
	"errors"
	"log"

	"example.com/unanimo"
	"example.com/unanimo/unanimopgx"
	"github.com/jackc/pgx/v5"
)

func main() {
	client, badCluster := unanimo.New(unanimo.Config{})
	stock, badDatabase := unanimopgx.New(context.Background(), "stock", "dbname=stock")
	if err := errors.Join(badCluster, badDatabase); err != nil {
		log.Fatal(err)
	}
	log.Println(client.Transact(context.Background(), unanimo.Options{Key: "order-1"}, func(ctx context.Context, _ *unanimo.Tx) error {
		return pgx.BeginFunc(ctx, stock, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "update items set number = number - 1 where name = 'lamp'")
			return err
		})
	}))
}
