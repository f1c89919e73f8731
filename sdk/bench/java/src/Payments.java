import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import dev.unanimo.Unanimo;
import dev.unanimo.http.EnlistingHttpClient;
import dev.unanimo.http.JoiningHandler;
import dev.unanimo.jdbc.JoiningDataSource;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;

/** The service and the initiator with JDBC, and the JDK's HTTP server and client. measure.py describes the commands. */
final class Payments {
    interface Step {
        void run(long payment) throws Exception;
    }

    private Payments() {
    }

    static void main(String[] arguments) {
        try {
            if (arguments[0].equals("serve")) {
                serve(arguments[1], pool(arguments[2]), Integer.parseInt(arguments[3]));
            } else {
                initiate(List.of(arguments[1], arguments[2]), arguments[3], arguments[4]);
                System.exit(0);
            }
        } catch (Exception e) {
            e.printStackTrace();
            System.exit(1);
        }
    }

    static void write(Connection connection, long payment, int cents) throws SQLException {
        try (var update = connection.prepareStatement("update bench_accounts set cents = cents + ? where id = ?");
                var insert = connection.prepareStatement("insert into bench_payments values (?)")) {
            update.setInt(1, cents);
            update.setLong(2, payment % 1000);
            update.executeUpdate();
            insert.setLong(1, payment);
            insert.executeUpdate();
        }
    }

    /** Tells the harness that both databases have prepared, and waits for its word. */
    static void hold() {
        IO.println("held");
        IO.readln();
    }

    private static DataSource pool(String url) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url);
        pool.setMaximumPoolSize(16);
        return pool;
    }

    private static void transact(DataSource joining, long payment, int cents) throws SQLException {
        try (var connection = joining.getConnection()) {
            connection.setAutoCommit(false);
            write(connection, payment, cents);
            connection.commit();
        }
    }

    private static HttpHandler handler(Step step) {
        return (HttpExchange exchange) -> {
            try {
                step.run(Long.parseLong(exchange.getRequestURI().getPath().split("/")[2]));
            } catch (Exception e) {
                e.printStackTrace();
                throw new IOException(e);
            }
            try (exchange) {
                exchange.getRequestBody().close();
                exchange.sendResponseHeaders(204, -1);
            }
        };
    }

    private static void serve(String name, DataSource pool, int cents) throws IOException {
        var joining = new JoiningDataSource(pool, name);
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/pay/", new JoiningHandler(new Unanimo(), handler(payment -> transact(joining, payment, cents))));
        server.createContext("/prepare/", handler(payment -> {
            try (var connection = pool.getConnection(); var statement = connection.createStatement()) {
                connection.setAutoCommit(false);
                write(connection, payment, cents);
                statement.execute("prepare transaction '" + name + "-" + payment + "'");
            }
        }));
        server.createContext("/commit/", handler(payment -> {
            try (var connection = pool.getConnection(); var statement = connection.createStatement()) {
                statement.execute("commit prepared '" + name + "-" + payment + "'");
            }
        }));
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
        IO.println(server.getAddress().getPort());
    }

    private static void call(HttpClient client, List<String> services, String step, long payment) throws Exception {
        for (String service : services) {
            var request = HttpRequest.newBuilder(URI.create(service + "/" + step + "/" + payment));
            int status = client.send(request.POST(HttpRequest.BodyPublishers.noBody()).build(),
                    HttpResponse.BodyHandlers.discarding()).statusCode();
            if (status != 204) {
                throw new IOException(service + " has answered " + status);
            }
        }
    }

    private static void initiate(List<String> services, String payerUrl, String payeeUrl) throws Exception {
        var unanimo = new Unanimo();
        var plain = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        var enlisting = new EnlistingHttpClient(plain);
        var payer = new JoiningDataSource(pool(payerUrl), "payer");
        var payee = new JoiningDataSource(pool(payeeUrl), "payee");
        var narayana = new Narayana(payerUrl, payeeUrl);
        var threads = Executors.newCachedThreadPool();

        for (String line = IO.readln(); line != null; line = IO.readln()) {
            String[] words = line.split(" ");
            String mode = words[0];
            Step step = switch (mode) {
                case "hand" -> payment -> {
                    call(plain, services, "prepare", payment);
                    call(plain, services, "commit", payment);
                };
                case "sdk" -> payment -> unanimo.transaction().run(_ -> call(enlisting, services, "pay", payment));
                case "abort" -> payment -> {
                    try {
                        unanimo.transaction().run(_ -> {
                            call(enlisting, services, "pay", payment);
                            hold();
                            throw new CancellationException();
                        });
                    } catch (CancellationException _) {
                        // This is the abort that the harness has asked for.
                    }
                };
                case "direct", "direct-undecided" -> payment -> unanimo.transaction().run(_ -> {
                    transact(payer, payment, -1);
                    transact(payee, payment, 1);
                    if (mode.equals("direct-undecided")) {
                        hold();
                    }
                });
                case "narayana" -> payment -> narayana.pay(payment, Narayana.Stop.NEVER);
                case "narayana-undecided" -> payment -> narayana.pay(payment, Narayana.Stop.UNDECIDED);
                case "narayana-decided" -> payment -> narayana.pay(payment, Narayana.Stop.DECIDED);
                case "narayana-recover" -> _ -> narayana.startRecovery();
                default -> throw new IllegalArgumentException("unknown mode " + mode);
            };
            var next = new AtomicLong(Long.parseLong(words[1]));
            long end = Long.parseLong(words[2]);
            Callable<Void> work = () -> {
                for (long payment = next.getAndIncrement(); payment < end; payment = next.getAndIncrement()) {
                    step.run(payment);
                }
                return null;
            };
            for (var worker : threads.invokeAll(Collections.nCopies(Integer.parseInt(words[3]), work))) {
                worker.get();
            }
            IO.println("done");
        }
    }
}
