/** A message for the outbox. It is delivered if, and only if, its SQL transaction commits. */
export interface Message {
  topic: string;
  /** Messages with the same topic and key keep their order. */
  key: string;
  type: string;
  /** A string is sent as UTF-8. */
  payload: string | Uint8Array;
}

/** The arguments of the routine `unanimo_send`. */
export function sendArguments({ topic, key, type, payload }: Message): [string, string, string, Buffer] {
  return [topic, key, type, Buffer.from(payload)];
}
