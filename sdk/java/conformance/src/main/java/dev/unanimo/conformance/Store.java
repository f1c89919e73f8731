package dev.unanimo.conformance;

/** How one stack reaches the table {@code conform_rows}. */
public interface Store {
    interface Step {
        void run() throws Exception;
    }

    interface Body {
        void run(Block block) throws Exception;
    }

    /** The handle of a block. */
    interface Block {
        void insert(String id) throws Exception;

        void increment(String id) throws Exception;

        /** Sets {@code n} to 2, and flushes. */
        void overwrite(String id) throws Exception;

        /** Inserts the row with {@code n} = 2, in the stack's way of running plain SQL. */
        void insertRaw(String id) throws Exception;

        /** Runs SQL on the block's connection. */
        void execute(String sql, Object... values) throws Exception;

        void commit() throws Exception;

        void rollBack() throws Exception;

        void afterCommit(Runnable hook);

        /** Inserts through the cache that requests share, if the stack has one. */
        default void insertCached(String id) throws Exception {
            insert(id);
        }

        void send(String id) throws Exception;
    }

    void inBlock(Body body) throws Exception;

    /** Runs the body in a read-only SQL transaction. */
    void reading(Body body) throws Exception;

    void executeWithoutBlock(String sql, Object... values) throws Exception;

    /** Returns null if there is no such row. */
    Integer read(String id) throws Exception;
}
