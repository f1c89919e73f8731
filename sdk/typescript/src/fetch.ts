/** A `fetch` whose calls belong to the surrounding transaction. */

import { Scope } from "./scope.ts";
import { BRANCH } from "./wire.ts";

type Fetch = typeof globalThis.fetch;

/** Within a transaction, the result numbers and reports each call, and follows no redirect. Elsewhere it is `inner`. */
export function wrapFetch(inner: Fetch): Fetch {
  return async (input, init) => {
    const scope = Scope.current();
    if (!scope) return inner(input, init);
    const request = input instanceof Request ? input : undefined;
    const headers = new Headers(init?.headers ?? request?.headers);
    const call = scope.addCall(headers);
    const deadline = AbortSignal.timeout(scope.context.remainingMs);
    const own = init?.signal ?? request?.signal;
    const signal = own ? AbortSignal.any([own, deadline]) : deadline;
    const response = await inner(input, { ...init, headers, redirect: "manual", signal });
    // A reply whose body breaks off counts as none, even if the application never reads the body.
    await response.clone().arrayBuffer();
    call.status = response.status;
    call.branch = response.headers.get(BRANCH);
    return response;
  };
}

/** The global `fetch`, wrapped. */
export const fetch: Fetch = wrapFetch((input, init) => globalThis.fetch(input, init));
