package dev.unanimo.conformance;

import java.net.URI;
import java.sql.DriverManager;
import java.sql.SQLException;

/** The kit's database, as JDBC names it. */
public record Database(String url, String user, String password) {
    public static Database fromEnvironment() throws SQLException {
        var uri = URI.create(System.getenv("CONFORM_DATABASE"));
        String[] login = uri.getUserInfo().split(":", 2);
        String password = login.length > 1 ? login[1] : "";
        String address = "://" + uri.getHost() + (uri.getPort() < 0 ? "" : ":" + uri.getPort()) + uri.getRawPath();
        if (uri.getScheme().startsWith("postgres")) {
            return new Database("jdbc:postgresql" + address, login[0], password);
        }
        // Each server is tested with its own driver, and the kit's URL does not tell them apart.
        String url = "jdbc:mariadb" + address;
        try (var probe = DriverManager.getConnection(url + "?allowPublicKeyRetrieval=true", login[0], password)) {
            boolean isMariaDb = probe.getMetaData().getDatabaseProductName().equals("MariaDB");
            return new Database(isMariaDb ? url : "jdbc:mysql" + address, login[0], password);
        }
    }
}
