// Keeping claims alive while the event loop is blocked. Only Node.js and its relatives can, in node-keeper.ts.

/** Extends the claims of one consumer from another thread, whenever `beat` has not been called for a while. */
export interface ClaimKeeper {
  /** Adds a claim that waits for its handler. If the event loop blocks, the claim expires without costing an attempt. */
  add(receipt: string): void;
  /** Marks a claim as running, so that it is extended. Takes effect at once, without a turn of the event loop. */
  start(receipt: string): void;
  remove(receipts: string[]): void;
  /** Shows that the event loop runs. */
  beat(): void;
  /** Passes on the addresses and credentials of the client's latest request. */
  updateRoutes(): void;
  /** If claims were extended since the last call, returns the milliseconds that each has left, by receipt. */
  takeExtensions(): Map<string, number> | undefined;
  close(): void;
}

/** The credentials and scope with which `sigV4` signs. */
export type SigningKey = { accessKeyId: string; secretAccessKey: string; sessionToken?: string; service: string; region: string };

/** What another thread needs for a consumer's request to one address. `clockOffset` is in milliseconds. */
export type Route = { url: string; headers: Record<string, string>; aws?: SigningKey & { clockOffset: number } };

/** Its durations are in seconds. */
export interface KeeperOptions {
  /** The path of the subscription's `extend`. */
  path: string;
  visibilityTimeout: number;
  /** For how long of one block the claims are extended. */
  limit: number;
  routes(): Route[];
  ca?: string | Uint8Array;
  warn(error: unknown): void;
}
