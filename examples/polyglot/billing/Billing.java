// The service `billing`, on MySQL, with plain JDBC and the JDK's HTTP server.

import com.mysql.cj.jdbc.MysqlDataSource;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import dev.unanimo.Unanimo;
import dev.unanimo.http.JoiningHandler;
import dev.unanimo.jdbc.JoiningDataSource;
import java.sql.SQLException;
import javax.sql.DataSource;

void charge(DataSource database, HttpExchange exchange) throws IOException {
    var order = exchange.getRequestURI().getPath().substring("/invoices/".length());
    try (var connection = database.getConnection()) {
        connection.setAutoCommit(false);
        try (var insert = connection.prepareStatement("insert into billing values (?)")) {
            insert.setString(1, order);
            insert.execute();
        }
        connection.commit();
    } catch (SQLException error) {
        throw new IOException(error);
    }
    exchange.sendResponseHeaders(200, -1);
    exchange.close();
}

void main() throws IOException {
    var mysql = new MysqlDataSource();
    mysql.setUrl(System.getenv("DATABASE"));
    var database = new JoiningDataSource(mysql, "billing");
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("PORT"))), 0);
    server.createContext("/invoices/", new JoiningHandler(new Unanimo(), exchange -> charge(database, exchange)));
    server.setExecutor(Executors.newCachedThreadPool());
    server.start();
}
