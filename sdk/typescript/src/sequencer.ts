// The ID and the sequence numbers by which the server recognizes the retries of a producer's batches.
import type { Connection } from "./connection.js";
import { type Failure, mayHaveTakenEffect, type Results, SpillwayError, toError, unexpectedResponse } from "./errors.js";
import type { Sent } from "./outgoing.js";
import { randomId, randomStep } from "./random.js";
import { retryBatch } from "./retry.js";

const OUT_OF_ORDER = "sequence_out_of_order";
const OUTCOME_UNKNOWN: Failure = {
  code: "outcome_unknown",
  message: "the message may have been stored: its response was lost, and a copy of this process has used the same producer since",
};

/** The result of a message, or undefined if it was not stored and must be sent again. */
export type Outcome = Results<Sent>["results"][number] | undefined;

/**
 * Sends one batch at a time. Copies of a process share what it has drawn before its snapshot, so the ID is drawn late, and the sequence
 * grows by random steps. No batch is then taken for the retry of another copy's. The copy that is behind is refused, and takes a new ID.
 */
export class Sequencer {
  #id?: string;
  #sequence = 0;

  /** Sends the JSON objects `entries` as the member `kind` of a request, with retries. */
  async send(connection: Connection, topicPath: string, kind: "messages" | "references", entries: string[]): Promise<Outcome[]> {
    const step = randomStep();
    const isNewId = !this.#id || step > Number.MAX_SAFE_INTEGER - this.#sequence;
    if (isNewId) this.#id = randomId();
    this.#sequence = (isNewId ? 0 : this.#sequence) + step;
    // Base64 needs no escaping, so joining text saves JSON.stringify's pass over every body.
    const body = `{"${kind}":[${entries.join(",")}],"producer":{"id":"${this.#id}","sequence":${this.#sequence}}}`;
    const { results, mayBeStored } = await post(connection, `${topicPath}/${kind}`, body, entries.length);
    return results.map((result, i) => {
      // No copy knows a new ID, so another attempt would be refused again.
      if (result.error?.code !== OUT_OF_ORDER || isNewId) return result;
      this.#id = undefined;
      return mayBeStored(i) ? { error: OUTCOME_UNKNOWN } : undefined;
    });
  }
}

/** `mayBeStored` says whether any attempt has left the outcome of an entry open. */
async function post(connection: Connection, path: string, body: string, count: number): Promise<Results<Sent> & { mayBeStored(i: number): boolean }> {
  let isUncertain = false;
  const uncertainEntries = new Set<number>();
  const attempt = async (timeout: number): Promise<Results<Sent>> => {
    try {
      const { results } = (await connection.send<Results<Sent>>("POST", path, body, { timeout })).json;
      if (!Array.isArray(results) || results.length !== count || !results.every(Boolean)) throw unexpectedResponse(`POST ${path}`);
      for (const [i, { error }] of results.entries()) {
        if (error?.retryable && mayHaveTakenEffect(toError(error))) uncertainEntries.add(i);
      }
      return { results };
    } catch (cause) {
      isUncertain ||= mayHaveTakenEffect(cause);
      if (!(cause instanceof SpillwayError && cause.code === OUT_OF_ORDER)) throw cause;
      const error = { code: cause.code, message: "the producer's sequence is older than its last one", details: cause.details };
      return { results: Array.from({ length: count }, () => ({ error })) };
    }
  };
  const { results } = await retryBatch(connection.retryFor, attempt);
  return { results, mayBeStored: (i) => isUncertain || uncertainEntries.has(i) };
}
