// The service points, on MySQL. It is the last one that an order calls, so its refusal undoes the work of all others.
package main

import (
	"database/sql"
	"log"
	"net/http"
	"os"
	"strings"

	"example.com/unanimo"
	"example.com/unanimo/unanimomysql"
)

func award(db *sql.DB, r *http.Request) error {
	ctx, order := r.Context(), r.PathValue("order")
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "insert into points values (?)", order); err != nil {
		return err
	}
	if strings.HasSuffix(order, "5") {
		return unanimo.Refuse(ctx, "the account is closed")
	}
	return tx.Commit()
}

func main() {
	client, err := unanimo.New(unanimo.Config{})
	if err != nil {
		log.Fatal(err)
	}
	db, err := unanimomysql.Open("points", os.Getenv("DATABASE"))
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("POST /points/{order}", func(w http.ResponseWriter, r *http.Request) {
		if err := award(db, r); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), client.Middleware(http.DefaultServeMux)))
}
