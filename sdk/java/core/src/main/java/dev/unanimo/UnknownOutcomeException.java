package dev.unanimo;

import java.util.Optional;

/**
 * The transaction may have committed, or may still commit. If it has a {@link #key}, repeat the call with that, or use
 * {@link Unanimo#lookUp}. Otherwise a repetition may apply twice, so ask {@link Unanimo#lookUpTransaction} first.
 */
public final class UnknownOutcomeException extends UnanimoException {
    private static final long serialVersionUID = 1;

    private final String key;
    private final String transaction;

    /** The key and the id are null if there is none. */
    UnknownOutcomeException(String problem, String key, String transaction, Throwable cause) {
        super("the outcome is unknown:" + (key == null ? "" : " key=\"" + key + '"')
                + (transaction == null ? "" : " transaction=" + transaction) + " " + problem + remedy(key, transaction), cause);
        this.key = key;
        this.transaction = transaction;
    }

    private static String remedy(String key, String transaction) {
        if (key != null) {
            return "; repeat the call with this key, or ask Unanimo.lookUp";
        }
        return transaction == null ? "" : "; ask Unanimo.lookUpTransaction, because a repetition without a key may apply twice";
    }

    /** The caller's key, or the random one that {@link TransactionBuilder#submit} has made. */
    public Optional<String> key() {
        return Optional.ofNullable(key);
    }

    /** The id, if a node has named it. It is there whenever the key is not. */
    public Optional<String> transaction() {
        return Optional.ofNullable(transaction);
    }
}
