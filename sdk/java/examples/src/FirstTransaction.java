import dev.unanimo.Unanimo;
import dev.unanimo.jdbc.JoiningDataSource;
import org.postgresql.ds.PGSimpleDataSource;

void main(String[] urls) throws Exception {
    try (var unanimo = new Unanimo()) {
        var committed = unanimo.transaction().key("order-1").run(_ -> {
            write(urls[0], "stock", "create table if not exists shipments (item text); insert into shipments values ('lamp')");
            write(urls[1], "billing", "create table if not exists invoices (cents int); insert into invoices values (1900)");
        });
        IO.println("committed " + committed.transaction());
    }
}

void write(String url, String participant, String sql) throws Exception {
    var database = new PGSimpleDataSource();
    database.setUrl(url);
    try (var connection = new JoiningDataSource(database, participant).getConnection()) {
        connection.setAutoCommit(false);
        connection.createStatement().execute(sql);
        connection.commit();    // prepares, and the agent commits
    }
}
