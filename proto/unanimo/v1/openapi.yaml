openapi: 3.1.0
info:
  title: Unanimo
  version: "1"
  summary: Transactions across services, through HTTP and JSON.
  description: |
    Every node of a cluster serves this on its gRPC port, and forwards to the leader.

    A client needs one rule: after 503, 429 or no answer, repeat the unchanged request at any node. If the
    client's own time runs out first, the outcome is unknown. An error never means that a transaction has
    aborted. Only a 200 reports an outcome, and that may be `aborted`.

    A node refuses unknown fields in a request. A client ignores unknown fields in a response.
  license:
    name: MIT OR Apache-2.0
    identifier: MIT OR Apache-2.0
servers:
  - url: http://127.0.0.1:7101
    description: A node in plain text, such as that of `unanimo dev`.
security:
  - certificate: []
  - {}

paths:
  /v1/transactions:
    parameters:
      - $ref: "#/components/parameters/Identity"
    post:
      operationId: submit
      summary: Runs a transaction.
      description: |
        Needs either `Idempotency-Key` or `transaction`. Under a key the node starts further attempts while the
        cause of an abort may pass, and answers 503 when its time is up. At most one attempt commits. A repeated
        request gets the same body.
      parameters:
        - $ref: "#/components/parameters/Key"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/SubmitRequest" }
      responses:
        "200": { $ref: "#/components/responses/Outcome" }
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "410": { $ref: "#/components/responses/Expired" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/NotJson" }
        "422": { $ref: "#/components/responses/Unprocessable" }
        "429": { $ref: "#/components/responses/Overloaded" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }
    get:
      operationId: lookUpKey
      summary: The latest attempt under a key.
      parameters:
        - name: key
          in: query
          required: true
          schema: { type: string, minLength: 1, maxLength: 128 }
      responses:
        "200":
          description: The state of the key.
          headers:
            unanimo-cluster-identity: { $ref: "#/components/headers/Identity" }
            unanimo-unapplied: { $ref: "#/components/headers/Unapplied" }
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/Committed"
                  - $ref: "#/components/schemas/Aborted"
                  - $ref: "#/components/schemas/Undecided"
                  - $ref: "#/components/schemas/Unused"
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }

  /v1/transactions/begin:
    parameters:
      - $ref: "#/components/parameters/Identity"
    post:
      operationId: begin
      summary: Begins an interactive transaction.
      description: Records nothing. If the key has a final outcome, that is the answer, and nothing begins.
      parameters:
        - $ref: "#/components/parameters/Key"
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/BeginRequest" }
      responses:
        "200":
          description: A new transaction, or the key's final outcome.
          headers:
            unanimo-cluster-identity: { $ref: "#/components/headers/Identity" }
            unanimo-unapplied: { $ref: "#/components/headers/Unapplied" }
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/Begun"
                  - $ref: "#/components/schemas/Committed"
                  - $ref: "#/components/schemas/Aborted"
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/NotJson" }
        "429": { $ref: "#/components/responses/Overloaded" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }

  /v1/transactions/{id}:
    parameters:
      - $ref: "#/components/parameters/Id"
      - $ref: "#/components/parameters/Identity"
    get:
      operationId: lookUpId
      summary: The outcome of a transaction.
      responses:
        "200":
          description: The state of the transaction. An id that was never used is undecided.
          headers:
            unanimo-cluster-identity: { $ref: "#/components/headers/Identity" }
            unanimo-unapplied: { $ref: "#/components/headers/Unapplied" }
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: "#/components/schemas/Committed"
                  - $ref: "#/components/schemas/Aborted"
                  - $ref: "#/components/schemas/Undecided"
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "410": { $ref: "#/components/responses/Expired" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }

  /v1/transactions/{id}/commit:
    parameters:
      - $ref: "#/components/parameters/Id"
      - $ref: "#/components/parameters/Identity"
    post:
      operationId: commit
      summary: Commits an interactive transaction.
      description: |
        Aborts instead if the replies to its calls forbid a commit. If the key belongs to another attempt, the
        node aborts this transaction, and answers with the outcome of that one.
      parameters:
        - $ref: "#/components/parameters/Key"
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/CommitRequest" }
      responses:
        "200": { $ref: "#/components/responses/Outcome" }
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "410": { $ref: "#/components/responses/Expired" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/NotJson" }
        "422": { $ref: "#/components/responses/Unprocessable" }
        "429": { $ref: "#/components/responses/Overloaded" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }

  /v1/transactions/{id}/abort:
    parameters:
      - $ref: "#/components/parameters/Id"
      - $ref: "#/components/parameters/Identity"
    post:
      operationId: abort
      summary: Aborts a transaction, unless it is decided.
      description: |
        The answer has the recorded outcome, which may be `committed`. Under a key a refusal becomes the key's
        answer, unless a call has failed for another cause.
      parameters:
        - $ref: "#/components/parameters/Key"
      requestBody:
        content:
          application/json:
            schema: { $ref: "#/components/schemas/AbortRequest" }
      responses:
        "200": { $ref: "#/components/responses/Outcome" }
        "400": { $ref: "#/components/responses/Malformed" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "410": { $ref: "#/components/responses/Expired" }
        "412": { $ref: "#/components/responses/WrongCluster" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/NotJson" }
        "422": { $ref: "#/components/responses/Unprocessable" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Other" }

  /v1/openapi.yaml:
    get:
      operationId: describe
      summary: This file.
      responses:
        "200":
          description: The description of the node's version.
          content:
            application/yaml:
              schema: { type: string }
        "403": { $ref: "#/components/responses/Forbidden" }
        default: { $ref: "#/components/responses/Other" }

components:
  securitySchemes:
    certificate:
      type: mutualTLS
      description: A client's certificate. An operator's may only look up. A node in plain text checks none.

  parameters:
    Id:
      name: id
      in: path
      required: true
      schema: { $ref: "#/components/schemas/TransactionId" }
    Key:
      name: Idempotency-Key
      in: header
      description: |
        1 to 128 printable ASCII characters, bare or in double quotes. Each client with a certificate has its own
        keys.
      schema: { type: string }
    Identity:
      name: unanimo-cluster-identity
      in: header
      description: |
        The value of the same header in an earlier response. A cluster with another identity was restored or formed
        anew, and may have lost a key, so it answers 412.
      schema: { type: string }

  headers:
    Identity:
      description: The cluster's identity. Absent below level 6.
      schema: { type: string }
    Unapplied:
      description: |
        The participants, separated by commas, at which a read may still miss the commit. Absent if there are none.
      schema: { type: string }
    RetryAfter:
      description: Seconds until the next try. `retry_after_ms` in the body is more exact.
      required: true
      schema: { type: integer, minimum: 1 }

  responses:
    Outcome:
      description: The transaction is decided.
      headers:
        unanimo-cluster-identity: { $ref: "#/components/headers/Identity" }
        unanimo-unapplied: { $ref: "#/components/headers/Unapplied" }
      content:
        application/json:
          schema:
            oneOf:
              - $ref: "#/components/schemas/Committed"
              - $ref: "#/components/schemas/Aborted"
    Malformed:
      description: "`MALFORMED`: a header, the query or the body is malformed, or over a limit."
      content: &problem
        application/problem+json:
          schema: { $ref: "#/components/schemas/Problem" }
    Forbidden:
      description: "`FORBIDDEN`: the caller lacks the role, or is a page in a browser. `TLS_REQUIRED`."
      content: *problem
    Expired:
      description: "`EXPIRED`: the id is older than the retention window, and its outcome is forgotten."
      content: *problem
    WrongCluster:
      description: "`WRONG_CLUSTER`: the cluster has another identity than the request names."
      content: *problem
    TooLarge:
      description: "`TOO_LARGE`: the body has more than 4 MiB."
      content: *problem
    NotJson:
      description: "`NOT_JSON`: the body is not declared as uncompressed JSON in UTF-8."
      content: *problem
    Unprocessable:
      description: |
        `UNKNOWN_PARTICIPANT`: a participant has never registered. `REQUEST_MISMATCH`: the key or the id belongs to
        another request, which may have committed; look it up.
      content: *problem
    Overloaded:
      description: "`OVERLOADED`: the node is at a limit. Repeat the request."
      headers:
        Retry-After: { $ref: "#/components/headers/RetryAfter" }
      content: *problem
    Unavailable:
      description: There is no outcome yet. Repeat the request, at any node.
      headers:
        Retry-After: { $ref: "#/components/headers/RetryAfter" }
      content: *problem
    Other:
      description: Any other error, such as 429 when the node has no memory for the body.
      content: *problem

  schemas:
    TransactionId:
      description: A UUID of version 7.
      type: string
      format: uuid
    After:
      description: |
        Only under a key: the aborted attempt that this one follows. It starts only if that is still the key's latest
        attempt.
      $ref: "#/components/schemas/TransactionId"
    Timeout:
      description: How long the node may take to answer, in milliseconds.
      type: integer
      minimum: 1
      maximum: 600000
      default: 15000
    VotingTimeout:
      description: |
        How long the participants may take to vote, in milliseconds. The cluster has a default and a limit. Under a
        key it is at most three quarters of the remaining `timeout_ms`.
      type: integer
      minimum: 0
      maximum: 4294967295

    SubmitRequest:
      type: object
      required: [branches]
      additionalProperties: false
      properties:
        branches:
          description: |
            One member for each participant, called `participant` or `participant/operation`. Its value is the
            operation, or the arguments of the named one. Whitespace, the order of members and the escapes in strings
            do not matter. Numbers keep their text.
          type: object
          minProperties: 1
          maxProperties: 64
          additionalProperties: true
          examples:
            - wallet/debit: { account: ann, cents: 600 }
              ledger/credit: { account: bob, cents: 600 }
        transaction:
          description: Instead of a key. The transaction is then tried once.
          $ref: "#/components/schemas/TransactionId"
        after: { $ref: "#/components/schemas/After" }
        timeout_ms: { $ref: "#/components/schemas/Timeout" }
        voting_timeout_ms: { $ref: "#/components/schemas/VotingTimeout" }
    BeginRequest:
      type: object
      additionalProperties: false
      properties:
        timeout_ms:
          description: How long a participant holds the work of a call without a commit, in milliseconds.
          type: integer
          minimum: 1
          maximum: 600000
          default: 30000
    CommitRequest:
      type: object
      required: [calls]
      additionalProperties: false
      properties:
        calls: { $ref: "#/components/schemas/Calls" }
        branches:
          description: As in a one-shot transaction, for participants that no call has joined.
          type: object
          maxProperties: 64
          additionalProperties: true
        result:
          description: "Only under a key: the initiator's own result, any JSON of up to 16 KiB. null is none."
        after: { $ref: "#/components/schemas/After" }
        timeout_ms: { $ref: "#/components/schemas/Timeout" }
        voting_timeout_ms: { $ref: "#/components/schemas/VotingTimeout" }
    AbortRequest:
      type: object
      additionalProperties: false
      properties:
        calls: { $ref: "#/components/schemas/Calls" }
        refusal:
          description: The initiator's own refusal, any JSON of up to 16 KiB. null is none.
        message:
          description: The text of that refusal. It makes the abort a refusal even without `refusal`.
          type: string
        after: { $ref: "#/components/schemas/After" }
        timeout_ms: { $ref: "#/components/schemas/Timeout" }
    Calls:
      description: |
        Every call that was sent with the context, in the order of the header `unanimo-call`, which counts from 1.
        A call without a reply is `{}`.
      type: array
      maxItems: 10000
      items:
        type: object
        additionalProperties: false
        properties:
          status:
            description: The HTTP status of the reply.
            type: integer
            minimum: 200
            maximum: 599
          grpc_status:
            description: The status code of a gRPC call, whose HTTP status is 200.
            type: integer
            minimum: 0
            maximum: 65535
          branch:
            description: The reply's header `unanimo-branch`, if any. Several values are joined by commas.
            type: [string, "null"]

    Committed:
      type: object
      required: [outcome, transaction, results]
      properties:
        outcome: { const: committed }
        transaction: { $ref: "#/components/schemas/TransactionId" }
        results:
          description: By participant, the results that are JSON.
          type: object
          additionalProperties: true
        results_base64:
          description: By participant, the other results.
          type: object
          additionalProperties: { $ref: "#/components/schemas/Bytes" }
        result:
          description: Under a key, the result that the initiator of an interactive transaction gave.
        result_base64: { $ref: "#/components/schemas/Bytes" }
    Aborted:
      $ref: "#/components/schemas/Abort"
      required: [outcome]
      properties:
        outcome: { const: aborted }
    Abort:
      type: object
      required: [transaction, cause, may_pass, final, message]
      properties:
        transaction: { $ref: "#/components/schemas/TransactionId" }
        cause:
          description: A later version may add causes.
          type: string
          examples: [refused, busy, failed, not_understood, deadline, work_lost, ended, other_request, requested]
        may_pass:
          description: Whether the cause may pass by itself, so that it is worth trying again at once.
          type: boolean
        final:
          description: |
            Whether this is the answer for good, as a refusal is. Otherwise another attempt may follow. This
            transaction stays aborted either way.
          type: boolean
        participant:
          description: The participant that voted No, or the first one that did not vote in time.
          type: string
        message:
          description: For people.
          type: string
        refusal:
          description: The value of a typed refusal, if it is JSON.
        refusal_base64: { $ref: "#/components/schemas/Bytes" }
    Undecided:
      description: No decision is recorded. The transaction may still commit.
      type: object
      required: [outcome, transaction]
      properties:
        outcome: { const: undecided }
        transaction: { $ref: "#/components/schemas/TransactionId" }
    Unused:
      description: Nothing has started under the key within the retention window. A request may be on its way.
      type: object
      required: [outcome, key]
      properties:
        outcome: { const: unused }
        key: { type: string }
    Begun:
      type: object
      required: [outcome, transaction, cluster, context]
      properties:
        outcome: { const: begun }
        transaction: { $ref: "#/components/schemas/TransactionId" }
        cluster: { type: string }
        context:
          description: The value of the header `unanimo-context` for the calls to the services.
          type: string
        after:
          description: Under a key that has an earlier attempt. Pass it on to the commit or the abort.
          $ref: "#/components/schemas/TransactionId"
    Bytes:
      description: A value that is not JSON.
      type: string
      contentEncoding: base64

    Problem:
      description: An error, as in RFC 9457.
      type: object
      required: [status, title, reason, effect, detail]
      properties:
        status: { type: integer }
        title: { type: string }
        reason:
          description: For programs. A later version may add reasons.
          type: string
        effect:
          description: |
            `none`: this copy of the request has committed nothing, and never will; an earlier copy may have.
            `unknown`: something may have committed under the key or the id.
          enum: [none, unknown]
        detail:
          description: For people. It names the cause and the remedy.
          type: string
        retry_after_ms:
          description: With 429 and 503.
          type: integer
        last_attempt:
          description: With the reason `NOT_YET`.
          $ref: "#/components/schemas/Abort"
