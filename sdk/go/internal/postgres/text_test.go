package postgres

import "testing"

func TestCheckText(t *testing.T) {
	for text, refused := range map[string]bool{
		"COMMIT; -- done": false,
		"savepoint a; delete from t; rollback to a":     false,
		`select e'\'; commit', '; commit', "; end"`:     false,
		"do $a$ begin perform $1; end $a$; select 1":    false,
		"select 1 /* a /* b */ ; commit */":             false,
		"select '--'; ROLLBACK; delete from t":          true,
		`select '\'; commit`:                            true,
		"select a$b$; end; select a$b$":                 true,
		"/* a /* b */ ' */ abort; select ''":            true,
		"rollback and chain":                            true,
		"begin isolation level serializable read write": true,
		"set local transaction_read_only = off":         true,
	} {
		if got := CheckText(text) != nil; got != refused {
			t.Errorf("%q: refused is %t", text, got)
		}
	}
	if CheckText("rollback", "delete from t") == nil {
		t.Error("a batch can roll back")
	}
}
