// Sending one piece of an upload, which is a whole body or a part, to a presigned URL.
import type { Connection } from "./connection.js";
import { SpillwayError } from "./errors.js";
import { origin, throwNoResponse } from "./http.js";
import { platform, type PutBody, type Strings } from "./platform.js";
import { type Checksums, computeChecksums, readSource, type Source } from "./sources.js";
import { isUrlRejected, MAX_RENEWALS, secondsLeft, StallTimer, statusOf, storeError } from "./transfer.js";

/** The speed that is assumed for a `fetch`, which does not say how much of a body it has sent. */
const MIN_BYTES_PER_SECOND = 100_000;
/** How many more stall timeouts the socket's buffers get to drain after the last byte. */
const MAX_DRAIN_TIMEOUTS = 4;
const DAMAGED_STORE_CODES = /^(BadDigest|XAmzContentChecksumMismatch)$/;

export type PresignedPut = { object: string; url: string; method: string; headers?: Strings; expires_at?: string };

/** A piece of a seekable source, and what its attempts have achieved so far. */
export class Piece {
  /** Where the next attempt goes. Without it, that attempt asks for a URL. */
  target?: PresignedPut;
  checksums?: Checksums;
  /** The most bytes that any attempt has sent. */
  #furthest = 0;
  #responseTimeouts = 0;
  /** Set once reading the source has failed, after which no attempt can succeed. */
  #sourceFailure?: { error: unknown };

  /** `onAdvance` receives the number of bytes by which an attempt has got further than all earlier ones. */
  constructor(readonly connection: Connection, readonly source: Source, readonly onAdvance: (bytes: number) => void) {}

  get hasSourceFailed(): boolean {
    return this.#sourceFailure !== undefined;
  }

  /** Computes the checksums that are still missing. */
  async prepare(withMd5: boolean, signal?: AbortSignal): Promise<void> {
    if (this.checksums && (this.checksums.md5 || !withMd5)) return;
    this.checksums = await computeChecksums(readSource(this.source), withMd5, signal);
  }

  /** Makes one attempt to store the piece, and calls `presign` whenever it needs a new URL. */
  async send(presign: () => Promise<PresignedPut>, signal?: AbortSignal, type?: string): Promise<void> {
    for (let renewals = 0; ; renewals++) {
      if (!this.target || secondsLeft(this.connection, this.target) <= 0) this.target = await presign();
      try {
        await this.#put(this.target, signal, type);
        return this.#advanceTo(this.source.size);
      } catch (error) {
        if (this.#sourceFailure) throw this.#sourceFailure.error;
        if (isAlreadyStored(error)) return this.#advanceTo(this.source.size);
        if (isDamaged(error)) throw await this.#explainDamage(error, signal);
        if (!isUrlRejected(error) || renewals === MAX_RENEWALS) throw error;
        this.target = undefined;
      }
    }
  }

  async #put({ url, method, headers: signed = {} }: PresignedPut, signal?: AbortSignal, type?: string): Promise<void> {
    const { connection } = this;
    const hasType = Object.keys(signed).some((name) => name.toLowerCase() === "content-type");
    const headers = type && !hasType ? { ...signed, "content-type": type } : signed;
    const target = connection.objectTarget(url);
    const timer = new StallTimer(signal);
    const attempt = { awaitsResponse: false };
    let isStored = false;
    try {
      timer.start(connection.stallTimeout);
      const request = { method, headers, signal: timer.signal, ...connection.transport };
      const response = await platform.put(target.url, request, this.#body(timer, attempt)).catch((error: unknown) => {
        if (timer.signal.aborted && attempt.awaitsResponse) this.#responseTimeouts++;
        return throwNoResponse(timer.signal.reason ?? error, origin(url));
      });
      timer.start(connection.stallTimeout);
      const text = await response.text().catch(() => "");
      if (!response.ok) throw storeError(response, text);
      isStored = true;
    } catch (error) {
      signal?.throwIfAborted();
      if (!this.#sourceFailure) target.failOverOnError(error); // a failure of the source says nothing about the server
      throw error;
    } finally {
      timer.close(isStored);
    }
  }

  /** Returns the body of one attempt, which restarts `timer` as its bytes move. */
  #body(timer: StallTimer, attempt: { awaitsResponse: boolean }): PutBody {
    const { data, size } = this.source;
    const { stallTimeout } = this.connection;
    const startedAt = performance.now();
    const awaitResponse = (drainSeconds: number): void => {
      attempt.awaitsResponse = true;
      timer.start((stallTimeout + drainSeconds) * 2 ** this.#responseTimeouts);
    };
    const restartTimer = (sent: number): void => {
      if (sent < size) timer.start(stallTimeout);
      else awaitResponse(Math.min((performance.now() - startedAt) / 1000, MAX_DRAIN_TIMEOUTS * stallTimeout));
    };
    return {
      size,
      whole: data instanceof Uint8Array || data instanceof Blob ? data : undefined,
      read: () => this.#read(timer, restartTimer),
      onSent: (sent) => {
        restartTimer(sent);
        this.#advanceTo(sent);
      },
      onSendingUnobserved: () => awaitResponse(size / MIN_BYTES_PER_SECOND),
    };
  }

  /** Yields the source's chunks, and keeps `timer` stopped while it waits for them. */
  async *#read(timer: StallTimer, restartTimer: (sent: number) => void): AsyncGenerator<Uint8Array, void> {
    const chunks = readSource(this.source);
    try {
      for (let length = 0; ; ) {
        timer.stop();
        // Not for-await, which could not tell the errors of the source from those of the request.
        const { done, value } = await chunks.next().catch((error: unknown) => Promise.reject((this.#sourceFailure = { error }).error));
        restartTimer(length);
        if (done) return;
        length += value.length;
        yield value;
      }
    } finally {
      await chunks.return();
    }
  }

  /** Returns the error for bytes that do not match their checksum. If the source is unchanged, they were damaged on the way. */
  async #explainDamage(error: SpillwayError, signal?: AbortSignal): Promise<Error> {
    const { crc } = await computeChecksums(readSource(this.source), false, signal);
    return crc === this.checksums?.crc ? Object.assign(error, { retryable: true }) : new Error("the body changed while it was uploaded");
  }

  #advanceTo(sent: number): void {
    if (sent <= this.#furthest) return;
    const bytes = sent - this.#furthest;
    this.#furthest = sent;
    this.onAdvance(bytes);
  }
}

/** An object can be written only once, so a conflict means that an earlier attempt has stored it and its response was lost. */
function isAlreadyStored(error: unknown): boolean {
  return (statusOf(error) === 409 || statusOf(error) === 412) && !(error as SpillwayError).retryable;
}

function isDamaged(error: unknown): error is SpillwayError {
  return error instanceof SpillwayError && (error.code === "object_invalid" || DAMAGED_STORE_CODES.test(String(error.details.store_code)));
}
