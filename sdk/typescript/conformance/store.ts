/** What the test service needs of a driver or an ORM. */

import type { Message } from "unanimo";

/** A transaction, or the pool itself. */
export interface Handle {
  insert(id: string): Promise<unknown>;
  update(id: string, n: number): Promise<unknown>;
  select(id: string): Promise<number | null>;
  /** Adds 1 to `n`, with the row locked. */
  increment(id: string): Promise<unknown>;
  /** Inserts the row with `n` = 2, in plain SQL. */
  insertRaw(id: string): Promise<unknown>;
  execute(statement: string): Promise<unknown>;
}

export interface Store {
  pool: Handle;
  block(work: (handle: Handle, send: (message: Message) => Promise<void>) => Promise<unknown>): Promise<unknown>;
  /** Runs `work` in a read-only transaction. */
  reading(work: (handle: Handle) => Promise<unknown>): Promise<unknown>;
}

export type Open = (url: string, participant: string) => Store;
