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

        void execute(String sql, String id) throws Exception;

        void commit() throws Exception;

        void rollBack() throws Exception;

        void afterCommit(Runnable hook);

        void send(String id) throws Exception;
    }

    void inBlock(Body body) throws Exception;

    void insertWithoutBlock(String id) throws Exception;

    /** Returns null if there is no such row. */
    Integer read(String id) throws Exception;
}
