module example.com/polyglot/points

go 1.27

require example.com/unanimo v0.2.0

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/go-sql-driver/mysql v1.11.0 // indirect
)

replace example.com/unanimo => ../../../sdk/go
