import dev.unanimo.Unanimo;
import dev.unanimo.jdbc.JoiningDataSource;
import org.postgresql.ds.PGSimpleDataSource;

void main(String[] urls) throws Exception {
    try (var unanimo = new Unanimo()) {
        var committed = unanimo.transaction().key("order-1").run(_ -> {
            write(urls[0], "stock", "update items set number = number - 1 where name = 'lamp'");
            write(urls[1], "billing", "insert into invoices values ('order-1', 600)");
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
