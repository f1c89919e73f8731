package dev.unanimo.jdbc;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.UnanimoException;
import dev.unanimo.context.Attempt;
import dev.unanimo.context.Context;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import tools.jackson.databind.json.JsonMapper;

/** What the caller hears of a driver's error. */
class ReportTest {
    private static final String CONTEXT = "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f";

    /** A part of a driver for PostgreSQL, whose statements succeed unless they have the text {@code failing}. */
    private static <T> T driver(Class<T> type, String failing, SQLException error) {
        return type.cast(Proxy.newProxyInstance(ReportTest.class.getClassLoader(), new Class<?>[] {type}, (_, method, values) -> {
            if (values != null && String.valueOf(values[0]).contains(failing)) {
                throw error;
            }
            var result = method.getReturnType();
            if (result.isInterface()) {
                return driver(result, failing, error);
            }
            if (result == boolean.class) {
                return method.getName().equals("getAutoCommit");
            }
            return result == String.class ? "PostgreSQL" : null;
        }));
    }

    @ParameterizedTest
    @CsvSource({
        "prepare transaction, P0001, 'ERROR: no account for ann@example.com', P0001",
        "prepare transaction, 23505, 'ERROR: duplicate key\n  Detail: Key (email)=(ann@example.com) already exists.', 23505",
        "delete, 40P01, 'ERROR: deadlock detected\n  Where: SQL statement \"select ann@example.com\"', deadlock",
    })
    void aReportQuotesNoRows(String statement, String state, String message, String expected) {
        var pool = new JoiningDataSource(driver(DataSource.class, statement, new SQLException(message, state)), "stock");
        var attempt = new Attempt(Context.parse(CONTEXT, "shop"), JsonMapper.shared());
        assertThrows(SQLException.class, () -> attempt.bind().call(() -> {
            try (var connection = pool.getConnection()) {
                connection.setAutoCommit(false);
                connection.createStatement().execute("delete from t");
                connection.commit();
                return null;
            }
        }));
        String report = attempt.finishForCommit().calls().getFirst().branch();
        assertTrue(report.contains(expected) && !report.contains("example.com"), report);
    }

    @Test
    void anErrorDoesNotRepeatAMalformedParticipant() {
        var error = assertThrows(UnanimoException.class, () -> new JoiningDataSource(null, "jdbc:postgresql:?password=hunter2"));
        assertFalse(error.getMessage().contains("hunter2"), error.getMessage());
    }
}
