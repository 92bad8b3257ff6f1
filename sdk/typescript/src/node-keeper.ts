// The main thread's side of the thread that extends claims while the event loop is blocked.
//
// A handler may block as soon as it starts, and a message to the thread for each job would cost more than a fast job does. So each
// consumer writes its receipts and a heartbeat to shared memory, which the thread reads only when the heartbeat has stopped.
// There is no lock: a receipt that is read while it changes is merely invalid. Times are `Date.now()`, the only clock that threads share in
// every runtime.
import https from "node:https";
import tls from "node:tls";
import { MessageChannel, type MessagePort, receiveMessageOnPort, Worker } from "node:worker_threads";
import type { ClaimKeeper, KeeperOptions } from "./claim-keeper.js";
import { describeError, toError } from "./errors.js";
import { KEEPER_SOURCE, SLOT_BYTES } from "./node-keeper-source.js";
import { variables } from "./platform.js";

const FIRST_SLOTS = 64;

/** What the thread reports of one request. */
type Report = { receipts: string[]; sentAt: number; failure?: undefined } | { failure: string };

/** The consumers of a process share one thread, which ends with the last of them. */
let thread: Worker | undefined;
const keepers = new Set<ThreadKeeper>();

const notKept = (cause: string): Error =>
  toError({ code: "claims_not_kept", message: `claims cannot be extended while the event loop is blocked: ${cause}` });

export function keepClaims(options: KeeperOptions): ClaimKeeper | undefined {
  try {
    return new ThreadKeeper(options, (thread ??= startThread()));
  } catch (error) {
    options.warn(notKept(describeError(error))); // for example, the permission model forbids threads
    return undefined;
  }
}

function startThread(): Worker {
  // The application's options could preload its own modules, or change the meaning of the source.
  const started = new Worker(KEEPER_SOURCE, { eval: true, execArgv: [], env: { ...Object.fromEntries(variables()), NODE_OPTIONS: "" } });
  started.on("error", (error) => {
    if (thread === started) thread = undefined;
    for (const { options } of keepers) options.warn(notKept(describeError(error)));
  });
  started.unref();
  return started;
}

class ThreadKeeper implements ClaimKeeper {
  readonly #port: MessagePort;
  readonly #heartbeat = new Float64Array(new SharedArrayBuffer(8));
  /** Each slot has the length of a receipt, or 0, then whether its handler has started, and then its characters. */
  #table = new Uint8Array(new SharedArrayBuffer(0));
  readonly #offsets = new Map<string, number>();
  readonly #freeOffsets: number[] = [];
  #routes = "";

  constructor(readonly options: KeeperOptions, worker: Worker) {
    const { port1, port2 } = new MessageChannel();
    const { path, visibilityTimeout, limit } = options;
    this.#port = port1;
    this.beat();
    worker.postMessage({ port: port2, heartbeat: this.#heartbeat.buffer, path, visibilityTimeout, limit, agent: agentOptions(options) }, [port2]);
    keepers.add(this);
  }

  add(receipt: string): void {
    if (receipt.length > SLOT_BYTES - 2) return;
    if (this.#freeOffsets.length === 0) this.#grow();
    const offset = this.#freeOffsets.pop()!;
    const table = this.#table;
    table[offset + 1] = 0;
    for (let i = 0; i < receipt.length; i++) table[offset + 2 + i] = receipt.charCodeAt(i);
    Atomics.store(table, offset, receipt.length);
    this.#offsets.set(receipt, offset);
  }

  start(receipt: string): void {
    const offset = this.#offsets.get(receipt);
    if (offset !== undefined) Atomics.store(this.#table, offset + 1, 1);
  }

  remove(receipts: string[]): void {
    for (const receipt of receipts) {
      const offset = this.#offsets.get(receipt);
      if (offset === undefined) continue;
      this.#table[offset] = 0;
      this.#offsets.delete(receipt);
      this.#freeOffsets.push(offset);
    }
  }

  beat(): void {
    this.#heartbeat[0] = Date.now();
  }

  updateRoutes(): void {
    const routes = this.options.routes();
    const text = JSON.stringify(routes);
    if (text === this.#routes) return;
    this.#routes = text;
    this.#send({ routes });
  }

  takeExtensions(): Map<string, number> | undefined {
    let extended: Map<string, number> | undefined;
    let failure: string | undefined;
    for (let report = this.#receive(); report; report = this.#receive()) {
      failure = report.failure;
      if (report.failure !== undefined) continue;
      extended ??= new Map();
      const left = report.sentAt + 1000 * this.options.visibilityTimeout - Date.now();
      for (const receipt of report.receipts) extended.set(receipt, left);
    }
    if (failure) this.options.warn(notKept(failure));
    return extended;
  }

  close(): void {
    this.#send({ isClosed: true });
    this.#port.close();
    keepers.delete(this);
    if (keepers.size > 0) return;
    void thread?.terminate();
    thread = undefined;
  }

  #grow(): void {
    const old = this.#table;
    this.#table = new Uint8Array(new SharedArrayBuffer(Math.max(2 * old.length, FIRST_SLOTS * SLOT_BYTES)));
    this.#table.set(old);
    for (let offset = old.length; offset < this.#table.length; offset += SLOT_BYTES) this.#freeOffsets.push(offset);
    this.#send({ table: this.#table.buffer });
  }

  #send(changes: object): void {
    this.#port.postMessage(changes, []);
  }

  /** A listener would run too late: a handler that returns from a block is acknowledged before the event loop turns. */
  #receive(): Report | undefined {
    return receiveMessageOnPort(this.#port)?.message as Report | undefined;
  }
}

/** A thread inherits neither the proxy of the global agent nor all of the process's certificate authorities. */
function agentOptions({ ca, routes }: KeeperOptions): https.AgentOptions {
  const { proxyEnv } = https.globalAgent.options;
  const own = ca ? [typeof ca === "string" ? ca : Buffer.from(ca).toString()] : [];
  const isSecure = routes().some(({ url }) => /^https:/i.test(url));
  return { ...(proxyEnv && { proxyEnv: { ...proxyEnv } }), ...(isSecure && { ca: [...tls.getCACertificates(), ...own] }) };
}
