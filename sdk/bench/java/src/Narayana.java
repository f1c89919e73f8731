import com.arjuna.ats.arjuna.recovery.RecoveryManager;
import com.arjuna.ats.internal.jta.recovery.arjunacore.XARecoveryModule;
import com.arjuna.ats.jta.TransactionManager;
import com.arjuna.ats.jta.recovery.XAResourceRecoveryHelper;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.postgresql.core.BaseConnection;
import org.postgresql.xa.PGXAConnection;
import org.postgresql.xa.PGXADataSource;

/** The same payment under Narayana with its default settings. Its log is in the working directory. */
final class Narayana {
    /** Where a payment waits to be killed: after both prepares, and before or after the decision is logged. */
    enum Stop { NEVER, UNDECIDED, DECIDED }

    private record Session(Connection connection, XAResource resource) {
        static Session open(String url) throws SQLException {
            var source = new PGXADataSource();
            source.setUrl(url);
            var connection = source.getXAConnection();
            return new Session(connection.getConnection(), connection.getXAResource());
        }
    }

    private record Pair(Session payer, Session payee) {
    }

    private final Queue<Pair> idle = new ConcurrentLinkedQueue<>();
    private final String payerUrl;
    private final String payeeUrl;

    Narayana(String payerUrl, String payeeUrl) {
        this.payerUrl = payerUrl;
        this.payeeUrl = payeeUrl;
    }

    void pay(long payment, Stop stop) throws Exception {
        Pair pair = switch (stop) {
            case NEVER -> take();
            case UNDECIDED -> new Pair(Session.open(payerUrl), holding(payeeUrl, stop));
            case DECIDED -> new Pair(holding(payerUrl, stop), Session.open(payeeUrl));
        };
        var manager = TransactionManager.transactionManager();
        manager.begin();
        manager.getTransaction().enlistResource(pair.payer.resource);
        Payments.write(pair.payer.connection, payment, -1);
        manager.getTransaction().enlistResource(pair.payee.resource);
        Payments.write(pair.payee.connection, payment, 1);
        manager.commit();
        idle.add(pair);
    }

    void startRecovery() throws SQLException {
        Pair pair = take();
        // The first scan has to wait until the databases are registered, or it would miss them.
        RecoveryManager.delayRecoveryManagerThread();
        var manager = RecoveryManager.manager();
        XARecoveryModule.getRegisteredXARecoveryModule().addXAResourceRecoveryHelper(new XAResourceRecoveryHelper() {
            @Override
            public boolean initialise(String parameter) {
                return true;
            }

            @Override
            public XAResource[] getXAResources() {
                return new XAResource[] {pair.payer.resource, pair.payee.resource};
            }
        });
        manager.startRecoveryManagerThread();
    }

    private Pair take() throws SQLException {
        Pair pair = idle.poll();
        return pair != null ? pair : new Pair(Session.open(payerUrl), Session.open(payeeUrl));
    }

    private static Session holding(String url, Stop stop) throws SQLException {
        var connection = new PGXAConnection(DriverManager.getConnection(url).unwrap(BaseConnection.class)) {
            @Override
            public int prepare(Xid xid) throws XAException {
                int vote = super.prepare(xid);
                if (stop == Stop.UNDECIDED) {
                    Payments.hold();
                }
                return vote;
            }

            @Override
            public void commit(Xid xid, boolean onePhase) throws XAException {
                if (stop == Stop.DECIDED) {
                    Payments.hold();
                }
                super.commit(xid, onePhase);
            }
        };
        return new Session(connection.getConnection(), connection);
    }
}
