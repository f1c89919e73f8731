package dev.unanimo.jdbc;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;

class PostgresTest {
    @Test
    void findsControlOfTransactionsInEachStatement() {
        for (String sql : List.of("COMMIT", "select '--'; rollback; delete from t", "select '\\'; commit",
                "/* a /* b */ c */ abort", "set transaction read write", "set local transaction_read_only = off")) {
            assertTrue(new Postgres().escapes(sql), sql);
        }
    }

    @Test
    void passesOverSavepointsAndQuotedText() {
        for (String sql : List.of("savepoint a; rollback to a", "select e'\\'; commit', '; commit', \"; end\"",
                "do $a$ begin perform $1; end $a$; select 1", "select case when a then 1 /* b */ end")) {
            assertFalse(new Postgres().escapes(sql), sql);
        }
    }
}
